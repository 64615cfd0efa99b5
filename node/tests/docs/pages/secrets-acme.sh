demo
# The first task of the PKI page, up to its role.
eval "$(awk '/^4\. / { exit } /```/ { inside = !inside; next } inside' "$REPO/docs/secrets/pki.md")"
mkdir -p /etc/letsencrypt
printf '%s = true\n' agree-tos register-unsafely-without-email non-interactive >/etc/letsencrypt/cli.ini
enter new-eab
# The name of the example resolves to this machine.
strongroom write pki/config/acme challenge_permitted_ip_ranges=127.0.0.1
enter certbot =ID "=$(value 'id ')" =KEY "=$(value 'key ')"
openssl verify -CAfile root.pem -untrusted intermediate.pem /etc/letsencrypt/live/www.example.com/cert.pem
strongroom write pki/tidy tidy_acme=true acme_account_safety_buffer=1s
succeeds 'strongroom read -field=acme_account_deleted_count pki/tidy-status'; prints 0

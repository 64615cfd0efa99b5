dev_server
enter 'openssl crl'; prints 'Serial Number'
enter 'openssl ocsp'; prints 'www.pem: revoked'
mkdir -p /etc/letsencrypt
printf '%s = true\n' agree-tos register-unsafely-without-email non-interactive >/etc/letsencrypt/cli.ini
enter new-eab
enter certbot =ID "=$(value 'id ')" =KEY "=$(value 'key ')"
openssl verify -CAfile root.pem -untrusted intermediate.pem /etc/letsencrypt/live/www.example.com/cert.pem
strongroom write pki/tidy tidy_acme=true acme_account_safety_buffer=1s
succeeds 'strongroom read -field=acme_account_deleted_count pki/tidy-status'; prints 0

# Many leases that end together all change the same revocation list.
strongroom write pki/roles/leased allow_any_name=true key_type=ec ttl=1h generate_lease=true >/dev/null
revoked() { curl -fsS "$VAULT_ADDR/v1/pki/crl/pem" | openssl crl -noout -text | grep -c 'Serial Number'; }
BEFORE=$(revoked)
issue_many() { curl -fsS -H "X-Vault-Token: $VAULT_TOKEN" -d '{"common_name":"a"}' "$VAULT_ADDR/v1/pki/issue/leased#[1-100]" >/dev/null; }
issue_many
strongroom lease revoke -sync -prefix pki/issue/leased
(($(revoked) == BEFORE + 100)) || die 'not all certificates were revoked'
issue_many
strongroom secrets disable pki

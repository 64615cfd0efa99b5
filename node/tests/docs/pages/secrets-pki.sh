demo
enter 'openssl verify'
succeeds 'openssl x509 -in www.pem -noout -ext subjectAltName'; prints DNS:shop.example.com
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=api.example.com -keyout api-key.pem -out api.csr
strongroom write -field=certificate pki/sign/web csr=@api.csr ttl=24h >api.pem
openssl verify -CAfile root.pem -untrusted intermediate.pem api.pem
enter pki/revoke
succeeds "curl -fsS $VAULT_ADDR/v1/pki/crl/pem | openssl crl -noout -text"; prints 'Serial Number'
succeeds "openssl ocsp -issuer intermediate.pem -cert www.pem -url $VAULT_ADDR/v1/pki/ocsp -CAfile root.pem -no_nonce"; prints 'www.pem: revoked'
rest
[ "$(curl -fsS "$VAULT_ADDR/v1/root/ca/pem")" = "$(<root-2.pem)" ] || die 'the new root is not the default issuer'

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

certificates
trust_them
stand_ins
fresh_server <<<"$(static_seal)"'
listener "tcp" {
  address       = "127.0.0.1:8200"
  tls_cert_file = "/run/tls/server.pem"
  tls_key_file  = "/run/tls/server-key.pem"
}'
initialise
VAULT_ADDR=https://localhost:8200

cp /run/tls/ca.pem clients-ca.pem
certificate web a.web.example.com "${BY_CA[@]}"
enter -method=cert
touch index
printf '[ca]\ndatabase = index\n' >ca.conf
ca() { openssl ca -config ca.conf -name ca -md sha256 -cert /run/tls/ca.pem -keyfile /run/tls/ca-key.pem "$@"; }
ca -revoke web.pem
ca -gencrl -crldays 1 -out clients.crl
rest
fails "$COMMAND" 400

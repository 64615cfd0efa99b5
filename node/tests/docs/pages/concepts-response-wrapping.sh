demo
enter wrapping/lookup; prints secret/data/shop/db
enter 'strongroom unwrap'; prints example-password
fails "$COMMAND" 'wrapping token is not valid or does not exist'
succeeds 'strongroom write -wrap-ttl=1h sys/wrapping/wrap password=example-password'; prints wrapping_token

strongroom policy write wrapped - <<'HCL'
path "secret/data/shop/*" {
  capabilities     = ["read"]
  min_wrapping_ttl = "1s"
  max_wrapping_ttl = "5m"
}
HCL
TOKEN=$(strongroom token create -policy=wrapped -field=token)
fails "VAULT_TOKEN=$TOKEN strongroom read secret/data/shop/db" 'permission denied'
fails "VAULT_TOKEN=$TOKEN strongroom read -wrap-ttl=6m secret/data/shop/db" 'permission denied'
succeeds "VAULT_TOKEN=$TOKEN strongroom read -wrap-ttl=5m secret/data/shop/db"

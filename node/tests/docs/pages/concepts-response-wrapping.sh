dev_server
enter wrapping/lookup; prints '"creation_path":"secret/data/shop/db"'
enter 'strongroom unwrap'; prints example-password
fails "$COMMAND" 'wrapping token is not valid or does not exist'
enter wrapping/wrap; prints wrapping_token

block hcl | strongroom policy write wrapped -
TOKEN=$(strongroom token create -policy=wrapped -field=token)
fails "VAULT_TOKEN=$TOKEN strongroom read secret/data/shop/db" 'permission denied'
fails "VAULT_TOKEN=$TOKEN strongroom read -wrap-ttl=6m secret/data/shop/db" 'permission denied'
succeeds "VAULT_TOKEN=$TOKEN strongroom read -wrap-ttl=5m secret/data/shop/db"

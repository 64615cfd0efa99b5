dev_server
enter 'token capabilities'; prints read
enter explain; prints deny
enter -output-policy; prints 'path "secret/data/shop/db"'
enter generate
[[ $(value password) =~ ^[a-z0-9]{24}$ ]] || die 'the password does not follow the policy'

# The example of parameter constraints.
strongroom auth enable userpass
block hcl | strongroom policy write users -
TOKEN=$(strongroom token create -policy=users -field=token)
succeeds "VAULT_TOKEN=$TOKEN strongroom write auth/userpass/users/alice password=x token_policies=shop,dev-a"
fails "VAULT_TOKEN=$TOKEN strongroom write auth/userpass/users/alice token_policies=dev-a,admin" 'permission denied'
fails "VAULT_TOKEN=$TOKEN strongroom write auth/userpass/users/alice policies=shop" 'permission denied'

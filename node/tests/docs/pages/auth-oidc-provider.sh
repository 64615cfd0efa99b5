demo
rest
succeeds "curl -fsS $VAULT_ADDR/v1/identity/oidc/provider/staff/.well-known/openid-configuration"; prints authorization_endpoint

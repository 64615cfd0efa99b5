demo
enter 'token renew'; prints 2h
enter 'token revoke'
fails "VAULT_TOKEN=$TOKEN strongroom token lookup" 'permission denied'
ACCESSOR=$(strongroom token create -policy=default -field=token_accessor)
strongroom token revoke -accessor "$ACCESSOR"
fails "strongroom token lookup -accessor $ACCESSOR" accessor
enter -role=worker; prints 24h
TOKEN=$(value 'token ')
succeeds "curl -fsS -H 'Authorization: Bearer $TOKEN' $VAULT_ADDR/v1/auth/token/lookup-self"; prints '"orphan":true'
enter 'lease revoke'
fails "VAULT_TOKEN=$TOKEN strongroom token lookup" 'permission denied'
succeeds 'strongroom token create -type=batch -policy=default -ttl=10m'; prints hvb.

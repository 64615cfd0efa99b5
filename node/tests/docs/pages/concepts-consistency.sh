dev_server
enter X-Strongroom-Request-Id
[ "$(jq -sc . <<<"$OUT")" = '[1,1]' ]
enter stale; prints x-strongroom-applied-index; prints '"version":1'
fails "curl -fsS -H 'X-Vault-Token: root' -H 'X-Strongroom-Consistency: stale' -d '{\"data\": {}}' $VAULT_ADDR/v1/secret/data/app" 400

demo
enter X-Strongroom-Request-Id
[ "$(jq -sc . <<<"$OUT")" = '[1,1]' ]
# A follower may not have applied the write yet.
despite 'error: 404' enter stale; prints x-strongroom-applied-index; prints '"version":1'
fails "curl -fsS -H 'X-Vault-Token: $ROOT' -H 'X-Strongroom-Consistency: stale' -d '{\"data\": {}}' $VAULT_ADDR/v1/secret/data/app" 400

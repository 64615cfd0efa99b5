dev_server
enter 'kv get'; prints example-password
before sys/quotas
TOKEN=$(strongroom login -token-only -namespace=retail -method=userpass username=alice password=change-me)
READ="VAULT_TOKEN=$TOKEN strongroom read retail/shop/kv/data/app"
succeeds "$READ"
fails "VAULT_TOKEN=$TOKEN strongroom secrets list" 'permission denied'
fails 'strongroom audit list -namespace=retail' 'operation only available in root namespace'
enter 'namespace lock'
fails "VAULT_MAX_RETRIES=0 $READ" 503
enter 'namespace unlock'
succeeds "$READ"

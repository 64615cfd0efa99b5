demo
before sys/quotas
strongroom namespace create -namespace=retail shop
strongroom secrets enable -namespace=retail/shop -path=kv kv-v2
strongroom kv put retail/shop/kv/app password=example-password
succeeds 'strongroom kv get -namespace=retail shop/kv/app'; prints example-password
TOKEN=$(strongroom login -token-only -namespace=retail -method=userpass username=alice password=change-me)
READ="VAULT_TOKEN=$TOKEN strongroom read retail/shop/kv/data/app"
succeeds "$READ"
fails "VAULT_TOKEN=$TOKEN strongroom secrets list" 'permission denied'
fails 'strongroom audit list -namespace=retail' 'operation only available in root namespace'
enter 'namespace lock'
fails "VAULT_MAX_RETRIES=0 $READ" 503
enter 'namespace unlock'
succeeds "$READ"
strongroom namespace delete -namespace=retail shop
child_is_gone() { [[ $(strongroom namespace list -namespace=retail -format=json 2>&1) != *shop* ]]; }
wait_for child_is_gone

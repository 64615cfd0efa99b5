demo
VAULT_TOKEN=$(strongroom token create -policy=default -field=token)
enter 'strongroom read'; prints example-value
succeeds 'strongroom list cubbyhole'; prints session
VAULT_TOKEN=$ROOT
fails "$COMMAND" 'No value found'
fails 'strongroom secrets disable cubbyhole' cubbyhole
fails 'strongroom secrets enable -path=other cubbyhole' cubbyhole

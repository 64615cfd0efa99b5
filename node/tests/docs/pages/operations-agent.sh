dev_server
strongroom secrets enable -path=kv kv-v2
strongroom kv put -mount=kv shop/db password=example-password
strongroom policy write shop - <<<'path "kv/data/shop/*" { capabilities = ["read"] }'
strongroom auth enable approle
strongroom write auth/approle/role/shop token_policies=shop

take 'vault agent'
VAULT_TOKEN='' background agent bash -c "exec $COMMAND"
wait_for grep -qx example-password db-password
kill $!
take 'vault proxy'
VAULT_TOKEN='' background proxy bash -c "exec $COMMAND"
take curl
wait_for eval "$COMMAND"
again; prints example-password

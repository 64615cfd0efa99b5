import_source
source_token=$VAULT_TOKEN
at_source() { VAULT_ADDR=http://127.0.0.1:8400 VAULT_TOKEN=$source_token "$@"; }
vault secrets enable kv
vault write kv/app password=rehearsed
vault policy write app - <<<'path "kv/*" { capabilities = ["read"] }'
client_token=$(vault token create -policy=app -field=token)
as_client() { VAULT_TOKEN=$client_token "$@"; }

at_terminal -dry-run "${KEYS[@]}"; prints Converted; prints 'This was a dry run'

fresh_server < <(static_seal)
initialise
at_terminal '-seal-wrap vault.snap' "${KEYS[@]}"
enter -status; prints loaded
succeeds 'as_client strongroom read kv/app'; prints rehearsed
enter -discard
fails 'as_client strongroom read kv/app' 'permission denied'

at_source vault write kv/app password=final
at_source enter 'save final.snap'
kill "$SOURCE"
wait "$SOURCE" || true
enter '-seal-wrap final.snap' < <(printf '%s\n' "${KEYS[@]}")
enter -activate; prints 'The cluster is active'
succeeds 'as_client strongroom read kv/app'; prints final
succeeds "VAULT_TOKEN=$source_token strongroom token lookup"; prints root
fails 'strongroom operator import -discard' permanently

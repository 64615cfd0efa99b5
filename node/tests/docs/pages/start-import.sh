cat >bao.hcl <<HCL
api_addr     = "http://127.0.0.1:8400"
cluster_addr = "https://127.0.0.1:8401"
storage "raft" {
  path                   = "$(mktemp -d)"
  performance_multiplier = 1
}
listener "tcp" {
  address     = "127.0.0.1:8400"
  tls_disable = true
}
HCL
background bao vault server -config=bao.hcl
source_pid=$!
export VAULT_ADDR=http://127.0.0.1:8400
wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
vault operator init -key-shares=3 -key-threshold=2 -format=json >init.json
mapfile -t keys < <(jq -r '.unseal_keys_b64[:2][]' init.json)
for key in "${keys[@]}"; do vault operator unseal "$key" >/dev/null; done
serves
VAULT_TOKEN=$(jq -r .root_token init.json)
export VAULT_TOKEN
source_token=$VAULT_TOKEN
at_source() { VAULT_ADDR=http://127.0.0.1:8400 VAULT_TOKEN=$source_token "$@"; }
vault secrets enable kv
vault write kv/app password=rehearsed
vault policy write app - <<<'path "kv/*" { capabilities = ["read"] }'
client_token=$(vault token create -policy=app -field=token)
as_client() { VAULT_TOKEN=$client_token "$@"; }

at_terminal -dry-run "${keys[@]}"; prints Converted; prints 'This was a dry run'

fresh_server < <(static_seal)
initialise
at_terminal '-seal-wrap vault.snap' "${keys[@]}"
enter -status; prints loaded
succeeds 'as_client strongroom read kv/app'; prints rehearsed
enter -discard
fails 'as_client strongroom read kv/app' 'permission denied'

at_source vault write kv/app password=final
at_source enter 'save final.snap'
kill "$source_pid"
wait "$source_pid" || true
enter '-seal-wrap final.snap' < <(printf '%s\n' "${keys[@]}")
enter -activate; prints 'The cluster is active'
succeeds 'as_client strongroom read kv/app'; prints final
succeeds "VAULT_TOKEN=$source_token strongroom token lookup"; prints root
fails 'strongroom operator import -discard' permanently

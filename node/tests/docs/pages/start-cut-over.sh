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
export VAULT_ADDR=http://127.0.0.1:8400
wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
vault operator init -key-shares=3 -key-threshold=2 -format=json >init.json
mapfile -t keys < <(jq -r '.unseal_keys_b64[:2][]' init.json)
for key in "${keys[@]}"; do vault operator unseal "$key" >/dev/null; done
serves
VAULT_TOKEN=$(jq -r .root_token init.json)
export VAULT_TOKEN
export SOURCE_ADDR=$VAULT_ADDR STRONGROOM_FROM_TOKEN=$VAULT_TOKEN
vault secrets enable kv
vault write kv/app password=rehearsed
client_token=$(vault token create -policy=default -period=9m -field=token)
vault policy write idle - <<<'path "kv/*" { capabilities = ["read"] }'
enter 'vault policy list'
vault operator raft snapshot save vault.snap
cp vault.snap final.snap
printf '%s\n' "${keys[@]}" >keys

fresh_server < <(static_seal)
initialise
succeeds 'strongroom operator import vault.snap' <keys
enter -verify-against; prints 'Different: 0'
[[ $OUT != *idle* ]]
strongroom write kv/app password=changed
fails "$COMMAND" 'kv/app: the value differs'
succeeds 'strongroom operator import -discard'

enter -dry-run <keys; prints 10m0s
enter -extend-ttls <keys
enter -activate; prints 'TTL Extension'
succeeds "VAULT_TOKEN=$client_token strongroom token lookup"

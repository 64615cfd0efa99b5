. "$HERE/cluster.sh"
install_hosts
sed -i '/^seal /,/^}/d' /run/host-{1,2,3}/etc/strongroom/strongroom.hcl
export VAULT_ADDR=https://strongroom-1.example.com:8200 VAULT_CACERT=/run/tls/ca.pem VAULT_TOKEN=
start 1
wait_for api 1 sys/init
strongroom operator init -format=json >init.json
VAULT_TOKEN=$(jq -r .root_token init.json)
mapfile -t KEYS < <(jq -r '.unseal_keys_b64[]' init.json)
awaits_keys() { api "$HOST" sys/seal-status | jq -e '.sealed and .t == 3'; }
unseal() {
  wait_for awaits_keys
  for key in "${KEYS[@]:0:3}"; do strongroom operator unseal -address="https://$NODE.example.com:8200" "$key"; done
}
unseal
wait_for api 1 sys/health
strongroom operator raft autopilot set-config -server-stabilization-time=1s
strongroom secrets enable -seal-wrap kv
strongroom write kv/app value=before
start 2 3
on_nodes '2 3' unseal
voters 3

enter list-peers
migrate() {
  enter VAULT_ADDR= strongroom-1 "$NODE"
  take -migrate
  wait_for awaits_keys
  for key in "${KEYS[@]:0:3}"; do COMMAND="python3 ${HERE@Q}/terminal.py ${COMMAND@Q} ${key@Q}" again; done
  enter 'autopilot state'
}
on_nodes '3 2 1' migrate
enter after-migration.snap
has_secret before
crash 1 2 3

fresh_server < <(static_seal)
enter -break-glass-shares
serves

in_clone
refused password=mine 'permission denied'

# The rest of the page runs on the new nodes.
enter 'try-it upgrade'; prints node-3-gen2
[ ! -e "$DEMO/node-1" ]
succeeds 'strongroom kv get -mount=kv shop/db'; prints example
succeeds 'deploy/try-it stop-node 2 && deploy/try-it start-node 2'

# OpenBao's CLI can log in too.
strongroom auth enable -path=people userpass
strongroom write auth/people/users/ada password=lovelace
succeeds 'vault login -no-store -method=userpass -path=people username=ada password=lovelace'; prints token_meta_username

# The second site, and the commands that the demo prints.
# The status that a start prints lacks a state during an election, or while a full copy replaces the data.
shows() { deploy/try-it status | grep -F "$1"; }
enter 'try-it dr'; prints 'Site B'
wait_for shows 'DR secondary (stream-wals)'
mapfile -t PRINTED < <(sed -n '/^    source /,$s/^    //p' <<<"$OUT")

# The manual's examples work in the demo's terminal, even if an earlier `env` has left variables that override VAULT_*.
(
  STRONGROOM_TOKEN=$(jq -r .root_token "$DEMO/init.json")
  export STRONGROOM_TOKEN STRONGROOM_ADDR=https://127.0.0.1:8200 STRONGROOM_CACERT=$DEMO/tls/ca.pem
  succeeds "${PRINTED[0]}"
  APP_TOKEN=$(strongroom token create -policy=default -field=token)
  fails "VAULT_TOKEN=$APP_TOKEN strongroom secrets list" 'permission denied'
  fails 'VAULT_ADDR=https://127.0.0.1:1 strongroom status' 127.0.0.1:1
  succeeds 'strongroom kv put -mount=secret app password=correct-horse'
  succeeds "curl -fsS -H 'X-Vault-Token: $VAULT_TOKEN' $VAULT_ADDR/v1/secret/data/app"; prints correct-horse
)

for COMMAND in "${PRINTED[@]}"; do
  if [ "$COMMAND" = 'deploy/try-it stop' ]; then
    fails 'deploy/try-it stop -keep' 'nothing was stopped or deleted'
    succeeds 'deploy/try-it stop --keep'
    succeeds deploy/try-it; prints 'Site B'
    wait_for shows 'DR primary'
    wait_for shows 'DR secondary'
    succeeds 'deploy/try-it kill-node 5 && deploy/try-it start-node 5'
    # HAProxy has marked the nodes as down while they were fenced.
    wait_for curl -fsS "$VAULT_ADDR/v1/sys/health?standbyok=true"
    succeeds 'strongroom kv get dr-demo/app'
    prints correct-horse
    # A second upgrade, of a DR primary, reuses the addresses of the first nodes.
    succeeds 'deploy/try-it upgrade'; prints node-3-gen3
    wait_for shows 'DR secondary (stream-wals)'
  fi
  # An election at either site interrupts replication, and a follower can apply a promotion late.
  case $COMMAND in
    *'dr status'*) despite 'replication is not healthy' again ;;
    *'dr switchover'*) despite 'The checks failed' again ;;
    *'kv get'*) despite 'path disabled in replication DR secondary mode' again; prints correct-horse ;;
    *) again ;;
  esac
done
prints 'is deleted'

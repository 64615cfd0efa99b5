# shellcheck shell=bash disable=SC1091,SC2016,SC2154
# The audit follows two replacements of all nodes, a key rotation and a restore.
. "$HERE/cluster.sh"
install_hosts
for node in {1..6}; do
  PAGE=$REPO/docs/operations/audit.md block hcl >>"/run/host-$node/etc/strongroom/strongroom.hcl"
done
form_cluster 3
ROOT=$VAULT_TOKEN
mkdir logs

scp() { cp "/run/host-${1//[^0-9]/}/var/log/strongroom/"* "$2"; }
use() { export VAULT_ADDR=https://strongroom-$1.example.com:8200; }
state_at() { api "$1" sys/storage/raft/autopilot/state | jq -e ".data | ., ($2)"; }

# replace 'OLD…' 'NEW…' ARCHIVE-SUFFIX: the old hosts are deleted, except for their logs.
replace() {
  local node
  for node in $2; do
    sed -i "/leader_api_addr/s/strongroom-[0-9]/strongroom-${1%% *}/" "/run/host-$node/etc/strongroom/strongroom.hcl"
  done
  start "$2"
  wait_for state_at "${2%% *}" '.healthy and (.servers | length) == 6'
  use "${2%% *}"
  for node in $2; do VAULT_ADDR=https://strongroom-$node.example.com:8200 wait_for strongroom read kv/app; done
  for node in $1; do
    on_nodes "$node" systemctl stop strongroom
    wait_for strongroom operator raft remove-peer "strongroom-$node"
    wipe "$node"
    mkdir "logs/strongroom-$node$3"
    mv "/run/host-$node/var/log/strongroom/"* "logs/strongroom-$node$3"
  done
  wait_for state_at "${2%% *}" '.healthy and (.voters | length) == 3'
}

# policy_of PAGE NAME: stores the policy that the page does.
policy_of() { sed -n "/policy write $2 /,/^EOF/{/^path/p}" "$REPO/docs/$1.md" | strongroom policy write "$2" -; }
policy_of operations/check check
policy_of concepts/policies who-can
strongroom secrets enable -path=secret kv-v2
echo 'path "secret/data/shop/*" { capabilities = ["read"] }' | strongroom policy write shop -
ENTITY=$(strongroom write -field=id identity/entity name=batch-job)
GROUP=$(strongroom write -field=id identity/group name=contractors member_entity_ids="$ENTITY")
strongroom write identity/group name=payments policies=shop member_group_ids="$GROUP"
strongroom operator raft snapshot save early.snap

replace '1 2 3' '4 5 6' -old
strongroom operator rotate
wait_for grep -q barrier-key-rotated /run/host-4/var/log/strongroom/audit.log
replace '4 5 6' '1 2 3' ''
wait_for strongroom operator raft snapshot restore early.snap
wait_for grep -q data-replaced /run/host-1/var/log/strongroom/audit.log
voters 3

install -d -m 0700 -o strongroom /var/backups/strongroom
strongroom write sys/storage/raft/backup/config storage_type=local path_prefix=/var/backups/strongroom
strongroom read -wait sys/storage/raft/backup/status
strongroom kv put secret/shop/db password=example
strongroom auth enable userpass
strongroom write auth/userpass/users/alice password=example token_policies=shop
VAULT_TOKEN=$(strongroom token create -policy=default -field=token) fails 'strongroom read secret/data/shop/db' 'permission denied'
VAULT_TOKEN=$(strongroom login -token-only -method=userpass username=alice password=example) strongroom kv get secret/shop/db

before verify-key
take verify-key
VAULT_TOKEN=$ROOT fails "$COMMAND" 'not' <<<"AAAA${KEYS[0]:4}"
VAULT_TOKEN=$ROOT again <<<"${KEYS[0]}"

enter 'audit verify'
VERIFY=$COMMAND
LOG=logs/strongroom-5/audit.log
mv "$LOG" intact
fails "$VERIFY" 'Missing: node strongroom-5, device file/, records 1 to'
head -n -1 intact >"$LOG"
fails "$VERIFY" 'Missing: node strongroom-5'
python3 - intact >"$LOG" <<'PY'
import hashlib, sys
previous = "0" * 64
for number, line in enumerate(open(sys.argv[1]), 1):
    record = line.rpartition(',"chain":')[0] + (',"forged":true' if number == 3 else "")
    hashed = f'{record},"chain":{{"number":{number},"previous":"{previous}"'
    previous = hashlib.sha256(hashed.encode()).hexdigest()
    print(f'{hashed},"hash":"{previous}"}}}}')
PY
succeeds "strongroom audit verify $LOG"
fails "$VERIFY" 'Altered: node strongroom-5'
gzip <intact >"$LOG.1.gz"
rm "$LOG"
succeeds "$VERIFY"

refused -verify-only 'permission denied'
VAULT_TOKEN=$ROOT despite 'Code: 503' again

# This cluster has a root token and a software token.
refused 'operator check' 'root-token'

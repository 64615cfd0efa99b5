# The cluster of docs/start/cluster.md, for pages that assume it: the shipped unit and sample configurations, TLS and SoftHSM.
# Node N listens on 127.0.0.N, and has its own copy of HOST_FOLDERS in /run/host-N.
# They share /var/backups, so that a new leader continues a backup chain without a gap.
HOST_FOLDERS=(/etc/strongroom /usr/local/bin /var/{lib,log}/strongroom /var/lib/softhsm/tokens)
declare -A SERVICE
. "$HERE/hosts.sh"

# `run-node N` is the unit's command, as its user, in the folders of that node. A binary in its /usr/local/bin replaces the package's.
cat >/run/bin/run-node <<SH
#!/usr/bin/env -S unshare --mount bash -e
for folder in ${HOST_FOLDERS[*]}; do mount --bind "/run/host-\$1\$folder" "\$folder"; done
if [ -e /usr/local/bin/strongroom ]; then mount --bind /usr/local/bin/strongroom /usr/bin/strongroom; fi
exec setpriv --reuid strongroom --regid strongroom --init-groups env -i VAULT_DISABLE_MLOCK=true \
  $(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/strongroom.service)
SH
chmod +x /run/bin/run-node

# In place of systemd.
systemctl() {
  case $* in
    daemon-reload | 'enable strongroom' | 'disable strongroom') ;;
    'start strongroom')
      background "$NODE" run-node "$HOST"
      SERVICE[$HOST]=$!
      wait_for listens 8200 "127.0.0.$HOST" ;;
    'stop strongroom')
      if [ -n "${SERVICE[$HOST]:-}" ]; then kill "${SERVICE[$HOST]}" && wait "${SERVICE[$HOST]}" && SERVICE[$HOST]=; fi ;;
    'reload strongroom') kill -HUP "${SERVICE[$HOST]}" ;;
    'restart strongroom') systemctl stop strongroom && systemctl start strongroom ;;
    *) return 1 ;;
  esac
}
start() { on_nodes "$*" systemctl start strongroom; }
crash() {
  local node
  for node; do kill -KILL "${SERVICE[$node]}"; wait "${SERVICE[$node]}" || true; SERVICE[$node]=; done
}
wipe() { local node; for node; do find "/run/host-$node/var/lib/strongroom" -mindepth 1 -delete; done; }

api() { curl -fsS --cacert ca.pem -H "X-Vault-Token: ${VAULT_TOKEN:-}" "https://strongroom-$1.example.com:8200/v1/$2"; }
state() { api 1 sys/storage/raft/autopilot/state | jq -e ".data | ., ($1)"; }
voters() { wait_for state ".healthy and (.voters | length) == $1"; wait_for api 1 sys/nodes/strongroom-1/restart-check; }
has_secret() { succeeds 'strongroom read -field=value kv/app'; prints "$1"; }

# A token with a new seal key, on the current host.
make_token() {
  runuser -u strongroom -- softhsm2-util --init-token --free --label strongroom --so-pin 87654321 --pin 12345678
  runuser -u strongroom -- pkcs11-tool --module /usr/lib/softhsm/libsofthsm2.so --token-label strongroom --login --pin 12345678 \
    --keygen --key-type AES:32 --label strongroom-seal --id 01 --sensitive --private --usage-decrypt
}

# Six hosts with the same HSM key. None is started.
install_hosts() {
  local node
  certificates
  cp /run/tls/ca.pem .
  usermod --append --groups softhsm strongroom
  hsm_pin /run/credentials/strongroom.service
  on 1
  hsm_pin /etc/strongroom
  cp -r /run/tls /etc/strongroom/
  chown strongroom: /var/{lib,log}/strongroom /var/lib/softhsm/tokens
  make_token
  for node in {2..6}; do cp -a /run/host-1 "/run/host-$node"; done
  for node in {1..6}; do
    sed "s/0.0.0.0/127.0.0.$node/; /leader_api_addr/!s/strongroom-3/strongroom-$node/" \
      "$DEPLOY/config/three-nodes/strongroom-$((node < 3 ? node : 3)).hcl" >"/run/host-$node/etc/strongroom/strongroom.hcl"
  done
}

# form_cluster COUNT [INIT-FLAG…]: that many voters, with the seal-wrapped secret kv/app. Sets VAULT_TOKEN and the recovery KEYS.
form_cluster() {
  export VAULT_ADDR=https://strongroom-1.example.com:8200 VAULT_CACERT=/run/tls/ca.pem VAULT_TOKEN=
  start 1
  wait_for api 1 sys/init
  strongroom operator init -format=json "${@:2}" >init.json
  VAULT_TOKEN=$(jq -r .root_token init.json)
  mapfile -t KEYS < <(jq -r '.recovery_keys_b64[]' init.json)
  wait_for api 1 sys/health
  strongroom operator raft autopilot set-config -server-stabilization-time=1s
  strongroom secrets enable -seal-wrap kv
  strongroom write kv/app value=before
  start "$(seq 2 "$1")"
  voters "$1"
  on 1
}

cluster() { install_hosts; form_cluster "$1"; }

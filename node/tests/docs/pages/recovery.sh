# Node N is at 127.0.0.N, and later at 127.0.0.(N+3). The commands of the page are typed on the first.
OFFSET=0
data() { if [ "$1" = 1 ]; then echo /var/lib/strongroom; else echo "$PWD/data-$1"; fi; }
up() {
  local host=$(($1 + OFFSET))
  mkdir -p "$(data "$1")"
  cat - <(static_seal) >"$1.hcl" <<HCL
disable_mlock = true
api_addr      = "http://127.0.0.$host:8200"
cluster_addr  = "https://strongroom-$host.example.com:8201"
listener "tcp" {
  address     = "127.0.0.$host:8200"
  tls_disable = true
}
storage "raft" {
  path    = "$(data "$1")"
  node_id = "strongroom-$1"
  retry_join { leader_api_addr = "http://127.0.0.$((1 + OFFSET)):8200" }
}
HCL
  background "strongroom-$1" strongroom server -config="$1.hcl"
  PIDS[$1]=$!
  wait_for listens 8200 "127.0.0.$host"
}
down() { for node; do kill -KILL "${PIDS[node]}"; wait "${PIDS[node]}" || true; done; }
voters() { strongroom operator raft list-peers -format=json | jq -e "[.data.config.servers[] | select(.voter)] | length == $1"; }
has_secret() { succeeds 'strongroom read -field=value kv/app'; prints "$1"; }

# In the place of systemd. The other nodes' operators do the same as the reader.
systemctl() {
  case $1 in
    stop) down 1 ;;
    start)
      if ((OFFSET)); then
        for node in 2 3; do cp "$(data 1)/raft/peers.json" "$(data $node)/raft/"; up $node; done
      fi
      up 1
      serves ;;
  esac
}
serves() { wait_for curl -fsS "$VAULT_ADDR/v1/sys/health?standbyok=true"; }

export VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=
up 1
wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
initialise
up 2
up 3
wait_for voters 3
strongroom secrets enable kv
strongroom write kv/app value=before
down 2 3
rm -r "$(data 2)" "$(data 3)"

enter list-peers
voters 1
has_secret before
test ! -e /var/lib/strongroom/raft/peers.json
up 2
up 3
wait_for voters 3
strongroom write kv/app value=after

enter 'systemctl stop'
down 2 3
OFFSET=3 VAULT_ADDR=http://127.0.0.4:8200
enter list-peers
prints strongroom-6.example.com:8201
voters 3
has_secret after

down 1 2 3
rm -r /var/lib/strongroom
up 1
wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
enter 'restore -force'
serves
has_secret before

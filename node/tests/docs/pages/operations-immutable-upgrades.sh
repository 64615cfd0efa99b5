. "$HERE/cluster.sh"
NAMES+=(strongroom.example.com)
echo '127.0.0.10 strongroom.example.com' >>/etc/hosts
cluster 3
for node in 1 2 3; do echo "${SERVICE[$node]}" >"/run/pid-$node"; done
for node in 4 5 6; do
  sed -i '/^storage /,$d' "/run/host-$node/etc/strongroom/strongroom.hcl"
  block hcl >>"/run/host-$node/etc/strongroom/strongroom.hcl"
done

cat /run/tls/server{,-key}.pem >lb.pem
printf 'STRONGROOM_%s\n' LB_BIND=127.0.0.10:8200 LB_CERT=lb.pem LB_CA=ca.pem >/etc/default/haproxy
for node in 1 2 3; do echo "STRONGROOM_NODE_$node=strongroom-$node.example.com:8200"; done >>/etc/default/haproxy
systemctl() {
  [ "$*" = 'restart haproxy' ]
  background haproxy bash -ac ". /etc/default/haproxy; exec haproxy -db -f $DEPLOY/haproxy/haproxy.cfg"
  wait_for curl -fsS --cacert ca.pem 'https://strongroom.example.com:8200/v1/sys/health?standbyok=true'
}

# In place of `ssh HOST systemctl enable|disable --now strongroom`.
cat >/run/bin/ssh <<'SH'
#!/bin/bash -e
node=${1//[^0-9]/}
case $3 in
  enable) run-node "$node" >>"/run/logs/strongroom-$node" 2>&1 & echo $! >"/run/pid-$node" ;;
  disable) kill "$(<"/run/pid-$node")"; tail -s 0.1 --pid "$(<"/run/pid-$node")" -f /dev/null ;;
esac
SH
chmod +x /run/bin/ssh

PAGE=$REPO/docs/operations/upgrades.md block hcl | strongroom policy write upgrade -
ROOT=$VAULT_TOKEN
VAULT_TOKEN=$(strongroom token create -policy=upgrade -field=token)
enter 'bash replace'
enter 'upgrade status'
succeeds 'strongroom operator raft autopilot state'; prints left
VAULT_TOKEN=$ROOT has_secret before

# The rollback.
succeeds "bash replace 'strongroom-4 strongroom-5 strongroom-6' 'strongroom-1 strongroom-2 strongroom-3'"
wait_for state '.healthy and (.voters | sort) == ["strongroom-1", "strongroom-2", "strongroom-3"]'
VAULT_TOKEN=$ROOT has_secret before

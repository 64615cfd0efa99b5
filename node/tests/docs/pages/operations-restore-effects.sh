# start-cluster.sh runs the drill beside a cluster that serves, and its load balancer.
. "$HERE/cluster.sh"
install -d -m 0700 -o strongroom /var/backups/strongroom
cluster 3
strongroom operator raft snapshot save cluster.snap
strongroom write sys/storage/raft/backup/config storage_type=local path_prefix=/var/backups/strongroom
strongroom read -wait sys/storage/raft/backup/status

crash 1 2 3
wipe 1 2 3
on 1
enter VAULT_ADDR http://127.0.0.1:8210 "$VAULT_ADDR"
VAULT_TOKEN='' enter sys/init; prints false
VAULT_TOKEN='' enter -paused; prints paused
has_secret before
succeeds 'strongroom operator import -status'; prints paused
enter -activate; prints active
enter 'systemctl restart'
grep retry_join /etc/strongroom/strongroom.hcl
start 2 3
voters 3
enter -keep; prints Kept

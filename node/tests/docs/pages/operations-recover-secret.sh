. "$HERE/cluster.sh"
cluster 1
install -d -m 0700 -o strongroom /var/backups/strongroom
strongroom write sys/storage/raft/backup/config storage_type=local path_prefix=/var/backups/strongroom
is_backed_up() { strongroom operator raft snapshot restore -from=/var/backups/strongroom -list -format=json | jq -e "any(.until_index > $1)"; }
wait_for is_backed_up 0

enter BEFORE=
strongroom operator raft snapshot save cluster.snap
index=$(strongroom status -format=json | jq .raft_applied_index)
enter 'metadata delete'
fails 'strongroom kv get payments/app' 'No value found'
wait_for is_backed_up "$index"
enter 'kv get'; prints original

strongroom kv metadata delete payments/app
strongroom kv recover -snapshot=cluster.snap payments/app
rest
for name in app app-copy; do succeeds "strongroom kv get payments/$name"; prints original; done

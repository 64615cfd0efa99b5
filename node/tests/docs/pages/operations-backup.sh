. "$HERE/cluster.sh"
cluster 3
enter inspect; prints strongroom-seal
on_nodes '1 2 3' enter daemon-reload
enter snapshot-auto/status
strongroom write sys/storage/raft/snapshot-auto/config/often storage_type=local interval=1s path_prefix=/var/backups/strongroom file_prefix=often
wait_for compgen -G '/run/host-*/var/backups/strongroom/often*.snap'
strongroom delete sys/storage/raft/snapshot-auto/config/often

enter backup/status; prints restorable_until
has_chain() { [[ -n $(strongroom read -field=chain sys/storage/raft/backup/status) ]]; }
wait_for has_chain
strongroom delete sys/storage/raft/backup/config

strongroom write kv/app value=after
enter -verify-only
has_secret after
enter restore
has_secret before

crash 1 2 3
wipe 1 2 3
start 1
wait_for api 1 sys/init
VAULT_TOKEN='' enter restore
start 2 3
voters 3
has_secret before

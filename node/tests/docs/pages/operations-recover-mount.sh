. "$HERE/cluster.sh"
cluster 1
install -d -m 0700 -o strongroom /var/backups/strongroom
strongroom write sys/storage/raft/backup/config storage_type=local path_prefix=/var/backups/strongroom
strongroom read -wait sys/storage/raft/backup/status

rest
succeeds "strongroom write -field=plaintext cards/decrypt/numbers ciphertext=$CIPHERTEXT"; prints NDExMQ==

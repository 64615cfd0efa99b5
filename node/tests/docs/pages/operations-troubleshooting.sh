. "$HERE/cluster.sh"
cluster 1
VAULT_TOKEN='' enter 'strongroom status'
before 'storage inspect'
systemctl stop strongroom

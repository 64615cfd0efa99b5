. "$HERE/cluster.sh"
cluster 1
enter v1/sys/metrics; prints vault_core_unsealed
has_tried() { api 1 sys/seal-backend-status | jq -e .tried; }
wait_for has_tried
VAULT_TOKEN='' succeeds 'api 1 sys/seal-backend-status'; prints '"could_unseal":true'

block hcl >telemetry.hcl
sed -i '/^listener/r telemetry.hcl' /etc/strongroom/strongroom.hcl
systemctl restart strongroom
VAULT_TOKEN='' wait_for api 1 sys/metrics

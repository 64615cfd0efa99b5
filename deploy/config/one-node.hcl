# A single node, for evaluation or for a small installation that can tolerate downtime during restarts.
# To add nodes later, start from the files in three-nodes/ and point their retry_join at this node.
# All settings: docs/reference/configuration.md. To check a file: strongroom operator validate-config -config=FILE

cluster_name = "strongroom"
api_addr     = "https://strongroom.example.com:8200"
cluster_addr = "https://strongroom.example.com:8201"

listener "tcp" {
  address       = "0.0.0.0:8200"
  tls_cert_file = "/etc/strongroom/tls/server.pem"
  tls_key_file  = "/etc/strongroom/tls/server-key.pem"
}

storage "raft" {
  path    = "/var/lib/strongroom"
  node_id = "strongroom-1"
}

seal "pkcs11" {
  # Your HSM's PKCS#11 module. This is SoftHSM's path on Debian.
  lib         = "/usr/lib/softhsm/libsofthsm2.so"
  token_label = "strongroom"
  # systemd provides the PIN as this file (deploy/systemd/strongroom.service).
  pin         = "file:///run/credentials/strongroom.service/hsm-pin"
  key_label   = "strongroom-seal"
  # Lets `operator init` generate the key if none has this label, and `operator seal rotate` generate the next one.
  generate_key = true
}

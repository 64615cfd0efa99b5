resource "vault_kmip_secret_backend" "kmip" {
  path                        = "tf-kmip"
  description                 = "Keys for databases"
  listen_addrs                = ["127.0.0.1:5696"]
  server_hostnames            = var.updated ? ["kmip.example.com", "localhost"] : ["localhost"]
  server_ips                  = ["127.0.0.1"]
  tls_ca_key_type             = "ec"
  tls_ca_key_bits             = 256
  tls_min_version             = var.updated ? "tls13" : "tls12"
  default_tls_client_key_type = "rsa"
  default_tls_client_key_bits = 2048
  default_tls_client_ttl      = var.updated ? 172800 : 86400
}

resource "vault_kmip_secret_backend" "defaults" {
  path = "tf-kmip-defaults"
}

resource "vault_kmip_secret_scope" "databases" {
  path  = vault_kmip_secret_backend.kmip.path
  scope = "databases"
  force = true
}

resource "vault_kmip_secret_role" "admin" {
  path          = vault_kmip_secret_scope.databases.path
  scope         = vault_kmip_secret_scope.databases.scope
  role          = "admin"
  operation_all = true
}

resource "vault_kmip_secret_role" "mongodb" {
  path                = vault_kmip_secret_scope.databases.path
  scope               = vault_kmip_secret_scope.databases.scope
  role                = "mongodb"
  tls_client_key_type = "ec"
  tls_client_key_bits = var.updated ? 384 : 256
  tls_client_ttl      = var.updated ? 7200 : 3600
  operation_activate  = true
  operation_get       = true
  operation_register  = var.updated ? false : true
  operation_create    = var.updated ? true : false
}

resource "vault_kmip_secret_role" "disabled" {
  path           = vault_kmip_secret_scope.databases.path
  scope          = vault_kmip_secret_scope.databases.scope
  role           = "disabled"
  operation_none = true
}

resource "vault_mount" "v1" {
  path = "tf-kv1"
  type = "kv"
}

resource "vault_mount" "v2" {
  path    = "tf-kv2"
  type    = "kv"
  options = { version = "2" }
}

resource "vault_kv_secret" "plain" {
  path      = "${vault_mount.v1.path}/plain"
  data_json = jsonencode({ password = var.updated ? "second" : "first" })
}

resource "vault_generic_secret" "large" {
  path      = "${vault_mount.v1.path}/large"
  data_json = jsonencode({ for i in range(1000) : "key-${i}" => var.updated })
}

resource "vault_kv_secret_backend_v2" "config" {
  mount                = vault_mount.v2.path
  max_versions         = var.updated ? 7 : 5
  delete_version_after = 86400
}

resource "vault_kv_secret_v2" "versioned" {
  mount               = vault_kv_secret_backend_v2.config.mount
  name                = "shop/db"
  delete_all_versions = true
  data_json           = jsonencode({ password = var.updated ? "second" : "first", nested = { list = [1, 2] } })
  custom_metadata {
    max_versions = var.updated ? 4 : 3
    data         = { owner = "shop" }
  }
}

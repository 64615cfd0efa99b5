resource "vault_namespace" "parent" {
  path            = "tf-parent"
  custom_metadata = { owner = var.updated ? "second" : "first" }
}

resource "vault_namespace" "child" {
  namespace = vault_namespace.parent.path
  path      = "child"
}

resource "vault_mount" "kv" {
  namespace = vault_namespace.child.path_fq
  path      = "kv"
  type      = "kv"
}

resource "vault_kv_secret" "secret" {
  namespace = vault_namespace.child.path_fq
  path      = "${vault_mount.kv.path}/secret"
  data_json = jsonencode({ updated = var.updated })
}

resource "vault_policy" "reader" {
  namespace = vault_namespace.child.path_fq
  name      = "reader"
  policy    = "path \"kv/*\" { capabilities = [\"read\"] }"
}

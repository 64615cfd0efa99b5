resource "vault_mount" "wrapped" {
  path      = "tf-seal-wrapped"
  type      = "transit"
  seal_wrap = true
}

resource "vault_quota_lease_count" "leases" {
  name       = "tf-leases"
  path       = "${vault_mount.wrapped.path}/"
  max_leases = var.updated ? 200 : 100
}

resource "vault_transit_secret_backend_key" "ml_dsa" {
  backend          = vault_mount.wrapped.path
  name             = "ml-dsa"
  type             = "ml-dsa"
  parameter_set    = "65"
  deletion_allowed = true
}

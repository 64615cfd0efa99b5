resource "vault_mount" "tuned" {
  path                         = "tf-tuned"
  type                         = "kv"
  description                  = var.updated ? "second" : "first"
  default_lease_ttl_seconds    = var.updated ? 7200 : 3600
  max_lease_ttl_seconds        = 86400
  listing_visibility           = var.updated ? "unauth" : "hidden"
  audit_non_hmac_request_keys  = var.updated ? ["a", "b"] : ["a"]
  audit_non_hmac_response_keys = ["c"]
  passthrough_request_headers  = ["X-Request"]
  allowed_response_headers     = ["X-Response"]
  delegated_auth_accessors     = [vault_auth_backend.tuned.accessor]
}

resource "vault_mount" "moved" {
  path = var.updated ? "tf-after" : "tf-before"
  type = "kv"
}

resource "vault_mount" "totp" {
  path = "tf-totp"
  type = "totp"
}

# Terraform changes ten resources at a time.
resource "vault_mount" "many" {
  count       = 30
  path        = "tf-many-${count.index}"
  type        = "kv"
  description = var.updated ? "second" : "first"
}

resource "vault_auth_backend" "tuned" {
  path        = "tf-tuned"
  type        = "userpass"
  description = var.updated ? "second" : "first"
  tune {
    default_lease_ttl  = var.updated ? "2h" : "1h"
    max_lease_ttl      = "24h"
    listing_visibility = "unauth"
    token_type         = var.updated ? "batch" : "default-service"
  }
}

resource "vault_auth_backend" "moved" {
  path = var.updated ? "tf-after" : "tf-before"
  type = "approle"
}

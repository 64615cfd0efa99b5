resource "vault_policy" "shop" {
  name   = "tf-shop"
  policy = "path \"shop/*\" { capabilities = [\"${var.updated ? "list" : "read"}\"] }"
}

resource "vault_password_policy" "digits" {
  name   = "tf-digits"
  policy = "length = ${var.updated ? 24 : 20}\nrule \"charset\" { charset = \"0123456789\" }"
}

resource "vault_token_auth_backend_role" "shop" {
  role_name              = "tf-shop"
  allowed_policies       = [vault_policy.shop.name]
  disallowed_policies    = ["admin"]
  allowed_policies_glob  = ["shop-*"]
  allowed_entity_aliases = ["shop"]
  orphan                 = true
  renewable              = true
  path_suffix            = var.updated ? "second" : "first"
  token_period           = var.updated ? 7200 : 3600
  token_explicit_max_ttl = 86400
  token_bound_cidrs      = ["127.0.0.0/8"]
}

resource "vault_token" "by_role" {
  role_name = vault_token_auth_backend_role.shop.role_name
  policies  = [vault_policy.shop.name]
  renewable = true
  no_parent = true
}

resource "vault_token" "wrapped" {
  policies     = [vault_policy.shop.name]
  ttl          = "1h"
  wrapping_ttl = "10m"
}

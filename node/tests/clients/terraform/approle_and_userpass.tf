resource "vault_auth_backend" "approle" {
  path = "tf-approle"
  type = "approle"
}

resource "vault_approle_auth_backend_role" "shop" {
  backend               = vault_auth_backend.approle.path
  role_name             = "shop"
  role_id               = "shop-role-id"
  secret_id_bound_cidrs = ["127.0.0.0/8"]
  token_policies        = var.updated ? ["a", "b"] : ["a"]
  token_ttl             = var.updated ? 900 : 600
  token_max_ttl         = 3600
}

# Not updated: with Vault too, an update loses `alias_metadata`.
resource "vault_approle_auth_backend_role" "limited" {
  backend            = vault_auth_backend.approle.path
  role_name          = "limited"
  secret_id_num_uses = 10
  secret_id_ttl      = 3600
  alias_metadata     = { team = "shop" }
}

resource "vault_approle_auth_backend_role_secret_id" "plain" {
  backend   = vault_auth_backend.approle.path
  role_name = vault_approle_auth_backend_role.shop.role_name
  cidr_list = ["127.0.0.1/32"]
  metadata  = jsonencode({ host = "a" })
}

resource "vault_approle_auth_backend_role_secret_id" "wrapped" {
  backend               = vault_auth_backend.approle.path
  role_name             = vault_approle_auth_backend_role.shop.role_name
  wrapping_ttl          = "10m"
  with_wrapped_accessor = true
}

resource "vault_approle_auth_backend_login" "shop" {
  backend   = vault_auth_backend.approle.path
  role_id   = vault_approle_auth_backend_role.shop.role_id
  secret_id = vault_approle_auth_backend_role_secret_id.plain.secret_id
}

resource "vault_auth_backend" "userpass" {
  path = "tf-userpass"
  type = "userpass"
}

resource "vault_generic_endpoint" "user" {
  path                 = "auth/${vault_auth_backend.userpass.path}/users/alice"
  ignore_absent_fields = true
  data_json            = jsonencode({ password = "secret", token_policies = ["a"], token_ttl = var.updated ? 900 : 600 })
}

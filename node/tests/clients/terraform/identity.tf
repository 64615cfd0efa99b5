resource "vault_auth_backend" "userpass" {
  path = "tf-identity"
  type = "userpass"
}

resource "vault_identity_entity" "alice" {
  name     = "tf-alice"
  policies = var.updated ? ["a", "b"] : ["a"]
  metadata = { team = "shop" }
  disabled = var.updated ? true : false
}

resource "vault_identity_entity" "bob" {
  name              = "tf-bob"
  external_policies = true
}

resource "vault_identity_entity_policies" "bob" {
  entity_id = vault_identity_entity.bob.id
  policies  = var.updated ? ["b"] : ["a"]
}

resource "vault_identity_entity_alias" "alice" {
  name            = var.updated ? "alice2" : "alice"
  mount_accessor  = vault_auth_backend.userpass.accessor
  canonical_id    = vault_identity_entity.alice.id
  custom_metadata = { desk = "1" }
}

resource "vault_identity_group" "shop" {
  name              = "tf-shop"
  policies          = var.updated ? ["b"] : ["a"]
  member_entity_ids = [vault_identity_entity.alice.id]
  metadata          = { floor = "2" }
}

resource "vault_identity_group" "staff" {
  name                       = "tf-staff"
  external_policies          = true
  external_member_entity_ids = true
  external_member_group_ids  = true
}

resource "vault_identity_group_policies" "staff" {
  group_id = vault_identity_group.staff.id
  policies = var.updated ? ["b"] : ["a"]
}

resource "vault_identity_group_member_entity_ids" "staff" {
  group_id          = vault_identity_group.staff.id
  member_entity_ids = var.updated ? [vault_identity_entity.bob.id] : [vault_identity_entity.alice.id]
}

resource "vault_identity_group_member_group_ids" "staff" {
  group_id         = vault_identity_group.staff.id
  member_group_ids = [vault_identity_group.shop.id]
}

resource "vault_identity_group" "external" {
  name = "tf-external"
  type = "external"
}

resource "vault_identity_group_alias" "external" {
  name           = var.updated ? "second" : "first"
  mount_accessor = vault_auth_backend.userpass.accessor
  canonical_id   = vault_identity_group.external.id
}

resource "vault_identity_mfa_totp" "totp" {
  issuer    = "Example"
  period    = var.updated ? 60 : 30
  algorithm = "SHA256"
  digits    = 8
}

resource "vault_identity_mfa_login_enforcement" "totp" {
  name                  = "tf-totp"
  mfa_method_ids        = [vault_identity_mfa_totp.totp.method_id]
  auth_method_accessors = [vault_auth_backend.userpass.accessor]
  identity_group_ids    = var.updated ? [vault_identity_group.staff.id] : [vault_identity_group.shop.id]
}

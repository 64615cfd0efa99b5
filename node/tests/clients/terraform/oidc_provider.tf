resource "vault_identity_oidc" "issuer" {
  issuer = var.updated ? "https://second.example.com" : "https://first.example.com"
}

resource "vault_identity_oidc_key" "key" {
  name             = "tf-key"
  algorithm        = "ES256"
  rotation_period  = var.updated ? 43200 : 86400
  verification_ttl = 86400
}

resource "vault_identity_oidc_role" "role" {
  name     = "tf-role"
  key      = vault_identity_oidc_key.key.name
  template = "{\"name\": {{identity.entity.name}}}"
  ttl      = var.updated ? 900 : 600
}

resource "vault_identity_oidc_key_allowed_client_id" "role" {
  key_name          = vault_identity_oidc_key.key.name
  allowed_client_id = vault_identity_oidc_role.role.client_id
}

resource "vault_identity_group" "users" {
  name = "tf-oidc-users"
}

resource "vault_identity_oidc_assignment" "users" {
  name      = "tf-users"
  group_ids = [vault_identity_group.users.id]
}

resource "vault_identity_oidc_scope" "groups" {
  name        = "tf-groups"
  template    = "{\"groups\": {{identity.entity.groups.names}}}"
  description = var.updated ? "second" : "first"
}

resource "vault_identity_oidc_client" "app" {
  name             = "tf-app"
  key              = vault_identity_oidc_key.key.name
  redirect_uris    = ["https://app.example.com/callback"]
  assignments      = [vault_identity_oidc_assignment.users.name]
  id_token_ttl     = var.updated ? 900 : 600
  access_token_ttl = 600
}

resource "vault_identity_oidc_provider" "provider" {
  name               = "tf-provider"
  https_enabled      = true
  issuer_host        = var.updated ? "second.example.com" : "first.example.com"
  allowed_client_ids = [vault_identity_oidc_client.app.client_id]
  scopes_supported   = [vault_identity_oidc_scope.groups.name]
}

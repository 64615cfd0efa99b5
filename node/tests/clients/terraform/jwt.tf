resource "vault_jwt_auth_backend" "keys" {
  path                   = "tf-jwt-keys"
  jwt_validation_pubkeys = [trimspace(var.given.public_key)]
  jwt_supported_algs     = ["RS256"]
  bound_issuer           = var.updated ? "second" : "first"
}

resource "vault_jwt_auth_backend" "jwks" {
  path         = "tf-jwt-jwks"
  jwks_url     = "${var.given.mock}/keys"
  default_role = var.updated ? "second" : "first"
}

resource "vault_jwt_auth_backend" "pairs" {
  path         = "tf-jwt-pairs"
  jwks_pairs   = [{ jwks_url = "${var.given.mock}/keys" }]
  default_role = var.updated ? "second" : "first"
}

resource "vault_jwt_auth_backend" "oidc" {
  path               = "tf-oidc"
  type               = "oidc"
  oidc_discovery_url = var.given.mock
  oidc_client_id     = var.updated ? "second" : "first"
  oidc_client_secret = "secret"
  provider_config    = { provider = "azure" }
}

resource "vault_jwt_auth_backend_role" "jwt" {
  backend           = vault_jwt_auth_backend.keys.path
  role_name         = "ci"
  role_type         = "jwt"
  user_claim        = "sub"
  groups_claim      = "groups"
  bound_audiences   = ["vault"]
  bound_claims_type = "glob"
  bound_claims      = { ref = var.updated ? "main,release/*" : "main" }
  claim_mappings    = { project = "project" }
  clock_skew_leeway = 30
  token_policies    = ["ci"]
}

resource "vault_jwt_auth_backend_role" "oidc" {
  backend               = vault_jwt_auth_backend.oidc.path
  role_name             = "staff"
  user_claim            = "email"
  allowed_redirect_uris = ["http://localhost:8250/oidc/callback"]
  oidc_scopes           = var.updated ? ["email", "profile"] : ["email"]
  max_age               = 600
}

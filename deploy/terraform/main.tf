# Configures Strongroom for an application, "shop", with HashiCorp's vault provider. See docs/operations/automation.md.

terraform {
  required_providers {
    vault = { source = "registry.terraform.io/hashicorp/vault", version = "~> 5.9" }
  }
}

# Reads VAULT_ADDR, VAULT_CACERT and VAULT_TOKEN.
provider "vault" {}

variable "ttl" {
  description = "TTL of tokens and certificates, in seconds"
  type        = number
  default     = 3600
}

variable "kubernetes_ca_cert" {
  description = "CA certificate of the Kubernetes API, in PEM. Not needed if Strongroom runs in that cluster"
  type        = string
  default     = null
}

# Secrets

resource "vault_mount" "apps" {
  path                      = "apps"
  type                      = "kv"
  options                   = { version = "2" }
  seal_wrap                 = true
  default_lease_ttl_seconds = var.ttl
}

resource "vault_kv_secret_backend_v2" "apps" {
  mount        = vault_mount.apps.path
  max_versions = 20
}

# This value is also stored in Terraform's state, so do not put passwords here.
resource "vault_kv_secret_v2" "settings" {
  mount     = vault_kv_secret_backend_v2.apps.mount
  name      = "shop/settings"
  data_json = jsonencode({ host = "db.example.com" })
}

resource "vault_mount" "transit" {
  path = "transit"
  type = "transit"
}

resource "vault_transit_secret_backend_key" "shop" {
  backend = vault_mount.transit.path
  name    = "shop"
  # Lets the example be destroyed. Omit it for a key that protects real data.
  deletion_allowed = true
}

resource "vault_mount" "pki" {
  path                  = "pki"
  type                  = "pki"
  max_lease_ttl_seconds = 365 * 86400
}

resource "vault_pki_secret_backend_root_cert" "root" {
  backend     = vault_mount.pki.path
  type        = "internal"
  common_name = "Example CA"
  key_type    = "ec"
  key_bits    = 256
  ttl         = vault_mount.pki.max_lease_ttl_seconds
}

resource "vault_pki_secret_backend_role" "shop" {
  backend          = vault_mount.pki.path
  name             = "shop"
  issuer_ref       = vault_pki_secret_backend_root_cert.root.issuer_id
  allowed_domains  = ["shop.example.com"]
  allow_subdomains = true
  ttl              = var.ttl
}

# Policies and identity

resource "vault_policy" "shop" {
  name   = "shop"
  policy = <<-POLICY
    path "apps/data/shop/*" { capabilities = ["read"] }
    path "transit/encrypt/shop" { capabilities = ["update"] }
    path "transit/decrypt/shop" { capabilities = ["update"] }
    path "pki/issue/shop" { capabilities = ["update"] }
  POLICY
}

resource "vault_identity_entity" "ada" {
  name = "ada"
}

resource "vault_identity_group" "shop" {
  name              = "shop"
  policies          = [vault_policy.shop.name]
  member_entity_ids = [vault_identity_entity.ada.id]
}

# Auth methods

resource "vault_auth_backend" "approle" {
  type = "approle"
  tune {
    max_lease_ttl = "24h"
  }
}

resource "vault_approle_auth_backend_role" "shop" {
  backend        = vault_auth_backend.approle.path
  role_name      = "shop"
  token_policies = [vault_policy.shop.name]
  token_ttl      = var.ttl
}

resource "vault_auth_backend" "kubernetes" {
  type = "kubernetes"
}

resource "vault_kubernetes_auth_backend_config" "cluster" {
  backend            = vault_auth_backend.kubernetes.path
  kubernetes_host    = "https://kubernetes.default.svc"
  kubernetes_ca_cert = var.kubernetes_ca_cert
}

resource "vault_kubernetes_auth_backend_role" "shop" {
  backend                          = vault_auth_backend.kubernetes.path
  role_name                        = "shop"
  bound_service_account_names      = ["shop"]
  bound_service_account_namespaces = ["shop"]
  token_policies                   = [vault_policy.shop.name]
  token_ttl                        = var.ttl
}

output "role_id" {
  value = vault_approle_auth_backend_role.shop.role_id
}

resource "vault_mount" "pki" {
  path                     = "tf-pki-config"
  type                     = "pki"
  allowed_response_headers = ["Last-Modified", "Location", "Replay-Nonce", "Link"]
}

resource "vault_mount" "imported" {
  path = "tf-pki-imported"
  type = "pki"
}

resource "vault_pki_secret_backend_config_ca" "imported" {
  backend    = vault_mount.imported.path
  pem_bundle = "${var.given.private_key}${var.given.certificate}"
}

resource "vault_pki_secret_backend_key" "key" {
  backend  = vault_mount.pki.path
  type     = "internal"
  key_type = "ec"
  key_bits = 256
  key_name = var.updated ? "second" : "first"
}

resource "vault_pki_secret_backend_root_cert" "root" {
  backend     = vault_mount.pki.path
  type        = "existing"
  key_ref     = vault_pki_secret_backend_key.key.key_id
  common_name = "Root"
  ttl         = "700h"
}

resource "vault_pki_secret_backend_issuer" "root" {
  backend                 = vault_mount.pki.path
  issuer_ref              = vault_pki_secret_backend_root_cert.root.issuer_id
  issuer_name             = "root"
  leaf_not_after_behavior = var.updated ? "truncate" : "always_enforce_err"
  ocsp_servers            = ["http://ocsp.example.com"]
}

resource "vault_pki_secret_backend_config_issuers" "default" {
  backend                       = vault_mount.pki.path
  default                       = vault_pki_secret_backend_issuer.root.issuer_id
  default_follows_latest_issuer = var.updated ? false : true
}

resource "vault_pki_secret_backend_config_urls" "urls" {
  backend                 = vault_mount.pki.path
  issuing_certificates    = var.updated ? ["http://second.example.com/ca"] : ["http://first.example.com/ca"]
  crl_distribution_points = ["http://example.com/crl"]
}

resource "vault_pki_secret_backend_config_cluster" "cluster" {
  backend  = vault_mount.pki.path
  path     = "https://vault.example.com/v1/pki"
  aia_path = var.updated ? "http://second.example.com/v1/pki" : "http://first.example.com/v1/pki"
}

resource "vault_pki_secret_backend_crl_config" "crl" {
  backend                   = vault_pki_secret_backend_root_cert.root.backend
  expiry                    = var.updated ? "96h" : "48h"
  auto_rebuild              = true
  auto_rebuild_grace_period = "6h"
  enable_delta              = true
  delta_rebuild_interval    = "30m"
  ocsp_expiry               = "6h"
  max_crl_entries           = var.updated ? 6000 : 5000
}

resource "vault_pki_secret_backend_config_acme" "acme" {
  backend         = vault_pki_secret_backend_config_cluster.cluster.backend
  enabled         = true
  eab_policy      = var.updated ? "always-required" : "new-account-required"
  allowed_issuers = ["*"]
  allowed_roles   = ["*"]
  max_ttl         = var.updated ? 172800 : 86400
  depends_on      = [vault_pki_secret_backend_config_issuers.default]
}

resource "vault_pki_secret_backend_acme_eab" "eab" {
  backend = vault_pki_secret_backend_config_acme.acme.backend
}

resource "vault_pki_secret_backend_config_auto_tidy" "tidy" {
  backend                      = vault_mount.pki.path
  enabled                      = true
  tidy_cert_store              = true
  tidy_revoked_certs           = true
  interval_duration            = var.updated ? "2h" : "1h"
  safety_buffer                = "48h"
  min_startup_backoff_duration = "2m"
  max_startup_backoff_duration = "20m"
}

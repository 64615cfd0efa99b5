resource "vault_mount" "root" {
  path                  = "tf-pki-root"
  type                  = "pki"
  max_lease_ttl_seconds = 31536000
}

resource "vault_mount" "intermediate" {
  path = "tf-pki-intermediate"
  type = "pki"
}

resource "vault_pki_secret_backend_root_cert" "root" {
  backend                   = vault_mount.root.path
  type                      = "internal"
  common_name               = "Root CA"
  organization              = "Example"
  country                   = "CH"
  ttl                       = "8000h"
  key_type                  = "ec"
  key_bits                  = 256
  permitted_dns_domains     = ["example.com"]
  excluded_dns_domains      = ["no.example.com"]
  permitted_ip_ranges       = ["10.0.0.0/8"]
  excluded_ip_ranges        = ["10.9.0.0/16"]
  permitted_email_addresses = ["example.com"]
  excluded_email_addresses  = ["no.example.com"]
  permitted_uri_domains     = ["example.com"]
  excluded_uri_domains      = ["no.example.com"]
}

# The provider does not notice a dropped constraint, so look for the excluded names in the certificate.
data "vault_generic_secret" "root" {
  path                  = "${vault_pki_secret_backend_root_cert.root.backend}/cert/ca"
  with_lease_start_time = false
  lifecycle {
    postcondition {
      condition     = anytrue([for name in ["bm8uZXhhbXBsZS5jb2", "5vLmV4YW1wbGUuY29t", "uby5leGFtcGxlLmNvb"] : strcontains(replace(self.data.certificate, "\n", ""), name)])
      error_message = "vault_pki_secret_backend_root_cert.root lacks no.example.com, in each of its three base64 alignments."
    }
  }
}

resource "vault_pki_secret_backend_intermediate_cert_request" "intermediate" {
  backend     = vault_mount.intermediate.path
  type        = "internal"
  common_name = "Issuing CA"
  key_type    = "ec"
  key_bits    = 256
}

resource "vault_pki_secret_backend_root_sign_intermediate" "intermediate" {
  backend              = vault_pki_secret_backend_root_cert.root.backend
  csr                  = vault_pki_secret_backend_intermediate_cert_request.intermediate.csr
  common_name          = "Issuing CA"
  exclude_cn_from_sans = true
  ttl                  = "4000h"
  max_path_length      = 0
  excluded_dns_domains = ["never.example.com"]
  revoke               = true
}

resource "vault_pki_secret_backend_intermediate_set_signed" "intermediate" {
  backend     = vault_mount.intermediate.path
  certificate = vault_pki_secret_backend_root_sign_intermediate.intermediate.certificate_bundle
}

resource "vault_pki_secret_backend_role" "web" {
  backend              = vault_pki_secret_backend_intermediate_set_signed.intermediate.backend
  name                 = "web"
  allowed_domains      = ["example.com"]
  allow_subdomains     = true
  key_type             = "rsa"
  key_bits             = 2048
  ttl                  = var.updated ? 7200 : 3600
  organization         = ["Example"]
  serial_number_source = "json"
  policy_identifier {
    oid    = "1.2.3"
    cps    = "https://example.com/cps"
    notice = "Notice, with a comma"
  }
  policy_identifier {
    oid = "1.2.4"
  }
}

resource "vault_pki_secret_backend_cert" "web" {
  backend     = vault_pki_secret_backend_role.web.backend
  name        = vault_pki_secret_backend_role.web.name
  common_name = var.updated ? "second.example.com" : "first.example.com"
  ip_sans     = ["10.0.0.1"]
  revoke      = true
}

resource "vault_pki_secret_backend_sign" "web" {
  backend     = vault_pki_secret_backend_role.web.backend
  name        = vault_pki_secret_backend_role.web.name
  csr         = var.given.csr
  common_name = "csr.example.com"
}

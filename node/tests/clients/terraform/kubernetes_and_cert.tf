resource "vault_auth_backend" "kubernetes" {
  for_each = toset(["ca", "no-ca"])
  path     = "tf-kubernetes-${each.key}"
  type     = "kubernetes"
}

resource "vault_kubernetes_auth_backend_config" "with_ca" {
  backend                           = vault_auth_backend.kubernetes["ca"].path
  kubernetes_host                   = var.given.mock
  kubernetes_ca_cert                = var.given.certificate
  token_reviewer_jwt                = "a.b.c"
  pem_keys                          = [trimspace(var.given.public_key)]
  issuer                            = var.updated ? "second" : "first"
  disable_local_ca_jwt              = true
  use_annotations_as_alias_metadata = true
}

resource "vault_kubernetes_auth_backend_config" "without_ca" {
  backend              = vault_auth_backend.kubernetes["no-ca"].path
  kubernetes_host      = var.given.mock
  disable_local_ca_jwt = true
}

resource "vault_kubernetes_auth_backend_role" "shop" {
  backend                                  = vault_kubernetes_auth_backend_config.with_ca.backend
  role_name                                = "shop"
  bound_service_account_names              = ["shop"]
  bound_service_account_namespaces         = var.updated ? ["shop", "shop-*"] : ["shop"]
  bound_service_account_namespace_selector = jsonencode({ matchLabels = { team = "shop" } })
  alias_name_source                        = "serviceaccount_name"
  audience                                 = "vault"
  token_ttl                                = 600
}

resource "vault_auth_backend" "cert" {
  path = "tf-cert"
  type = "cert"
}

resource "vault_cert_auth_backend_role" "web" {
  backend                      = vault_auth_backend.cert.path
  name                         = "web"
  certificate                  = var.given.certificate
  allowed_common_names         = var.updated ? ["*.example.com"] : ["a.example.com"]
  allowed_dns_sans             = ["*.example.com"]
  allowed_organizational_units = ["Web"]
  required_extensions          = ["1.2.3.4:value"]
  ocsp_enabled                 = true
  ocsp_servers_override        = [var.given.mock]
  ocsp_max_retries             = 2
  token_policies               = ["web"]
}

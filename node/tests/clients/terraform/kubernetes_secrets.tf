resource "vault_kubernetes_secret_backend" "cluster" {
  path                 = "tf-kubernetes-secrets"
  description          = var.updated ? "second" : "first"
  kubernetes_host      = var.given.kube_host
  kubernetes_ca_cert   = var.updated ? "${var.given.kube_ca_cert}${var.given.certificate}" : var.given.kube_ca_cert
  service_account_jwt  = var.given.kube_token
  disable_local_ca_jwt = true
}

resource "vault_kubernetes_secret_backend_role" "account" {
  backend                               = vault_kubernetes_secret_backend.cluster.path
  name                                  = "account"
  allowed_kubernetes_namespace_selector = jsonencode({ matchLabels = { team = "shop" } })
  service_account_name                  = "app"
  token_default_audiences               = var.updated ? ["a", "b"] : ["a"]
}

resource "vault_kubernetes_secret_backend_role" "bound" {
  backend                       = vault_kubernetes_secret_backend.cluster.path
  name                          = "bound"
  allowed_kubernetes_namespaces = var.updated ? ["default", "shop"] : ["*"]
  kubernetes_role_name          = "read-pods"
  kubernetes_role_type          = "ClusterRole"
  extra_labels                  = var.updated ? {} : { team = "shop" }
}

resource "vault_kubernetes_secret_backend_role" "generated" {
  backend                       = vault_kubernetes_secret_backend.cluster.path
  name                          = "generated"
  allowed_kubernetes_namespaces = ["default"]
  generated_role_rules          = yamlencode({ rules = [{ apiGroups = [""], resources = ["pods"], verbs = ["list"] }] })
  name_template                 = "tf-{{random 8 | lowercase}}"
  extra_annotations             = { owner = "Shop" }
  token_default_ttl             = var.updated ? 1200 : 600
  token_max_ttl                 = 3600
}

data "vault_kubernetes_service_account_token" "generated" {
  backend              = vault_kubernetes_secret_backend.cluster.path
  role                 = vault_kubernetes_secret_backend_role.generated.name
  kubernetes_namespace = "default"
}

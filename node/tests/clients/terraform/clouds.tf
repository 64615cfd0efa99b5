# Nothing here causes a lookup: IDs are given and not resolved, and nobody logs in.
resource "vault_auth_backend" "aws" {
  path = "tf-aws"
  type = "aws"
}

resource "vault_aws_auth_backend_client" "client" {
  backend                    = vault_auth_backend.aws.path
  access_key                 = "AKIAEXAMPLE"
  secret_key                 = "secret"
  ec2_endpoint               = var.given.mock
  iam_endpoint               = var.given.mock
  sts_endpoint               = var.given.mock
  sts_region                 = "eu-west-1"
  iam_server_id_header_value = var.updated ? "second" : "first"
}

resource "vault_aws_auth_backend_config_identity" "identity" {
  backend      = vault_aws_auth_backend_client.client.backend
  iam_alias    = var.updated ? "unique_id" : "full_arn"
  iam_metadata = ["account_id", "canonical_arn"]
}

resource "vault_aws_auth_backend_role" "shop" {
  backend                  = vault_aws_auth_backend_client.client.backend
  role                     = "shop"
  auth_type                = "iam"
  bound_iam_principal_arns = ["arn:aws:iam::123456789012:role/shop"]
  resolve_aws_unique_ids   = false
  token_ttl                = var.updated ? 900 : 600
}

resource "vault_gcp_auth_backend" "gcp" {
  path        = "tf-gcp"
  credentials = var.given.google_credentials
  description = var.updated ? "second" : "first"
  custom_endpoint {
    api     = var.given.mock
    iam     = var.given.mock
    crm     = var.given.mock
    compute = var.given.mock
  }
}

resource "vault_gcp_auth_backend_role" "iam" {
  backend                = vault_gcp_auth_backend.gcp.path
  role                   = "iam"
  type                   = "iam"
  bound_service_accounts = ["shop@shop.iam.gserviceaccount.com"]
  token_ttl              = var.updated ? 900 : 600
}

resource "vault_gcp_auth_backend_role" "gce" {
  backend        = vault_gcp_auth_backend.gcp.path
  role           = "gce"
  type           = "gce"
  bound_projects = ["shop"]
  bound_zones    = var.updated ? ["europe-west1-c"] : ["europe-west1-b"]
}

resource "vault_auth_backend" "azure" {
  path = "tf-azure"
  type = "azure"
}

resource "vault_azure_auth_backend_config" "config" {
  backend   = vault_auth_backend.azure.path
  tenant_id = "11111111-2222-3333-4444-555555555555"
  resource  = var.updated ? "${var.given.mock}/second" : "${var.given.mock}/first"
}

resource "vault_azure_auth_backend_role" "shop" {
  backend                = vault_azure_auth_backend_config.config.backend
  role                   = "shop"
  bound_subscription_ids = ["66666666-2222-3333-4444-555555555555"]
  bound_resource_groups  = var.updated ? ["shop", "web"] : ["shop"]
}

resource "vault_github_auth_backend" "github" {
  path            = "tf-github"
  base_url        = "${var.given.mock}/"
  organization    = "example"
  organization_id = 42
  token_ttl       = var.updated ? 900 : 600
}

resource "vault_github_team" "ops" {
  backend  = vault_github_auth_backend.github.path
  team     = "ops"
  policies = var.updated ? ["a", "b"] : ["a"]
}

resource "vault_github_user" "alice" {
  backend  = vault_github_auth_backend.github.path
  user     = "alice"
  policies = var.updated ? ["b"] : ["a"]
}

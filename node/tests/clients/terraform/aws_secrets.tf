# vault_aws_access_credentials is left out: the provider itself would check the credentials with AWS.
# So is a session_token role: the provider demands a policy or a group, which such a token ignores.
locals {
  policy = jsonencode({ Version = "2012-10-17", Statement = [{ Effect = "Allow", Action = var.updated ? "s3:*" : "ec2:*", Resource = "*" }] })
}

resource "vault_aws_secret_backend" "account" {
  path                   = "tf-aws-secrets"
  access_key             = var.given.aws_access_key
  secret_key             = var.given.aws_secret_key
  region                 = "us-east-1"
  iam_endpoint           = var.given.aws_url
  sts_endpoint           = var.given.aws_url
  sts_region             = "us-east-1"
  sts_fallback_endpoints = [var.given.aws_url]
  sts_fallback_regions   = ["eu-west-1"]
  max_retries            = var.updated ? 2 : 1
}

resource "vault_aws_secret_backend_role" "user" {
  backend                  = vault_aws_secret_backend.account.path
  name                     = "user"
  credential_type          = "iam_user"
  policy_document          = local.policy
  iam_groups               = var.updated ? [] : ["team"]
  iam_tags                 = { team = "Shop" }
  user_path                = "/apps/"
  permissions_boundary_arn = "arn:aws:iam::123456789012:policy/boundary"
}

resource "vault_aws_secret_backend_role" "assumed" {
  backend         = vault_aws_secret_backend.account.path
  name            = "assumed"
  credential_type = "assumed_role"
  role_arns       = ["arn:aws:iam::123456789012:role/shop"]
  external_id     = "bank"
  session_tags    = { team = "Shop" }
  default_sts_ttl = var.updated ? 1800 : 900
  max_sts_ttl     = 3600
}

resource "vault_aws_secret_backend_role" "federated" {
  backend         = vault_aws_secret_backend.account.path
  name            = "federated"
  credential_type = "federation_token"
  policy_arns     = ["arn:aws:iam::aws:policy/ReadOnlyAccess"]
  policy_document = local.policy
}

resource "vault_aws_secret_backend_static_role" "app" {
  backend         = vault_aws_secret_backend.account.path
  name            = "app"
  username        = "terraform"
  rotation_period = var.updated ? 7200 : 3600
}

data "vault_aws_static_access_credentials" "app" {
  backend = vault_aws_secret_backend.account.path
  name    = vault_aws_secret_backend_static_role.app.name
}

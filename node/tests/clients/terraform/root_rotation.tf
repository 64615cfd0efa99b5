# Without the override, the provider silently leaves the rotation fields out.
provider "vault" {
  alias                  = "enterprise"
  vault_version_override = "1.20.0+ent"
  max_retries            = 0
}

# Each mount changes from a period to a schedule, which is disabled so that it never comes due.
locals {
  period   = var.updated ? null : 86400
  schedule = var.updated ? "0 3 * * SAT" : null
  window   = var.updated ? 3600 : null
}

resource "vault_auth_backend" "aws" {
  path = "tf-rotated-aws"
  type = "aws"
}

resource "vault_mount" "database" {
  path = "tf-rotated-database"
  type = "database"
}

resource "vault_ldap_secret_backend" "rotated" {
  provider = vault.enterprise
  path     = "tf-rotated-ldap"
  url      = replace(var.given.mock, "http:", "ldap:")
  binddn   = "cn=vault,dc=example"
  bindpass = "secret"

  rotation_period            = local.period
  rotation_schedule          = local.schedule
  rotation_window            = local.window
  disable_automated_rotation = var.updated
}

resource "vault_ldap_auth_backend" "rotated" {
  provider = vault.enterprise
  path     = "tf-rotated-ldap"
  url      = replace(var.given.mock, "http:", "ldap:")
  binddn   = "cn=vault,dc=example"
  bindpass = "secret"

  rotation_period            = local.period
  rotation_schedule          = local.schedule
  rotation_window            = local.window
  disable_automated_rotation = var.updated
}

resource "vault_aws_secret_backend" "rotated" {
  provider     = vault.enterprise
  path         = "tf-rotated-aws"
  access_key   = "AKIAEXAMPLE"
  secret_key   = "secret"
  iam_endpoint = var.given.mock
  sts_endpoint = var.given.mock
  sts_region   = "us-east-1"

  rotation_period            = local.period
  rotation_schedule          = local.schedule
  rotation_window            = local.window
  disable_automated_rotation = var.updated
}

resource "vault_aws_auth_backend_client" "rotated" {
  provider     = vault.enterprise
  backend      = vault_auth_backend.aws.path
  access_key   = "AKIAEXAMPLE"
  secret_key   = "secret"
  iam_endpoint = var.given.mock
  sts_endpoint = var.given.mock
  sts_region   = "us-east-1"

  rotation_period            = local.period
  rotation_schedule          = local.schedule
  rotation_window            = local.window
  disable_automated_rotation = var.updated
}

resource "vault_database_secret_backend_connection" "rotated" {
  provider = vault.enterprise
  backend  = vault_mount.database.path
  name     = "rotated"
  postgresql {
    connection_url = "postgresql://{{username}}:{{password}}@${var.given.postgres}/postgres?sslmode=disable"
    username       = "admin"
    password       = "secret"
  }

  rotation_period            = local.period
  rotation_schedule          = local.schedule
  rotation_window            = local.window
  disable_automated_rotation = var.updated
}

data "vault_generic_secret" "stored" {
  for_each = {
    aws       = "${vault_aws_secret_backend.rotated.path}/config/root"
    aws_auth  = "auth/${vault_aws_auth_backend_client.rotated.backend}/config/client"
    database  = "${vault_database_secret_backend_connection.rotated.backend}/config/rotated"
    ldap      = "${vault_ldap_secret_backend.rotated.path}/config"
    ldap_auth = "auth/${vault_ldap_auth_backend.rotated.path}/config"
  }
  path = each.value
  lifecycle {
    postcondition {
      condition     = jsondecode(self.data_json).rotation_period == (var.updated ? 0 : 86400)
      error_message = "The server has another rotation period."
    }
  }
}

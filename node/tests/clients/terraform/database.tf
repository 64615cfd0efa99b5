resource "vault_mount" "database" {
  path = "tf-database"
  type = "database"
}

resource "vault_database_secret_backend_connection" "postgresql" {
  backend       = vault_mount.database.path
  name          = "postgresql"
  allowed_roles = var.updated ? ["*"] : ["dynamic", "periodic", "scheduled"]
  postgresql {
    connection_url = "postgresql://{{username}}:{{password}}@${var.given.postgres}/postgres?sslmode=disable"
    username       = "admin"
    password       = "secret"
  }
}

resource "vault_database_secret_backend_connection" "mysql" {
  for_each          = toset(["mysql-database-plugin", "mysql-rds-database-plugin"])
  backend           = vault_mount.database.path
  name              = each.key
  plugin_name       = each.key
  verify_connection = false
  allowed_roles     = var.updated ? ["a", "b"] : ["a"]
  mysql {
    connection_url          = "{{username}}:{{password}}@tcp(${trimprefix(var.given.mock, "http://")})/"
    username                = "admin"
    password                = "secret"
    max_open_connections    = 5
    max_connection_lifetime = 90
  }
}

resource "vault_database_secret_backend_connection" "redis" {
  backend           = vault_mount.database.path
  name              = "redis"
  verify_connection = false
  allowed_roles     = var.updated ? ["a", "b"] : ["a"]
  redis {
    host     = "127.0.0.1"
    port     = split(":", var.given.mock)[2]
    username = "admin"
    password = "secret"
  }
}

resource "vault_database_secret_backend_role" "dynamic" {
  backend               = vault_mount.database.path
  name                  = "dynamic"
  db_name               = vault_database_secret_backend_connection.postgresql.name
  creation_statements   = ["CREATE USER \"{{name}}\" PASSWORD '{{password}}'"]
  revocation_statements = ["DROP USER \"{{name}}\""]
  default_ttl           = var.updated ? 900 : 600
  max_ttl               = 3600
}

resource "vault_database_secret_backend_static_role" "periodic" {
  backend         = vault_mount.database.path
  name            = "periodic"
  db_name         = vault_database_secret_backend_connection.postgresql.name
  username        = "periodic"
  rotation_period = var.updated ? 172800 : 86400
}

resource "vault_database_secret_backend_static_role" "scheduled" {
  backend           = vault_mount.database.path
  name              = "scheduled"
  db_name           = vault_database_secret_backend_connection.postgresql.name
  username          = "scheduled"
  rotation_schedule = var.updated ? "0 3 * * SUN" : "0 2 * * SAT"
  rotation_window   = 3600
}

resource "vault_database_secrets_mount" "combined" {
  path = "tf-database-combined"
  postgresql {
    name              = "postgresql"
    connection_url    = "postgresql://{{username}}:{{password}}@${var.given.postgres}/postgres?sslmode=disable"
    username          = "admin"
    password          = "secret"
    verify_connection = false
    allowed_roles     = var.updated ? ["a", "b"] : ["a"]
  }
}

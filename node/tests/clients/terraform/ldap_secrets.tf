resource "vault_ldap_secret_backend" "directory" {
  path            = "tf-ldap-secrets"
  url             = var.given.slapd
  binddn          = "cn=manager,ou=users,dc=bank,dc=test"
  bindpass        = "secret"
  userdn          = "ou=users,dc=bank,dc=test"
  request_timeout = var.updated ? 20 : 30
}

resource "vault_ldap_secret_backend_static_role" "app" {
  mount           = vault_ldap_secret_backend.directory.path
  role_name       = "app"
  username        = "app"
  dn              = "cn=app,ou=users,dc=bank,dc=test"
  rotation_period = var.updated ? 7200 : 3600
}

resource "vault_ldap_secret_backend_static_role" "searched" {
  mount                = vault_ldap_secret_backend.directory.path
  role_name            = "team/batch"
  username             = "batch"
  rotation_period      = 3600
  skip_import_rotation = true
}

resource "vault_ldap_secret_backend_dynamic_role" "temporary" {
  mount         = vault_ldap_secret_backend.directory.path
  role_name     = "temporary"
  creation_ldif = "dn: cn={{.Username}},ou=users,dc=bank,dc=test\nobjectClass: person\nsn: user\nuserPassword: {{.Password}}\n"
  deletion_ldif = "dn: cn={{.Username}},ou=users,dc=bank,dc=test\nchangetype: delete\n"
  default_ttl   = var.updated ? 900 : 600
}

resource "vault_ldap_secret_backend_library_set" "team" {
  mount                 = vault_ldap_secret_backend.directory.path
  name                  = "team"
  service_account_names = var.updated ? ["shared-2", "shared-1"] : ["shared-1"]
  ttl                   = 600
  max_ttl               = 1200
}

data "vault_ldap_static_credentials" "app" {
  mount     = vault_ldap_secret_backend.directory.path
  role_name = vault_ldap_secret_backend_static_role.app.role_name
}

data "vault_ldap_dynamic_credentials" "temporary" {
  mount     = vault_ldap_secret_backend.directory.path
  role_name = vault_ldap_secret_backend_dynamic_role.temporary.role_name
}

resource "vault_ldap_auth_backend" "directory" {
  path                        = "tf-ldap"
  url                         = replace(var.given.mock, "http:", "ldap:")
  binddn                      = "cn=vault,dc=example,dc=com"
  bindpass                    = "secret"
  userdn                      = "ou=Users,dc=example,dc=com"
  userattr                    = "sAMAccountName"
  upndomain                   = "EXAMPLE.COM"
  groupdn                     = "ou=Groups,dc=example,dc=com"
  groupattr                   = var.updated ? "memberOf" : "cn"
  certificate                 = var.given.certificate
  starttls                    = true
  use_token_groups            = true
  max_page_size               = 500
  enable_samaccountname_login = true
  token_ttl                   = var.updated ? 900 : 600
}

resource "vault_ldap_auth_backend_group" "admins" {
  backend   = vault_ldap_auth_backend.directory.path
  groupname = "admins"
  policies  = var.updated ? ["a", "b"] : ["a"]
}

resource "vault_ldap_auth_backend_user" "alice" {
  backend  = vault_ldap_auth_backend.directory.path
  username = "alice"
  groups   = ["admins"]
  policies = var.updated ? ["b"] : ["a"]
}

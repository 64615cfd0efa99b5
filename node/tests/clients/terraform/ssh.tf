resource "vault_mount" "ssh" {
  path = "tf-ssh"
  type = "ssh"
}

resource "vault_ssh_secret_backend_ca" "ca" {
  backend              = vault_mount.ssh.path
  generate_signing_key = true
  key_type             = "ed25519"
}

resource "vault_ssh_secret_backend_role" "users" {
  backend                 = vault_mount.ssh.path
  name                    = "users"
  key_type                = "ca"
  allow_user_certificates = true
  allowed_users           = var.updated ? "alice,bob" : "alice"
  default_user            = "alice"
  allowed_extensions      = "permit-pty"
  default_extensions      = { permit-pty = "" }
  ttl                     = var.updated ? "900" : "600"
  allowed_user_key_config {
    type    = "rsa"
    lengths = [2048, 4096]
  }
}

resource "vault_ssh_secret_backend_role" "otp" {
  backend      = vault_mount.ssh.path
  name         = "otp"
  key_type     = "otp"
  default_user = "alice"
  cidr_list    = var.updated ? "10.0.0.0/8,192.168.0.0/16" : "10.0.0.0/8"
  port         = 2222
}

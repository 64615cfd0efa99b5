resource "vault_managed_keys" "keys" {
  pkcs {
    name             = "tf-signing"
    library          = "hsm"
    token_label      = "tests"
    pin              = "12345678"
    key_label        = "signing"
    mechanism        = "0x1041"
    curve            = "P256"
    force_rw_session = "true"
    any_mount        = var.updated ? true : false
  }
}

resource "vault_mount" "pki" {
  path                 = "tf-managed-pki"
  type                 = "pki"
  allowed_managed_keys = [one(vault_managed_keys.keys.pkcs).name]
}

resource "vault_pki_secret_backend_key" "key" {
  backend          = vault_mount.pki.path
  type             = "kms"
  key_name         = var.updated ? "second" : "first"
  managed_key_name = "tf-signing"
  # The provider stores both the name and the ID that it reads, and then plans to remove the one that is not configured.
  lifecycle {
    ignore_changes = [managed_key_id]
  }
}

resource "vault_pki_secret_backend_root_cert" "root" {
  backend     = vault_mount.pki.path
  type        = "existing"
  key_ref     = vault_pki_secret_backend_key.key.key_id
  common_name = "Root"
  ttl         = "700h"
}

resource "vault_mount" "ssh" {
  path                 = "tf-managed-ssh"
  type                 = "ssh"
  allowed_managed_keys = [one(vault_managed_keys.keys.pkcs).name]
}

resource "vault_ssh_secret_backend_ca" "ca" {
  backend          = vault_mount.ssh.path
  managed_key_name = "tf-signing"
}

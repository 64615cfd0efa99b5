resource "vault_mount" "transit" {
  path = "tf-transit"
  type = "transit"
}

resource "vault_transit_secret_backend_key" "keys" {
  for_each           = toset(["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "ed25519", "ecdsa-p256", "rsa-2048"])
  backend            = vault_mount.transit.path
  name               = each.key
  type               = each.key
  deletion_allowed   = true
  exportable         = var.updated ? true : false
  auto_rotate_period = var.updated ? 172800 : 86400
}

resource "vault_transit_secret_backend_key" "convergent" {
  backend               = vault_mount.transit.path
  name                  = "convergent"
  derived               = true
  convergent_encryption = true
  deletion_allowed      = true
}

resource "vault_transit_secret_backend_key" "hmac" {
  backend          = vault_mount.transit.path
  name             = "hmac"
  type             = "hmac"
  key_size         = 48
  deletion_allowed = true
}

# The provider reloads the engine after this write, so it has a mount to itself.
resource "vault_mount" "cached" {
  path = "tf-transit-cached"
  type = "transit"
}

resource "vault_transit_secret_cache_config" "cache" {
  backend = vault_mount.cached.path
  size    = var.updated ? 200 : 100
}

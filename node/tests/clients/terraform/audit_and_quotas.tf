resource "vault_audit" "file" {
  path    = "tf-file"
  type    = "file"
  options = { file_path = "${var.given.directory}/audit.log", hmac_accessor = "false" }
}

resource "vault_audit_request_header" "forwarded" {
  name = "X-Forwarded-For"
  hmac = var.updated ? true : false
}

resource "vault_sys_config_cors" "cors" {
  allowed_origins = var.updated ? ["https://second.example.com"] : ["https://first.example.com"]
  allowed_headers = ["X-Custom"]
}

resource "vault_mount" "limited" {
  path = "tf-limited"
  type = "kv"
}

resource "vault_quota_rate_limit" "mount" {
  name           = "tf-mount"
  path           = "${vault_mount.limited.path}/"
  rate           = var.updated ? 200.5 : 100
  interval       = 2
  block_interval = 10
}

resource "vault_quota_config" "config" {
  enable_rate_limit_audit_logging    = var.updated ? false : true
  enable_rate_limit_response_headers = true
  rate_limit_exempt_paths            = ["sys/health"]
  absolute_rate_limit_exempt_paths   = ["sys/leader"]
}

# `stub` is in the server's plugin directory. It exits at once, which does not prevent its registration.
locals {
  sha256 = sha256("#!/bin/sh\nexit 1\n")
}

resource "vault_plugin" "versioned" {
  type    = "secret"
  name    = "tf-stub"
  version = "v1.0.0"
  command = "stub"
  sha256  = local.sha256
  args    = var.updated ? ["--a", "b,c"] : ["--a"]
  env     = ["KEY=value"]
}

resource "vault_plugin" "unversioned" {
  type    = "auth"
  name    = "tf-stub"
  command = "stub"
  sha256  = local.sha256
}

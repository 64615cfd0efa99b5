# Example input for configure.yml. Paths and fields are those of the API (docs/reference/api/README.md).
strongroom_mounts:
  apps: { type: kv, options: { version: "2" }, seal_wrap: true }
strongroom_auth_methods:
  approle: { type: approle }
strongroom_settings:
  sys/policies/acl/shop:
    policy: 'path "apps/data/shop/*" { capabilities = ["read"] }'
  auth/approle/role/shop: { token_policies: [shop], token_ttl: 3600 }

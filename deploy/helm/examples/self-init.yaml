# A cluster that comes up with an audit device and an administrator, and without a root token. Combine it with the example for your HSM,
# and add `--set selfInit.newCluster=true` to the first `helm install`. The secret `first-admin` holds ADMIN_PASSWORD.
selfInit:
  config: |
    initialize "setup" {
      request "audit" {
        operation = "update"
        path      = "sys/audit/stdout"
        data      = { type = "file", options = { file_path = "stdout" } }
      }
      request "policy" {
        operation = "update"
        path      = "sys/policies/acl/admin"
        data      = { policy = "path \"*\" { capabilities = [\"create\", \"read\", \"update\", \"patch\", \"delete\", \"list\", \"sudo\"] }" }
      }
      request "userpass" {
        operation = "update"
        path      = "sys/auth/userpass"
        data      = { type = "userpass" }
      }
      request "admin" {
        operation = "update"
        path      = "auth/userpass/users/admin"
        data = {
          token_policies = ["admin"]
          password       = { eval_source = "env", eval_type = "string", env_var = "ADMIN_PASSWORD", require_present = true }
        }
      }
    }
  secretName: first-admin

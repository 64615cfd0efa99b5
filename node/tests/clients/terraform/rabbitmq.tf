resource "vault_rabbitmq_secret_backend" "rabbitmq" {
  path                      = "tf-rabbitmq"
  connection_uri            = var.given.mock
  username                  = "admin"
  password                  = "secret"
  verify_connection         = false
  default_lease_ttl_seconds = var.updated ? 900 : 600
}

resource "vault_rabbitmq_secret_backend_role" "shop" {
  backend = vault_rabbitmq_secret_backend.rabbitmq.path
  name    = "shop"
  tags    = var.updated ? "monitoring" : "management"
  vhost {
    host      = "/"
    configure = ""
    read      = ".*"
    write     = "shop.*"
  }
  vhost_topic {
    host = "/"
    vhost {
      topic = "amq.topic"
      read  = ".*"
      write = ""
    }
  }
}

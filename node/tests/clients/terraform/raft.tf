resource "vault_raft_autopilot" "autopilot" {
  cleanup_dead_servers               = true
  min_quorum                         = 3
  dead_server_last_contact_threshold = var.updated ? "2h0m0s" : "1h0m0s"
  server_stabilization_time          = "5s"
}

resource "vault_raft_snapshot_agent_config" "daily" {
  name             = "tf-daily"
  storage_type     = "local"
  path_prefix      = var.given.directory
  local_max_space  = 100000000
  interval_seconds = 86400
  retain           = var.updated ? 3 : 2
}

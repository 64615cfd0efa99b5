//! Settings of Vault and OpenBao that are understood and not needed: people bring their files along.
//!
//! Each comes with the reason it has no effect, for the warning.
//!
//! Source: the configuration pages and structures of Vault 1.21/2.0 and OpenBao 2.7.

const NOT_HERE: &str = "Strongroom does not have this feature";
const NO_PLUGINS: &str = "external plugins are not supported";
const LICENSE: &str = "no license is required";
const AUDIT_BY_API: &str = "audit devices are enabled through the API";
const NO_LEGACY: &str = "the endpoint that it controls does not exist";
const UNIX_ONLY: &str = "it applies only to listener \"unix\"";
const OWN_CACHE: &str = "caches are bounded and always consistent";
const OWN_TUNING: &str = "it is tuned automatically";
const PULL_ONLY: &str = "metrics are scraped from sys/metrics, not pushed";
const ALL_SHOWN: &str = "all metrics are exported, and their number is bounded";
const NO_LEASE_METRICS: &str = "no metric groups leases by expiry time";
const NO_MOUNT_METRICS: &str = "there are no rollback metrics";
const CORS: &str = "write it to sys/config/cors";
const LATER: &str = "it is not supported";

/// At the top level.
pub(super) const TOP: &[(&str, &str)] = &[
    ("adaptive_overload_protection", OWN_TUNING),
    ("administrative_namespace_path", NOT_HERE),
    ("allow_audit_log_prefixing", AUDIT_BY_API),
    ("allow_unauthenticated_workflows", NOT_HERE),
    ("audit", AUDIT_BY_API),
    (
        "cluster_cipher_suites",
        "the cluster port uses only TLS 1.3",
    ),
    (
        "default_max_request_duration",
        "set max_request_duration in the listener",
    ),
    ("detect_deadlocks", OWN_TUNING),
    ("disable_cache", OWN_CACHE),
    ("disable_clustering", "a single node is a cluster of one"),
    ("disable_indexing", NOT_HERE),
    (
        "disable_performance_standby",
        "every node serves reads, and reads are never stale",
    ),
    ("disable_printable_check", NOT_HERE),
    ("disable_sentinel_trace", NOT_HERE),
    ("disable_ssct_tokens", NOT_HERE),
    (
        "disable_standby_reads",
        "every node serves reads, and reads are never stale",
    ),
    ("enable_post_unseal_trace", OWN_TUNING),
    ("enable_raw_endpoint", NO_LEGACY),
    ("enable_response_header_hostname", LATER),
    ("enable_response_header_raft_node_id", LATER),
    ("enable_ui", "set ui"),
    (
        "enable_unauthenticated_access",
        "set disable_unauthed_generate_root_endpoints and disable_unauthed_rekey_endpoints in a listener",
    ),
    ("experiments", NOT_HERE),
    ("feature_flags", NOT_HERE),
    ("hcp_link", NOT_HERE),
    ("imprecise_lease_role_tracking", OWN_TUNING),
    ("initialize", "use the init API or `operator init`"),
    ("introspection_endpoint", NO_LEGACY),
    ("license", LICENSE),
    ("license_entitlement", LICENSE),
    ("license_path", LICENSE),
    ("log_requests_level", "audit devices record requests"),
    ("observations", NOT_HERE),
    ("plugin", NO_PLUGINS),
    ("plugin_auto_download", NO_PLUGINS),
    ("plugin_auto_register", NO_PLUGINS),
    ("plugin_directory", NO_PLUGINS),
    ("plugin_download_behavior", NO_PLUGINS),
    ("plugin_download_max_size", NO_PLUGINS),
    ("plugin_file_permissions", NO_PLUGINS),
    ("plugin_file_uid", NO_PLUGINS),
    ("plugin_tmpdir", NO_PLUGINS),
    ("post_unseal_trace_directory", OWN_TUNING),
    ("raw_storage_endpoint", NO_LEGACY),
    ("remove_irrevocable_lease_after", LATER),
    ("replication", LATER),
    ("reporting", NOT_HERE),
    ("request_limiter", OWN_TUNING),
    ("sentinel", NOT_HERE),
    ("service_registration", LATER),
    ("unsafe_allow_api_audit_creation", AUDIT_BY_API),
    ("unsafe_cross_namespace_identity", NOT_HERE),
    (
        "unsafe_relative_paths",
        "relative paths are always rejected",
    ),
    ("user_lockout", "tune the auth method: user_lockout_config"),
];

/// In a `listener`.
pub(super) const LISTENER: &[(&str, &str)] = &[
    ("agent_api", NOT_HERE),
    ("chroot_namespace", NOT_HERE),
    ("cors_allowed_headers", CORS),
    ("cors_allowed_origins", CORS),
    ("cors_enabled", CORS),
    ("custom_response_headers", LATER),
    ("disable_request_limiter", OWN_TUNING),
    (
        "disallow_unauthed_generate_root_endpoints",
        "set disable_unauthed_generate_root_endpoints",
    ),
    ("inflight_requests_logging", NO_LEGACY),
    ("max_token_header_size", OWN_TUNING),
    ("profiling", NO_LEGACY),
    ("proxy_api", NOT_HERE),
    ("purpose", NOT_HERE),
    ("redact_addresses", LATER),
    ("redact_cluster_name", LATER),
    ("redact_version", LATER),
    ("require_request_header", LATER),
    ("role", NOT_HERE),
    ("socket_group", UNIX_ONLY),
    ("socket_mode", UNIX_ONLY),
    ("socket_user", UNIX_ONLY),
    ("tls_acme_cache_path", "certificates are read from files"),
    ("tls_acme_ca_directory", "certificates are read from files"),
    ("tls_acme_ca_root", "certificates are read from files"),
    (
        "tls_acme_disable_alpn_challenge",
        "certificates are read from files",
    ),
    (
        "tls_acme_disable_http_challenge",
        "certificates are read from files",
    ),
    ("tls_acme_domains", "certificates are read from files"),
    ("tls_acme_eab_key_id", "certificates are read from files"),
    ("tls_acme_eab_mac_key", "certificates are read from files"),
    ("tls_acme_email", "certificates are read from files"),
    (
        "tls_acme_test_ca_directory",
        "certificates are read from files",
    ),
    (
        "tls_cipher_suites",
        "only cipher suites with forward secrecy and authentication are offered",
    ),
    (
        "tls_prefer_server_cipher_suites",
        "the server's order is always preferred",
    ),
];

/// In `storage "raft"`.
pub(super) const STORAGE: &[(&str, &str)] = &[
    ("disable_clustering", "a single node is a cluster of one"),
    ("ha_enabled", "Raft storage is always highly available"),
    (
        "max_mount_and_namespace_table_entry_size",
        "the mount table is one entry per mount",
    ),
    ("max_transaction_size", OWN_TUNING),
    (
        "raft_log_verification_interval",
        "every read of the log is checked",
    ),
    (
        "raft_log_verifier_enabled",
        "every read of the log is checked",
    ),
    ("raft_wal", "the log has its own engine"),
];

/// In `seal "pkcs11"`.
pub(super) const SEAL: &[(&str, &str)] = &[
    (
        "default_hmac_key_label",
        "every wrapped value identifies its key",
    ),
    (
        "default_key_label",
        "every wrapped value identifies its key",
    ),
    ("health_check_enabled", "the HSM is always monitored"),
    ("health_check_interval", "the HSM is always monitored"),
    (
        "health_check_interval_unhealthy",
        "the HSM is always monitored",
    ),
    ("health_check_timeout", "the HSM is always monitored"),
    (
        "hmac_default_key_label",
        "every wrapped value identifies its key",
    ),
    ("max_sessions", "set max_parallel"),
    ("recover", NOT_HERE),
];

/// In `telemetry`.
pub(super) const TELEMETRY: &[(&str, &str)] = &[
    ("add_lease_metrics_namespace_labels", NO_LEASE_METRICS),
    ("add_mount_point_rollback_metrics", NO_MOUNT_METRICS),
    ("circonus_api_app", PULL_ONLY),
    ("circonus_api_token", PULL_ONLY),
    ("circonus_api_url", PULL_ONLY),
    ("circonus_broker_id", PULL_ONLY),
    ("circonus_broker_select_tag", PULL_ONLY),
    ("circonus_check_display_name", PULL_ONLY),
    ("circonus_check_force_metric_activation", PULL_ONLY),
    ("circonus_check_id", PULL_ONLY),
    ("circonus_check_instance_id", PULL_ONLY),
    ("circonus_check_search_tag", PULL_ONLY),
    ("circonus_check_tags", PULL_ONLY),
    ("circonus_submission_interval", PULL_ONLY),
    ("circonus_submission_url", PULL_ONLY),
    ("dogstatsd_addr", PULL_ONLY),
    ("dogstatsd_tags", PULL_ONLY),
    ("filter_default", ALL_SHOWN),
    ("lease_metrics_epsilon", NO_LEASE_METRICS),
    ("num_lease_metrics_buckets", NO_LEASE_METRICS),
    ("prefix_filter", ALL_SHOWN),
    ("rollback_metrics_include_mount_point", NO_MOUNT_METRICS),
    ("stackdriver_debug_logs", PULL_ONLY),
    ("stackdriver_location", PULL_ONLY),
    ("stackdriver_namespace", PULL_ONLY),
    ("stackdriver_project_id", PULL_ONLY),
    ("statsd_address", PULL_ONLY),
    ("statsite_address", PULL_ONLY),
];

/// Storage backends of Vault and OpenBao that are not offered.
pub(super) const OTHER_STORAGES: &[&str] = &[
    "aerospike",
    "alicloudoss",
    "azure",
    "cassandra",
    "cockroachdb",
    "consul",
    "couchdb",
    "dynamodb",
    "etcd",
    "foundationdb",
    "gcs",
    "inmem_ha",
    "manta",
    "mssql",
    "mysql",
    "oci",
    "postgresql",
    "s3",
    "spanner",
    "swift",
    "zookeeper",
];

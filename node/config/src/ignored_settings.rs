//! Vault and OpenBao settings that are accepted but have no effect, so that existing configuration
//! files still load.
//!
//! Each entry is a key and the reason that its warning gives.
//!
//! Source: the configuration pages and structures of Vault 1.21/2.0 and OpenBao 2.7.

const NO_SUCH_FEATURE: &str = "Strongroom does not have this feature";
const NO_PLUGINS: &str = "external plugins are not supported";
const NO_LICENSE: &str = "no license is required";
const AUDIT_BY_API: &str = "audit devices are enabled through the API";
const NO_SUCH_ENDPOINT: &str = "the endpoint that it controls does not exist";
const UNIX_ONLY: &str = "it applies only to listener \"unix\"";
const CACHES_ALWAYS_CONSISTENT: &str = "caches are bounded and always consistent";
const AUTO_TUNED: &str = "it is tuned automatically";
const NO_VENDOR_SINK: &str =
    "this vendor's API is not built in; let its agent scrape sys/metrics or receive StatsD";
const NO_LEASE_METRICS: &str = "no metric groups leases by expiry time";
const NO_MOUNT_METRICS: &str = "there are no rollback metrics";
const CORS_BY_API: &str = "as in Vault, CORS is configured in sys/config/cors";
const UNSUPPORTED: &str = "it is not supported";

/// At the top level.
pub(super) const TOP_LEVEL: &[(&str, &str)] = &[
    ("adaptive_overload_protection", AUTO_TUNED),
    ("administrative_namespace_path", NO_SUCH_FEATURE),
    ("allow_audit_log_prefixing", AUDIT_BY_API),
    ("allow_unauthenticated_workflows", NO_SUCH_FEATURE),
    ("audit", AUDIT_BY_API),
    (
        "cluster_cipher_suites",
        "the cluster port uses only TLS 1.3",
    ),
    (
        "default_max_request_duration",
        "set max_request_duration in the listener",
    ),
    ("detect_deadlocks", AUTO_TUNED),
    ("disable_cache", CACHES_ALWAYS_CONSISTENT),
    ("disable_clustering", "a single node is a cluster of one"),
    ("disable_indexing", NO_SUCH_FEATURE),
    (
        "disable_performance_standby",
        "every node serves reads, and reads are never stale",
    ),
    ("disable_printable_check", NO_SUCH_FEATURE),
    ("disable_sentinel_trace", NO_SUCH_FEATURE),
    ("disable_ssct_tokens", NO_SUCH_FEATURE),
    (
        "disable_standby_reads",
        "every node serves reads, and reads are never stale",
    ),
    ("enable_post_unseal_trace", AUTO_TUNED),
    ("enable_raw_endpoint", NO_SUCH_ENDPOINT),
    ("enable_response_header_hostname", UNSUPPORTED),
    ("enable_response_header_raft_node_id", UNSUPPORTED),
    ("enable_ui", "set ui"),
    (
        "enable_unauthenticated_access",
        "set disable_unauthed_generate_root_endpoints and disable_unauthed_rekey_endpoints in a \
         listener",
    ),
    ("experiments", NO_SUCH_FEATURE),
    ("feature_flags", NO_SUCH_FEATURE),
    ("hcp_link", NO_SUCH_FEATURE),
    ("imprecise_lease_role_tracking", AUTO_TUNED),
    ("initialize", "use the init API or `operator init`"),
    ("introspection_endpoint", NO_SUCH_ENDPOINT),
    ("license", NO_LICENSE),
    ("license_entitlement", NO_LICENSE),
    ("license_path", NO_LICENSE),
    ("log_requests_level", "audit devices record requests"),
    ("observations", NO_SUCH_FEATURE),
    ("plugin", NO_PLUGINS),
    ("plugin_auto_download", NO_PLUGINS),
    ("plugin_auto_register", NO_PLUGINS),
    ("plugin_directory", NO_PLUGINS),
    ("plugin_download_behavior", NO_PLUGINS),
    ("plugin_download_max_size", NO_PLUGINS),
    ("plugin_file_permissions", NO_PLUGINS),
    ("plugin_file_uid", NO_PLUGINS),
    ("plugin_tmpdir", NO_PLUGINS),
    ("post_unseal_trace_directory", AUTO_TUNED),
    ("raw_storage_endpoint", NO_SUCH_ENDPOINT),
    ("remove_irrevocable_lease_after", UNSUPPORTED),
    ("replication", UNSUPPORTED),
    ("reporting", NO_SUCH_FEATURE),
    ("request_limiter", AUTO_TUNED),
    ("sentinel", NO_SUCH_FEATURE),
    ("unsafe_allow_api_audit_creation", AUDIT_BY_API),
    ("unsafe_cross_namespace_identity", NO_SUCH_FEATURE),
    (
        "unsafe_relative_paths",
        "relative paths are always rejected",
    ),
    ("user_lockout", "tune the auth method: user_lockout_config"),
];

const AGENT_ONLY: &str = "it applies only to the listeners of Vault Agent and Vault Proxy";
const READS_CONSISTENT: &str = "reads are consistent on every node, without an index";
const AUTHORIZED_PROXIES_ONLY: &str =
    "a forwarded certificate is accepted only from x_forwarded_for_authorized_addrs";
const NO_ACME_CLIENT: &str =
    "the server is not an ACME client; let one write tls_cert_file, and set tls_auto_reload";

/// In a `listener`.
pub(super) const LISTENER: &[(&str, &str)] = &[
    ("agent_api", AGENT_ONLY),
    ("consistency_fallback_behavior", READS_CONSISTENT),
    ("consistency_max_index_wait", READS_CONSISTENT),
    ("consistency_missing_header_forward", READS_CONSISTENT),
    ("cors_allow_credentials", CORS_BY_API),
    ("cors_allowed_headers", CORS_BY_API),
    ("cors_allowed_origins", CORS_BY_API),
    ("cors_enabled", CORS_BY_API),
    (
        "disable_request_limiter",
        "there is no adaptive limiter, and the fixed limits always apply",
    ),
    (
        "disallow_unauthed_generate_root_endpoints",
        "set disable_unauthed_generate_root_endpoints",
    ),
    (
        "inflight_requests_logging",
        "sys/in-flight-req shows the paths of secrets, so it always needs a token",
    ),
    ("profiling", "there are no Go profiles"),
    ("proxy_api", AGENT_ONLY),
    (
        "purpose",
        "every listener serves the API, and cluster_address serves other nodes",
    ),
    ("require_request_header", AGENT_ONLY),
    ("role", AGENT_ONLY),
    ("socket_group", UNIX_ONLY),
    ("socket_mode", UNIX_ONLY),
    ("socket_user", UNIX_ONLY),
    ("tls_acme_alpn_challenge_port", NO_ACME_CLIENT),
    ("tls_acme_ca_directory", NO_ACME_CLIENT),
    ("tls_acme_ca_root", NO_ACME_CLIENT),
    ("tls_acme_cache_path", NO_ACME_CLIENT),
    ("tls_acme_challenge_host", NO_ACME_CLIENT),
    ("tls_acme_disable_alpn_challenge", NO_ACME_CLIENT),
    ("tls_acme_disable_http_challenge", NO_ACME_CLIENT),
    ("tls_acme_domains", NO_ACME_CLIENT),
    ("tls_acme_eab_key_id", NO_ACME_CLIENT),
    ("tls_acme_eab_mac_key", NO_ACME_CLIENT),
    ("tls_acme_email", NO_ACME_CLIENT),
    ("tls_acme_http_challenge_port", NO_ACME_CLIENT),
    ("tls_acme_key_type", NO_ACME_CLIENT),
    ("tls_acme_test_ca_directory", NO_ACME_CLIENT),
    (
        "x_forwarded_for_client_cert_decoders",
        "the header's encoding is detected automatically",
    ),
    (
        "x_forwarded_for_client_cert_keep_not_forwarded",
        AUTHORIZED_PROXIES_ONLY,
    ),
    (
        "x_forwarded_for_client_cert_keep_unauthorized",
        AUTHORIZED_PROXIES_ONLY,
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
    ("max_transaction_size", AUTO_TUNED),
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
pub(super) const PKCS11_SEAL: &[(&str, &str)] = &[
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
    ("recover", NO_SUCH_FEATURE),
];

/// In `telemetry`.
pub(super) const TELEMETRY: &[(&str, &str)] = &[
    ("add_lease_metrics_namespace_labels", NO_LEASE_METRICS),
    ("add_mount_point_rollback_metrics", NO_MOUNT_METRICS),
    ("circonus_api_app", NO_VENDOR_SINK),
    ("circonus_api_token", NO_VENDOR_SINK),
    ("circonus_api_url", NO_VENDOR_SINK),
    ("circonus_broker_id", NO_VENDOR_SINK),
    ("circonus_broker_select_tag", NO_VENDOR_SINK),
    ("circonus_check_display_name", NO_VENDOR_SINK),
    ("circonus_check_force_metric_activation", NO_VENDOR_SINK),
    ("circonus_check_id", NO_VENDOR_SINK),
    ("circonus_check_instance_id", NO_VENDOR_SINK),
    ("circonus_check_search_tag", NO_VENDOR_SINK),
    ("circonus_check_tags", NO_VENDOR_SINK),
    ("circonus_submission_interval", NO_VENDOR_SINK),
    ("circonus_submission_url", NO_VENDOR_SINK),
    ("lease_metrics_epsilon", NO_LEASE_METRICS),
    ("num_lease_metrics_buckets", NO_LEASE_METRICS),
    ("rollback_metrics_include_mount_point", NO_MOUNT_METRICS),
    ("stackdriver_debug_logs", NO_VENDOR_SINK),
    ("stackdriver_location", NO_VENDOR_SINK),
    ("stackdriver_namespace", NO_VENDOR_SINK),
    ("stackdriver_project_id", NO_VENDOR_SINK),
];

/// Storage backends of Vault and OpenBao that are not supported.
pub(super) const UNSUPPORTED_STORAGE_BACKENDS: &[&str] = &[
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

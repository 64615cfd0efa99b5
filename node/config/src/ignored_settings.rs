//! Vault and OpenBao settings that are accepted but have no effect, so that existing configuration
//! files still load.
//!
//! Each entry is a key and the reason that its warning gives.
//!
//! Source: the configuration pages and structures of Vault 1.21/2.0 and OpenBao 2.7.

const NO_DECLARED_PLUGINS: &str =
    "plugins are registered in sys/plugins/catalog, and all seals are built in";
const NO_PLUGIN_DOWNLOADS: &str = "plugins are never downloaded; install them in plugin_directory";
const NO_PLUGIN_FILE_CHECK: &str =
    "a plugin's SHA-256 is checked at every start, but not its owner or mode";
const FIXED_LIMITS: &str = "fixed limits on requests in flight always apply";
const NO_HCP: &str = "a node never connects to the HashiCorp Cloud Platform";
const GO_ONLY: &str = "it is a debugging aid for a server written in Go";
const ALWAYS_CLUSTERED: &str = "Raft needs the cluster port; a single node is a cluster of one";
const NO_SENTINEL: &str = "there are no Sentinel policies";
const NO_RAW: &str = "sys/raw does not exist";
const NO_EXPERIMENTS: &str = "there are no experimental features to switch on";
const NO_LICENSE: &str = "no license is required";
const UNIX_ONLY: &str = "it applies only to listener \"unix\"";
const NO_VENDOR_SINK: &str =
    "this vendor's API is not built in; let its agent scrape sys/metrics or receive StatsD";
const NO_LEASE_METRICS: &str = "no metric groups leases by expiry time";
const NO_MOUNT_METRICS: &str = "there are no rollback metrics";
const CORS_BY_API: &str = "as in Vault, CORS is configured in sys/config/cors";

/// At the top level.
pub(super) const TOP_LEVEL: &[(&str, &str)] = &[
    ("adaptive_overload_protection", FIXED_LIMITS),
    (
        "administrative_namespace_path",
        "the cluster's own sys/ endpoints are served only in the root namespace",
    ),
    (
        "allow_unauthenticated_workflows",
        "OpenBao's sys/workflows does not exist",
    ),
    ("cloud", NO_HCP),
    ("detect_deadlocks", GO_ONLY),
    ("disable_clustering", ALWAYS_CLUSTERED),
    (
        "disable_indexing",
        "DR replication follows the Raft log, and keeps no Merkle index",
    ),
    (
        "disable_printable_check",
        "paths with control characters are always rejected",
    ),
    ("disable_sentinel_trace", NO_SENTINEL),
    (
        "disable_ssct_tokens",
        "a new token carries no index, and is valid on every node at once",
    ),
    ("enable_post_unseal_trace", GO_ONLY),
    ("enable_raw_endpoint", NO_RAW),
    ("enable_ui", "the setting is called ui"),
    ("experiments", NO_EXPERIMENTS),
    ("feature_flags", NO_EXPERIMENTS),
    ("hcp_link", NO_HCP),
    (
        "imprecise_lease_role_tracking",
        "leases are not counted by role",
    ),
    (
        "introspection_endpoint",
        "sys/internal/inspect does not exist",
    ),
    ("license", NO_LICENSE),
    ("license_entitlement", NO_LICENSE),
    ("license_path", NO_LICENSE),
    (
        "observations",
        "there is no observation ledger; audit devices record requests",
    ),
    ("plugin", NO_DECLARED_PLUGINS),
    ("plugin_auto_download", NO_PLUGIN_DOWNLOADS),
    ("plugin_auto_register", NO_DECLARED_PLUGINS),
    ("plugin_download_behavior", NO_PLUGIN_DOWNLOADS),
    ("plugin_download_max_size", NO_PLUGIN_DOWNLOADS),
    ("plugin_file_permissions", NO_PLUGIN_FILE_CHECK),
    ("plugin_file_uid", NO_PLUGIN_FILE_CHECK),
    ("post_unseal_trace_directory", GO_ONLY),
    ("raw_storage_endpoint", NO_RAW),
    (
        "replication",
        "it tunes Vault's log shipper; DR replication is configured through sys/replication",
    ),
    ("reporting", "no license or usage reports are sent"),
    (
        "reporting_scan_directory",
        "sys/reporting/scan does not exist",
    ),
    ("request_limiter", FIXED_LIMITS),
    ("sentinel", NO_SENTINEL),
    (
        "unsafe_cross_namespace_identity",
        "a group's members are always in its own namespace",
    ),
    (
        "unsafe_relative_paths",
        "relative paths are always rejected",
    ),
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
    (
        "autopilot",
        "as in Vault, use `operator raft autopilot set-config`",
    ),
    ("disable_clustering", ALWAYS_CLUSTERED),
    ("ha_enabled", "Raft storage is always highly available"),
    (
        "max_mount_and_namespace_table_entry_size",
        "the mount table is one entry per mount",
    ),
    (
        "max_transaction_size",
        "a transaction is one Raft entry, which max_entry_size limits",
    ),
    (
        "raft_log_verification_interval",
        "every read of the log is checked",
    ),
    (
        "raft_log_verifier_enabled",
        "every read of the log is checked",
    ),
    ("raft_wal", "the Raft log is always stored in segment files"),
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
    (
        "hmac_default_key_label",
        "every wrapped value identifies its key",
    ),
    (
        "max_sessions",
        "the number of sessions follows from max_parallel",
    ),
    ("recover", "a lost seal is replaced with break_glass"),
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

/// In `seal "transit"`.
pub(super) const TRANSIT_SEAL: &[(&str, &str)] =
    &[("key_id_prefix", "seals are told apart by their name")];

/// In `seal "gcpckms"`.
pub(super) const GOOGLE_SEAL: &[(&str, &str)] =
    &[("user_agent", "the user agent is always `strongroom`")];

/// In `entropy "seal"`.
pub(super) const ENTROPY: &[(&str, &str)] = &[("seal_name", "entropy is drawn from every HSM")];

/// In `service_registration "consul"`.
pub(super) const CONSUL_REGISTRATION: &[(&str, &str)] = &[
    ("path", "it applies only to storage"),
    (
        "reconcile_timeout",
        "a lost registration is renewed at once",
    ),
];

/// All lists, for the reference page.
#[cfg(test)]
pub(super) const BY_STANZA: &[(&str, &[(&str, &str)])] = &[
    ("Top level", TOP_LEVEL),
    ("`listener`", LISTENER),
    ("`telemetry`", TELEMETRY),
    ("`service_registration`", CONSUL_REGISTRATION),
    ("`storage`", STORAGE),
    ("`seal \"pkcs11\"`", PKCS11_SEAL),
    ("`seal \"transit\"`", TRANSIT_SEAL),
    ("`seal \"gcpckms\"`", GOOGLE_SEAL),
    ("`entropy`", ENTROPY),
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

//! The source's own records that Strongroom has no use for.

/// The paths, relative to a namespace's folder, as [`covers`] takes them.
pub(crate) const PATHS: &[&str] = &[
    // The source's seal and barrier.
    "core/canary-keyring",
    "core/hsm/",
    "core/keyring",
    "core/master",
    "core/recovery-config",
    "core/recovery-key",
    "core/recovery-keys-backup",
    "core/recovery-seal-config",
    "core/root-key",
    "core/seal-config",
    "core/seal-gen-info",
    "core/shamir-kek",
    "core/unseal-keys-backup",
    "core/upgrade/",
    // The source's cluster state.
    "core/cluster/",
    "core/initialize-lock",
    "core/leader/",
    "core/lock",
    "core/poison-pill",
    "core/raft/",
    "core/versions/",
    "raftchunking/",
    // The keys that sign service tokens and JWT wrapping tokens. Such a token also has a stored
    // record, which is enough to validate it.
    "core/index-header-hmac-key",
    "core/wrapping/",
    // The source's optional features that are turned on.
    "sys/activation-flags",
    // Vault Enterprise's license, and the log and indexes of its replication.
    "core/autoloaded-license",
    "core/license",
    "index-dr/",
    "index/",
    "wal/",
    // Usage statistics.
    "pki-certificate-counts/",
    "sys/billing/",
    "sys/counters/",
    "sys/pki-certificate-counts/",
];

/// Whether `pattern` is `path`, or ends with a slash and is a folder that contains `path`.
pub(crate) fn covers(pattern: &str, path: &str) -> bool {
    path == pattern || (pattern.ends_with('/') && path.starts_with(pattern))
}

/// `path` without the folder of its namespace.
pub(crate) fn local_path(path: &str) -> &str {
    let inside = path
        .strip_prefix("namespaces/")
        .and_then(|rest| rest.split_once('/'));
    inside.map_or(path, |(_, local_path)| local_path)
}

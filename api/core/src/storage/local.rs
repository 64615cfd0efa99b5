//! The stored values that belong to this cluster alone, and that DR replication therefore neither
//! sends nor replaces.

/// Each is a path or a folder. The records with plaintext names, such as the wrapped root key and
/// the seal configuration, are local as well.
pub const LOCAL_PATHS: [&str; 11] = [
    "core/backup",
    "core/raft",
    "core/replication",
    "core/snapshot-auto",
    "sys/cluster-ca",
    "sys/partly-wrapped",
    "sys/rewrap",
    "sys/rewrap-unreadable",
    "sys/seal-key-history",
    "sys/seal-keys",
    "sys/version",
];

/// Whether `path` is one of [`LOCAL_PATHS`], or lies below one.
pub(crate) fn is_cluster_local(path: &str) -> bool {
    let mut rests = LOCAL_PATHS
        .iter()
        .filter_map(|local_path| path.strip_prefix(local_path));
    rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_segments_match() {
        for (path, local) in [
            ("sys/rewrap", true),
            ("core/raft/autopilot", true),
            ("sys/version/0.2.0", true),
            ("sys/versions", false),
            ("core/mounts/1", false),
            ("logical/1/core/raft", false),
        ] {
            assert_eq!(is_cluster_local(path), local, "{path}");
        }
    }
}

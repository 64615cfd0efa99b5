//! The warnings shown before a key of the cluster is rotated, on the keys page and in generated
//! forms.

pub(super) const ROTATE_SEAL_PATH: &str = "sys/rotate/seal";

/// What an operator must know before a write to `path`; `None` if that rotates none of the
/// cluster's keys.
pub(super) fn rotation_warning(path: &str) -> Option<&'static str> {
    match path {
        ROTATE_SEAL_PATH => Some(
            "If the seal is an HSM, back up the new key with the HSM’s tools and make it available \
             to every node. Existing key backups do not contain it. After the rotation, the \
             cluster’s data and new snapshots depend on it. Keep the old key until the “HSM and \
             keys” page shows that it may be destroyed.",
        ),
        "sys/rotate" | "sys/rotate/keyring" | "sys/rotate/root" | "sys/rotate/cluster-ca" => {
            Some("This affects the whole cluster and cannot be undone.")
        }
        _ => None,
    }
}

//! Errors of saving and restoring a snapshot.

/// Why a snapshot was not taken or not restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The uploaded snapshot cannot be restored. The message is for the caller. Nothing has
    /// changed.
    #[error("{0}")]
    BadSnapshot(String),
    /// The snapshot's checksums were not encrypted by this cluster's seal key. Nothing has changed.
    #[error(
        "could not verify hash file: the snapshot may be protected by another seal key; \
         snapshot-force skips this check"
    )]
    OtherSeal,
    /// Another node is the leader. Nothing has changed.
    #[error("this node is not the leader")]
    NotLeader,
    /// The operation is temporarily impossible, for the reason in the message. Nothing has changed.
    #[error("{0}")]
    Unavailable(String),
    /// There is not enough free disk space; the message says where. Nothing has changed.
    #[error("{0}")]
    NoRoom(String),
    /// The outcome is unknown: the restore may have been executed.
    #[error("the outcome of the restore is unknown")]
    Unknown,
}

//! Errors of saving and restoring a snapshot.

/// Why a snapshot was not taken or not restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// What was sent cannot be restored; the text is for the caller. Nothing has changed.
    #[error("{0}")]
    BadSnapshot(String),
    /// The snapshot's checksums were not sealed by this cluster's HSM key. Nothing has changed.
    #[error(
        "could not verify hash file: the snapshot may be protected by another seal key; snapshot-force skips this check"
    )]
    OtherSeal,
    /// Another node leads. Nothing has changed.
    #[error("this node is not the leader")]
    NotLeader,
    /// It cannot be done now; the text says why. Nothing has changed.
    #[error("{0}")]
    Unavailable(String),
    /// The disk would be too full; the text says where. Nothing has changed.
    #[error("{0}")]
    NoRoom(String),
    /// The restore may have been carried out.
    #[error("the outcome of the restore is unknown")]
    Unknown,
}

//! The faults that a run can choose from.

/// The maximum clock skew in minutes.
pub(super) const MAX_SKEW: i8 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Fault {
    /// SIGKILL of a minority, a majority or all
    Kill,
    /// SIGSTOP
    Pause,
    /// SIGTERM
    Stop,
    /// A node comes back with an empty disk
    Wipe,
    /// Halves, a bridge, a ring, one way only (needs root)
    Partition,
    /// HSMs fail, hang, are slow or vanish, also while a node starts
    Hsm,
    /// Wall clocks jump, or flicker, by up to an hour
    Clock,
    /// A new barrier key, root key or cluster CA; rewrap
    Rotate,
    /// A new key in the HSM, by a rolling restart; rewrap
    SealKey,
    /// Every node is replaced by a new machine, one after the other
    Replace,
    /// A disk is nearly or wholly full (needs root)
    DiskFull,
    /// A node's syncs hang, are slow or fail
    Sync,
    /// A bit flips in a node's files
    BitFlip,
    /// A minority, a majority or all lose what they have not synced (needs root)
    Power,
}

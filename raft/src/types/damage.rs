//! Damage to a node's own copy of the data, and how it is distinguished from other I/O errors.

use std::{fmt, io};

use crate::{
    process::fail::is_safeguard_disabled,
    types::{disk_fault::DiskFault, error::OpenError},
};

/// Which part of a node's data is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DamageKind {
    /// A file of the state is unreadable or fails a checksum.
    State,
    /// The state has valid checksums and differs from that of a majority of voters.
    Diverged,
    /// The Raft snapshot that the node keeps to send to lagging members.
    Snapshot,
    /// A segment of the log.
    Log,
}

impl DamageKind {
    /// The name for API responses and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Diverged => "diverged",
            Self::Snapshot => "snapshot",
            Self::Log => "log",
        }
    }
}

/// Damage that a node has found in its own data and not yet repaired.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// What is damaged.
    pub kind: DamageKind,
    /// How it was found. May name files, never a secret.
    pub reason: String,
}

impl Damage {
    pub(crate) fn new(kind: DamageKind, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let description = match self.kind {
            DamageKind::State => "the state is damaged",
            DamageKind::Diverged => "the state has diverged",
            DamageKind::Snapshot => "the Raft snapshot is damaged",
            DamageKind::Log => "the Raft log is damaged",
        };
        write!(f, "{description}: {}", self.reason)
    }
}

/// Whether damage is detected and acted on. Only a build with debug assertions can disable that,
/// for tests.
pub(crate) fn is_damage_detection_enabled() -> bool {
    !is_safeguard_disabled("corruption")
}

/// The cause, if `error` means that stored data are lost. A full disk or a missing permission is
/// not damage.
pub(crate) fn damage_reason(error: &io::Error) -> Option<String> {
    if let Some(open) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
        return open_damage_reason(open);
    }
    (DiskFault::from(error).is_damage() && is_damage_detection_enabled()).then(|| error.to_string())
}

/// As [`damage_reason`], for a database that did not open.
pub(crate) fn open_damage_reason(error: &OpenError) -> Option<String> {
    let reason = match error {
        OpenError::Damaged { path, why } => Some(format!("{}: {why}", path.display())),
        OpenError::Database { source, .. } => DiskFault::from(source)
            .is_damage()
            .then(|| source.to_string()),
        OpenError::Read { source, .. } => damage_reason(source),
        OpenError::Locked { .. }
        | OpenError::Foreign { .. }
        | OpenError::UnknownFormat { .. }
        | OpenError::Format0 { .. }
        | OpenError::Newer { .. } => None,
    };
    if reason.is_some() && is_damage_detection_enabled() {
        reason
    } else {
        None
    }
}

//! The scheduler's records, in the storage of the credential's mount. They hold no secrets.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, StoredRecord};

use super::schedule::RotationSchedule;

/// What a rotated credential belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    /// A static role.
    StaticRole,
    /// A service account that can be checked out.
    LibraryAccount,
    /// The mount itself, which manages the other system with it.
    Root,
}

impl CredentialKind {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::StaticRole => "static-role",
            Self::LibraryAccount => "library",
            Self::Root => "root",
        }
    }

    /// The credential's *key*: the one path segment that names its records. That of a database's
    /// static role is the role's name, as in the index entries of every feature level.
    pub(super) fn encode(self, name: &str) -> String {
        let escaped = name
            .replace('%', "%25")
            .replace('/', "%2F")
            .replace(':', "%3A");
        match self {
            Self::StaticRole => escaped,
            Self::LibraryAccount | Self::Root => format!("{}:{escaped}", self.label()),
        }
    }

    /// The kind and name of a key.
    pub(super) fn decode(key: &str) -> (Self, String) {
        let (kind, escaped) = match key.split_once(':') {
            Some(("library", escaped)) => (Self::LibraryAccount, escaped),
            Some(("root", escaped)) => (Self::Root, escaped),
            Some(_) | None => (Self::StaticRole, key),
        };
        (
            kind,
            escaped
                .replace("%3A", ":")
                .replace("%2F", "/")
                .replace("%25", "%"),
        )
    }
}

/// Whether the feature level allows these records.
pub(super) fn can_store_records(cx: Cx<'_>) -> bool {
    cx.store.feature_level() >= Feature::CredentialEngines.level()
}

/// When a credential was rotated, and will be.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RotationTiming {
    /// The operator's settings.
    pub schedule: RotationSchedule,
    /// The time of the last rotation in milliseconds since the Unix epoch, or 0.
    pub rotated_ms: u64,
    /// When the next rotation or retry is due, in seconds since the Unix epoch.
    pub due: Option<u64>,
}

impl StoredRecord for RotationTiming {
    const FOLDER: &str = "rotation-timing";
}

impl RotationTiming {
    /// Seconds from `now` until the next rotation. 0 while a periodic one is overdue.
    #[must_use]
    pub fn ttl(&self, now: u64) -> u64 {
        let next = self.period_end().or(self.due);
        next.unwrap_or_default().saturating_sub(now)
    }

    fn period_end(&self) -> Option<u64> {
        let period = self.schedule.period.0;
        (period > 0 && self.rotated_ms > 0).then(|| (self.rotated_ms / 1000).saturating_add(period))
    }

    /// The due time that follows from the schedule alone.
    pub fn scheduled_due(&self, now: u64) -> Result<Option<u64>, Failure> {
        match self.period_end() {
            Some(end) if self.schedule.is_active() => Ok(Some(end.max(now))),
            Some(_) | None => self.schedule.next_after(now),
        }
    }

    /// Makes the rotation due at `time`, unless it is due earlier.
    pub(super) fn advance_to(&mut self, time: u64) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    /// Whether the record need not be stored.
    pub(super) fn is_empty(&self) -> bool {
        self.due.is_none() && self.schedule == RotationSchedule::default()
    }
}

/// A rotation that has been attempted and has not succeeded yet.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UnfinishedRotation {
    /// Whether the other system may have been changed.
    pub(super) is_uncertain: bool,
    pub(super) failures: u32,
    /// The time of the first failure, in milliseconds since the Unix epoch.
    pub(super) since_ms: u64,
    /// The cause of the last failure.
    pub(super) error: String,
}

impl StoredRecord for UnfinishedRotation {
    const FOLDER: &str = "rotation-attempt";
}

impl UnfinishedRotation {
    const MAX_ERROR_CHARS: usize = 500;

    pub(super) fn add_failure(&mut self, error: &str, now_ms: u64) {
        if self.failures == 0 {
            self.since_ms = now_ms;
        }
        self.failures = self.failures.saturating_add(1);
        let error = error.replace("1 error occurred:\n\t* ", "");
        self.error = error.trim().chars().take(Self::MAX_ERROR_CHARS).collect();
    }
}

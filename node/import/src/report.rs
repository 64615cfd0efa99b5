//! The report of a conversion: record counts, and differences from the source.

use std::collections::BTreeMap;

use serde::Serialize;

/// The outcome of a conversion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ConversionReport {
    /// The counts for all records of the snapshot.
    pub total: ImportRecordCounts,
    /// The counts by the full path of the mount. The server's own records count under `sys/`.
    pub mounts: BTreeMap<String, ImportRecordCounts>,
    /// The differences from the source that the operator must know about or act on.
    pub findings: Vec<ImportFinding>,
}

/// Counts of records. Each record is in exactly one count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ImportRecordCounts {
    /// Records whose content is imported.
    pub converted: u64,
    /// Indexes, caches, expired entries, and the source's own cluster state.
    pub unneeded: u64,
    /// Records that are left out or disabled. A finding covers each, or the mount, namespace or
    /// token that it belongs to.
    pub reported: u64,
}

/// How the imported cluster differs from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingEffect {
    /// The object's use is refused, because Strongroom cannot enforce a restriction on it.
    Disabled,
    /// The object is missing.
    NotImported,
    /// The object is imported, but behaves differently or needs an action by the operator.
    Changed,
}

/// One difference from the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ImportFinding {
    /// The kind of difference.
    pub effect: FindingEffect,
    /// The full path of the mount.
    pub mount: String,
    /// The cause, and what to do about it.
    pub reason: String,
    /// The record's path in the mount's storage, or the name of the object.
    pub subject: String,
}

impl ConversionReport {
    /// Whether no finding reports a missing or disabled object.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.findings
            .iter()
            .all(|finding| finding.effect == FindingEffect::Changed)
    }
}

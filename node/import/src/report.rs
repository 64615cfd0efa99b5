//! What became of the snapshot's records.

use std::collections::BTreeMap;

use serde::Serialize;

/// The outcome of a conversion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ConversionReport {
    /// All records of the snapshot.
    pub total: ImportRecordCounts,
    /// The records by the full path of their mount. The server's own records count under `sys/`.
    pub mounts: BTreeMap<String, ImportRecordCounts>,
    /// What the operator has to know or do.
    pub findings: Vec<ImportFinding>,
}

/// Numbers of records. Each record is in exactly one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ImportRecordCounts {
    /// Their content is in the import.
    pub converted: u64,
    /// Indexes, caches, expired entries, and the source's own cluster state.
    pub unneeded: u64,
    /// Left out, and named in a finding.
    pub reported: u64,
}

/// How the imported cluster differs from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingEffect {
    /// Something is refused, because a restriction on it cannot be carried over.
    Disabled,
    /// Something is missing.
    NotImported,
    /// Something was imported, and works differently or needs a step by the operator.
    Changed,
}

/// One difference from the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ImportFinding {
    /// How it differs.
    pub effect: FindingEffect,
    /// The full path of the mount.
    pub mount: String,
    /// Why, and what to do about it.
    pub reason: String,
    /// The record's path in the mount's storage, or the name of the object.
    pub subject: String,
}

impl ConversionReport {
    /// Whether nothing is missing or disabled.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.findings
            .iter()
            .all(|finding| finding.effect == FindingEffect::Changed)
    }
}

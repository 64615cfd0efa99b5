//! Checks collected audit logs against the heads that the cluster has stored:
//! `strongroom audit verify -cluster`.
//!
//! In: the files of any nodes and devices in any order, and the heads. Out: what is missing or
//! altered, and what cannot be verified.
//!
//! Invariants
//! - A record is *confirmed* only if a chain of intact lines leads from it to a stored head.
//! - Every line that is not confirmed, and that may belong to the period, is part of a finding.
//! - Memory grows with the number of heads, files and defects, but not with that of the records.

mod compare;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod scan;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use self::scan::{LogScan, LogScanError};

/// What to check. The default is everything.
#[derive(Clone, Debug, Default)]
pub struct CompletenessScope {
    /// The start of the period, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// The end of the period, or `None` for now.
    pub until_ms: Option<u64>,
    /// Node IDs. Empty selects all.
    pub nodes: Vec<String>,
    /// Paths of devices, each with a trailing slash. Empty selects all.
    pub devices: Vec<String>,
}

impl CompletenessScope {
    /// Whether the log of `device` on `node` is checked.
    #[must_use]
    pub fn selects(&self, node: &str, device: &str) -> bool {
        let has = |names: &[String], name| names.is_empty() || names.iter().any(|it| it == name);
        has(&self.nodes, node) && has(&self.devices, device)
    }
}

/// What a finding says about its records, from the most to the least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFindingKind {
    /// They are not what the node wrote.
    Altered,
    /// The node wrote them, and no file has them.
    Missing,
    /// The heads neither confirm nor contradict them.
    Unverified,
    /// Like `Unverified`, for what intact logs have too, such as the seconds after the last head.
    Unconfirmed,
}

impl LogFindingKind {
    /// The name in the text of a report.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Altered => "Altered",
            Self::Missing => "Missing",
            Self::Unverified => "Unverified",
            Self::Unconfirmed => "Unconfirmed",
        }
    }
}

/// A part of the logs that is not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LogFinding {
    /// How severe it is.
    pub kind: LogFindingKind,
    /// The node that wrote the records, if that is known.
    pub node: Option<String>,
    /// Its device.
    pub device: Option<String>,
    /// The numbers of the first and the last record.
    pub records: Option<(u64, u64)>,
    /// Two times between which they were written.
    pub times: Option<(String, String)>,
    /// Where they are, or where the gap is, as `FILE:LINE`.
    pub location: Option<String>,
    /// What is wrong, as a sentence.
    pub message: String,
}

/// How much of one device's log on one node is confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LogSummary {
    /// The node ID.
    pub node: String,
    /// The device's path.
    pub device: String,
    /// The number of confirmed records. It includes those between the period and the nearest heads.
    pub confirmed: u64,
    /// The time of the first head that was compared.
    pub from: String,
    /// The time of the last.
    pub until: String,
}

/// The result of [`LogScan::compare`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CompletenessReport {
    /// The logs that have records in the period.
    pub logs: Vec<LogSummary>,
    /// The most severe first.
    pub findings: Vec<LogFinding>,
    /// The number of further findings, none of which is more severe than the last of `findings`.
    pub omitted_findings: usize,
}

impl CompletenessReport {
    /// The most severe kind of finding.
    #[must_use]
    pub fn worst(&self) -> Option<LogFindingKind> {
        self.findings.first().map(|finding| finding.kind)
    }
}

//! The records of an opened snapshot, and the conversion status of each.
//!
//! Only paths are held in memory. A value is read and decrypted on demand.

pub(crate) mod compression;
mod folder;
pub(crate) mod json_record;
pub(crate) mod time;
pub(crate) mod unneeded;

use std::{cell::Cell, collections::HashMap};

use serde::Serialize;
use strongroom_kit::ZeroizingVec;

pub(crate) use self::folder::SourceFolder;
use crate::{FindingEffect, ImportError, ImportFinding};

/// A finding about the source's storage, rather than one of its mounts.
pub(crate) fn storage_finding(effect: FindingEffect, subject: &str, reason: &str) -> ImportFinding {
    ImportFinding {
        effect,
        mount: "sys/".to_owned(),
        reason: reason.to_owned(),
        subject: subject.to_owned(),
    }
}

/// Major, minor and patch of a version such as `1.19.3+ent`.
pub(crate) fn parse_version(number: &str) -> Option<[u32; 3]> {
    let mut parts = number.split(['.', '-', '+']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}

/// The product that wrote the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum SourceProduct {
    /// HashiCorp Vault.
    Vault,
    /// OpenBao.
    OpenBao,
}

/// The position of a value in the spool, the temporary file from which a [`SourceValueReader`]
/// reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpoolLocation {
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

/// Reads the values of a snapshot.
pub(crate) trait SourceValueReader: Send {
    /// The plaintext of the record at `path`.
    fn read(&self, path: &str, location: SpoolLocation) -> Result<ZeroizingVec, ImportError>;
}

/// The conversion status of a record. It only advances toward the last variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConversionStatus {
    /// No converter has handled the record yet.
    Pending,
    /// Strongroom has no use for the record.
    Unneeded,
    /// The record's content is imported.
    Converted,
    /// The record is left out or disabled, and a finding explains why.
    Reported,
}

pub(crate) struct SourceRecord {
    pub(crate) path: Box<str>,
    location: SpoolLocation,
    status: Cell<ConversionStatus>,
}

impl SourceRecord {
    pub(crate) fn new(path: impl Into<Box<str>>, location: SpoolLocation) -> Self {
        Self {
            path: path.into(),
            location,
            status: Cell::new(ConversionStatus::Pending),
        }
    }

    pub(crate) fn status(&self) -> ConversionStatus {
        self.status.get()
    }
}

/// Where the records were read from.
pub(crate) enum SourceOrigin {
    Archive,
    /// Files, some of which may be missing.
    Directory,
    Server,
    EnterpriseServer {
        /// The ID of each entity's and group's namespace, by its own ID.
        namespace_by_identity_id: HashMap<String, String>,
    },
}

/// An opened snapshot, or the copy of a directory's or a running server's records.
pub struct SourceSnapshot {
    /// The product that wrote it.
    pub product: SourceProduct,
    /// The newest version that has run on its data, such as `2.0.1`.
    pub version: String,
    pub(crate) saved_ms: Option<u64>,
    pub(crate) origin: SourceOrigin,
    /// Whether the running server's data changed while it was read, or the operator left some out.
    pub(crate) may_differ: bool,
    /// The findings from opening it.
    pub(crate) findings: Vec<ImportFinding>,
    /// The number of records that are not in `records`, such as those of namespaces with their own
    /// seal. `findings` explains them.
    pub(crate) unreadable_count: u64,
    /// Sorted by path.
    records: Vec<SourceRecord>,
    value_reader: Box<dyn SourceValueReader>,
    /// The number of records that are no longer [`ConversionStatus::Pending`].
    processed_count: Cell<usize>,
}

impl SourceSnapshot {
    /// The paths of `records` must be unique.
    pub(crate) fn new(
        product: SourceProduct,
        version: String,
        mut records: Vec<SourceRecord>,
        values: Box<dyn SourceValueReader>,
    ) -> Self {
        records.sort_unstable_by(|left, right| left.path.cmp(&right.path));
        Self {
            product,
            version,
            saved_ms: None,
            origin: SourceOrigin::Archive,
            may_differ: false,
            findings: Vec::new(),
            unreadable_count: 0,
            records,
            value_reader: values,
            processed_count: Cell::new(0),
        }
    }

    /// When the snapshot was saved, by the source's clock and rounded up, in milliseconds since the
    /// Unix epoch. The time is not authenticated, and a directory has none.
    #[must_use]
    pub fn saved_ms(&self) -> Option<u64> {
        self.saved_ms
    }

    /// Whether an import of it must be compared with its source before it is activated.
    #[must_use]
    pub fn needs_verification(&self) -> bool {
        self.may_differ || self.is_enterprise()
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.origin, SourceOrigin::Directory)
    }

    pub(crate) fn is_enterprise(&self) -> bool {
        matches!(self.origin, SourceOrigin::EnterpriseServer { .. })
    }

    /// Whether the source is a Vault older than `version`.
    pub(crate) fn is_vault_before(&self, version: [u32; 3]) -> bool {
        self.product == SourceProduct::Vault
            && parse_version(&self.version).is_some_and(|own| own < version)
    }

    /// The number of records.
    #[must_use]
    pub fn record_count(&self) -> usize {
        self.records.len()
    }

    /// The number of records that are no longer pending.
    pub(crate) fn processed_count(&self) -> usize {
        self.processed_count.get()
    }

    /// The records whose path starts with `prefix`, which is empty or ends with a slash.
    pub(crate) fn folder(&self, prefix: &str) -> SourceFolder<'_> {
        SourceFolder::new(self, prefix.to_owned())
    }

    /// The records whose path starts with `prefix`, in order.
    pub(crate) fn records(&self, prefix: &str) -> &[SourceRecord] {
        let first = self
            .records
            .partition_point(|record| *record.path < *prefix);
        let rest = self.records.get(first..).unwrap_or_default();
        let count = rest.partition_point(|record| record.path.starts_with(prefix));
        rest.get(..count).unwrap_or_default()
    }

    fn find(&self, path: &str) -> Option<&SourceRecord> {
        let index = self
            .records
            .binary_search_by(|record| (*record.path).cmp(path));
        self.records.get(index.ok()?)
    }

    fn read(&self, record: &SourceRecord) -> Result<ZeroizingVec, ImportError> {
        self.value_reader.read(&record.path, record.location)
    }

    /// Advances `record` to `status`, unless it already has a later status.
    pub(crate) fn mark(&self, record: &SourceRecord, status: ConversionStatus) {
        let previous = record.status.replace(record.status().max(status));
        if previous == ConversionStatus::Pending && status != ConversionStatus::Pending {
            self.processed_count.set(self.processed_count.get() + 1);
        }
    }
}

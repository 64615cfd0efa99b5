//! The records of an opened snapshot, and what has become of each.
//!
//! Only paths are kept in memory. A value is read and decrypted when it is asked for.

pub(crate) mod compression;
mod folder;
pub(crate) mod object;
pub(crate) mod time;

use std::cell::Cell;

use serde::Serialize;
use strongroom_kit::Text;

pub(crate) use self::folder::Folder;
use crate::{Error, Finding};

/// Which server wrote the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Product {
    /// HashiCorp Vault.
    Vault,
    /// OpenBao.
    OpenBao,
}

/// Where [`Values`] keeps a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

/// The values of a snapshot.
pub(crate) trait Values: Send {
    /// The plaintext of the record at `path`.
    fn read(&self, path: &str, place: Place) -> Result<Text, Error>;
}

/// What has become of a record. It only moves towards the end of this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    Open,
    Unneeded,
    Converted,
    Reported,
}

pub(crate) struct Record {
    pub(crate) path: Box<str>,
    place: Place,
    fate: Cell<Fate>,
}

impl Record {
    pub(crate) fn new(path: impl Into<Box<str>>, place: Place) -> Self {
        Self {
            path: path.into(),
            place,
            fate: Cell::new(Fate::Open),
        }
    }

    pub(crate) fn fate(&self) -> Fate {
        self.fate.get()
    }
}

/// An opened snapshot.
pub struct Source {
    /// Which server wrote it.
    pub product: Product,
    /// The newest version that has run on its data, such as `2.0.1`.
    pub version: String,
    /// What opening it has found.
    pub(crate) findings: Vec<Finding>,
    /// The number of further records, which its keys do not open. `findings` explains them.
    pub(crate) unreadable: u64,
    /// Sorted by path.
    records: Vec<Record>,
    values: Box<dyn Values>,
    /// Records that are no longer [`Fate::Open`].
    done: Cell<usize>,
}

impl Source {
    /// `records` have different paths.
    pub(crate) fn new(
        product: Product,
        version: String,
        mut records: Vec<Record>,
        values: Box<dyn Values>,
    ) -> Self {
        records.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Self {
            product,
            version,
            findings: Vec::new(),
            unreadable: 0,
            records,
            values,
            done: Cell::new(0),
        }
    }

    /// The number of records.
    #[must_use]
    pub fn record_count(&self) -> usize {
        self.records.len()
    }

    /// The number of records that have been dealt with.
    pub(crate) fn done(&self) -> usize {
        self.done.get()
    }

    /// The records whose path starts with `prefix`, which is empty or ends with a slash.
    pub(crate) fn folder(&self, prefix: &str) -> Folder<'_> {
        Folder::new(self, prefix.to_owned())
    }

    /// The records whose path starts with `prefix`, in order.
    pub(crate) fn records(&self, prefix: &str) -> &[Record] {
        let first = self.records.partition_point(|it| *it.path < *prefix);
        let rest = self.records.get(first..).unwrap_or_default();
        let count = rest.partition_point(|it| it.path.starts_with(prefix));
        rest.get(..count).unwrap_or_default()
    }

    fn find(&self, path: &str) -> Option<&Record> {
        let at = self.records.binary_search_by(|it| (*it.path).cmp(path));
        self.records.get(at.ok()?)
    }

    fn read(&self, record: &Record) -> Result<Text, Error> {
        self.values.read(&record.path, record.place)
    }

    pub(crate) fn mark(&self, record: &Record, fate: Fate) {
        let before = record.fate.replace(record.fate().max(fate));
        if before == Fate::Open && fate != Fate::Open {
            self.done.set(self.done.get() + 1);
        }
    }
}

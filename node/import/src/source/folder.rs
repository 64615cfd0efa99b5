//! A view of the records below one prefix, addressed by relative paths.

use strongroom_kit::ZeroizingVec;

use super::{ConversionStatus, SourceProduct, SourceRecord, SourceSnapshot};
use crate::ImportError;

/// A part of a [`SourceSnapshot`]. Reading a record does not mark it with a conversion status:
/// [`MountJob`](crate::job::MountJob) does.
#[derive(Clone)]
pub(crate) struct SourceFolder<'s> {
    source: &'s SourceSnapshot,
    prefix: String,
}

impl<'s> SourceFolder<'s> {
    pub(super) fn new(source: &'s SourceSnapshot, prefix: String) -> Self {
        Self { source, prefix }
    }

    pub(crate) fn product(&self) -> SourceProduct {
        self.source.product
    }

    /// The folder's path in the snapshot.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the folder below `prefix`, which ends with a slash.
    pub(crate) fn subfolder(&self, prefix: &str) -> Self {
        Self::new(self.source, self.full_path(prefix))
    }

    fn full_path(&self, path: &str) -> String {
        [&self.prefix, path].concat()
    }

    fn find(&self, path: &str) -> Option<&'s SourceRecord> {
        self.source.find(&self.full_path(path))
    }

    pub(crate) fn contains(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    /// The plaintext at `path`.
    pub(crate) fn get(&self, path: &str) -> Result<Option<ZeroizingVec>, ImportError> {
        let record = self.find(path);
        record.map(|record| self.source.read(record)).transpose()
    }

    /// Returns the rest of each path that starts with `prefix`, at any depth and in sorted order.
    pub(crate) fn relative_paths(&self, prefix: &str) -> impl Iterator<Item = &'s str> + use<'s> {
        let prefix = self.full_path(prefix);
        let records = self.source.records(&prefix).iter();
        records.filter_map(move |record| record.path.get(prefix.len()..))
    }

    /// Returns the status of the record at `path`, if there is one.
    pub(crate) fn status(&self, path: &str) -> Option<ConversionStatus> {
        self.find(path).map(SourceRecord::status)
    }

    /// Advances the status of the record at `path`, if there is one.
    pub(crate) fn mark(&self, path: &str, status: ConversionStatus) {
        if let Some(record) = self.find(path) {
            self.source.mark(record, status);
        }
    }

    /// Marks records as unneeded. A path that ends with a slash stands for all records below it.
    pub(crate) fn mark_unneeded(&self, paths: &[&str]) {
        for path in paths {
            if path.ends_with('/') {
                for record in self.source.records(&self.full_path(path)) {
                    self.source.mark(record, ConversionStatus::Unneeded);
                }
            } else {
                self.mark(path, ConversionStatus::Unneeded);
            }
        }
    }
}

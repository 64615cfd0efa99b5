//! The records below one prefix, by their relative paths.

use strongroom_kit::Text;

use super::{Fate, Product, Record, Source};
use crate::Error;

/// A part of a [`Source`]. Reading a record does not mark it: [`Job`](crate::job::Job) does.
#[derive(Clone)]
pub(crate) struct Folder<'s> {
    source: &'s Source,
    prefix: String,
}

impl<'s> Folder<'s> {
    pub(super) fn new(source: &'s Source, prefix: String) -> Self {
        Self { source, prefix }
    }

    pub(crate) fn product(&self) -> Product {
        self.source.product
    }

    /// Its path in the snapshot.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The part below `prefix`, which ends with a slash.
    pub(crate) fn below(&self, prefix: &str) -> Self {
        Self::new(self.source, self.full(prefix))
    }

    fn full(&self, path: &str) -> String {
        [&self.prefix, path].concat()
    }

    fn find(&self, path: &str) -> Option<&'s Record> {
        self.source.find(&self.full(path))
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    /// The plaintext at `path`.
    pub(crate) fn get(&self, path: &str) -> Result<Option<Text>, Error> {
        let record = self.find(path);
        record.map(|record| self.source.read(record)).transpose()
    }

    /// What follows `prefix` in the paths that start with it, at any depth and in order.
    pub(crate) fn names(&self, prefix: &str) -> impl Iterator<Item = &'s str> + use<'s> {
        let prefix = self.full(prefix);
        let records = self.source.records(&prefix).iter();
        records.filter_map(move |record| record.path.get(prefix.len()..))
    }

    /// What has become of the record at `path`, if there is one.
    pub(crate) fn fate(&self, path: &str) -> Option<Fate> {
        self.find(path).map(Record::fate)
    }

    /// Notes what has become of the record at `path`, if there is one.
    pub(crate) fn mark(&self, path: &str, fate: Fate) {
        if let Some(record) = self.find(path) {
            self.source.mark(record, fate);
        }
    }

    /// Marks records as known to be unneeded. A path that ends with a slash stands for all below it.
    pub(crate) fn unneeded(&self, paths: &[&str]) {
        for path in paths {
            if path.ends_with('/') {
                for record in self.source.records(&self.full(path)) {
                    self.source.mark(record, Fate::Unneeded);
                }
            } else {
                self.mark(path, Fate::Unneeded);
            }
        }
    }
}

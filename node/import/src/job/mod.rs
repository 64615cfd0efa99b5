//! The conversion of one mount: its records in the snapshot, its engine in memory, and its
//! findings, which are its entries in the report.
//!
//! [`MountJob::convert_atomically`] converts one object, such as a role or a key. A function whose
//! documentation starts with "In an atomic conversion" must be called inside it. To *send* an item
//! is to pass it to the [`ImportSink`].
//!
//! Invariant: the writes of an atomic conversion are sent completely or not at all, so no object is
//! imported without its restrictions.

mod engine;
mod layout;
mod storage;

use std::cell::RefCell;

use strongroom_api::import::{ImportItem, ImportedRow};
use strongroom_kit::{Feature, StorageWrite, ZeroizingVec, feature};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::layout::{SourceMount, SourceNamespace};
use self::storage::ConversionStorage;
use crate::{
    FindingEffect, ImportError, ImportFinding,
    error::ConversionError,
    plugins::{PluginOptions, PluginSelector},
    source::{ConversionStatus, SourceFolder, SourceSnapshot},
};

/// Receives the items that a conversion produces.
pub trait ImportSink {
    /// Receives the next item. It may block.
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError>;

    /// Reports how many of the snapshot's records have been processed. Called very often.
    fn progress(&mut self, processed_records: usize) {
        let _ = processed_records;
    }

    /// The feature level of the cluster that stores the items. Whatever needs a higher level is
    /// reported instead of being sent.
    fn feature_level(&self) -> u32 {
        feature::MAX_LEVEL
    }
}

/// The state that all jobs of a conversion share.
pub(crate) struct ConversionContext<'a> {
    pub(crate) source: &'a SourceSnapshot,
    /// The current time, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    /// See [`ImportSink::feature_level`].
    pub(crate) feature_level: u32,
    pub(crate) plugins: PluginSelector<'a>,
    sink: RefCell<&'a mut dyn ImportSink>,
    findings: RefCell<Vec<ImportFinding>>,
    /// It has no I/O driver, so no handler can reach another system.
    runtime: Runtime,
}

impl<'a> ConversionContext<'a> {
    pub(crate) fn new(
        source: &'a SourceSnapshot,
        sink: &'a mut dyn ImportSink,
        now_ms: u64,
    ) -> Result<Self, ImportError> {
        let runtime = Builder::new_current_thread().enable_time().build();
        Ok(Self {
            source,
            now_ms,
            feature_level: sink.feature_level(),
            plugins: PluginSelector::new(source, PluginOptions::default(), sink.feature_level()),
            sink: RefCell::new(sink),
            findings: RefCell::default(),
            runtime: runtime.map_err(|error| ImportError::Io(error.to_string()))?,
        })
    }

    pub(crate) fn send(&self, item: ImportItem) -> Result<(), ImportError> {
        let mut sink = self.sink.borrow_mut();
        sink.progress(self.source.processed_count());
        sink.send(item)
    }

    pub(crate) fn add_finding(
        &self,
        effect: FindingEffect,
        mount: &str,
        subject: &str,
        reason: impl Into<String>,
    ) {
        self.findings.borrow_mut().push(ImportFinding {
            effect,
            mount: mount.to_owned(),
            reason: reason.into(),
            subject: subject.to_owned(),
        });
    }

    pub(crate) fn into_findings(self) -> Vec<ImportFinding> {
        self.findings.into_inner()
    }
}

/// The output of the current conversion, held back until its outcome is known.
#[derive(Default)]
struct PendingOutput {
    items: Vec<ImportItem>,
    /// The paths of the source records that the conversion has consumed.
    consumed_paths: Vec<String>,
    changes: Vec<PendingDifference>,
}

/// A [`FindingEffect::Changed`] finding that is reported only if its conversion succeeds.
struct PendingDifference {
    subject: String,
    reason: String,
}

/// Converts one mount.
pub(crate) struct MountJob<'j, 'a> {
    pub(crate) context: &'j ConversionContext<'a>,
    pub(crate) namespace: &'j SourceNamespace,
    pub(crate) mount: &'j SourceMount,
    /// The mount's records.
    pub(crate) source: SourceFolder<'a>,
    storage: ConversionStorage,
    pending_output: RefCell<PendingOutput>,
}

impl<'j, 'a> MountJob<'j, 'a> {
    pub(crate) fn new(
        context: &'j ConversionContext<'a>,
        namespace: &'j SourceNamespace,
        mount: &'j SourceMount,
    ) -> Self {
        Self {
            context,
            namespace,
            mount,
            source: context.source.folder(&mount.folder),
            storage: ConversionStorage::new(context.feature_level),
            pending_output: RefCell::default(),
        }
    }

    /// Runs `work` as one atomic conversion. Conversions do not nest.
    ///
    /// If `work` succeeds, its writes are sent, the records that it has
    /// [consumed](MountJob::mark_consumed) count as converted, and its result is returned.
    /// Otherwise nothing is sent, those records count as reported, `subject` is reported as not
    /// imported, and the result is `None`. A fatal error is returned instead of being reported.
    pub(crate) fn convert_atomically<T>(
        &self,
        subject: &str,
        work: impl FnOnce() -> Result<T, ConversionError>,
    ) -> Result<Option<T>, ImportError> {
        let outcome = work();
        let PendingOutput {
            items,
            consumed_paths,
            changes,
        } = self.pending_output.take();
        self.storage.commit_or_roll_back(outcome.is_ok());

        let status = if outcome.is_ok() {
            ConversionStatus::Converted
        } else {
            ConversionStatus::Reported
        };
        for path in consumed_paths {
            self.source.mark(&path, status);
        }

        match outcome {
            Ok(result) => {
                for PendingDifference { subject, reason } in changes {
                    self.add_finding(FindingEffect::Changed, &subject, reason);
                }
                items
                    .into_iter()
                    .try_for_each(|item| self.context.send(item))?;
                Ok(Some(result))
            }
            Err(ConversionError::Skipped(reason)) => {
                self.add_finding(FindingEffect::NotImported, subject, reason);
                Ok(None)
            }
            Err(ConversionError::Fatal(error)) => Err(error),
        }
    }

    /// Runs an [atomic conversion](MountJob::convert_atomically) on the record at `path`. Returns
    /// `None` if the conversion fails or there is no such record.
    pub(crate) fn convert_record<T>(
        &self,
        path: &str,
        work: impl FnOnce(&[u8]) -> Result<T, ConversionError>,
    ) -> Result<Option<T>, ImportError> {
        match self.consume_record(path)? {
            Some(value) => self.convert_atomically(path, || work(&value)),
            None => Ok(None),
        }
    }

    /// Runs an [atomic conversion](MountJob::convert_atomically) on each record below `prefix`.
    /// `work` gets the rest of the path and the value. Returns whether all conversions succeeded.
    pub(crate) fn convert_each(
        &self,
        prefix: &str,
        mut work: impl FnMut(&str, &[u8]) -> Result<(), ConversionError>,
    ) -> Result<bool, ImportError> {
        let mut all_converted = true;
        for name in self.source.relative_paths(prefix) {
            let converted =
                self.convert_record(&[prefix, name].concat(), |value| work(name, value))?;
            all_converted &= converted.is_some();
        }
        Ok(all_converted)
    }

    /// In an atomic conversion: makes the record at `path` count as converted if the conversion
    /// succeeds, and as reported if it fails.
    pub(crate) fn mark_consumed(&self, path: &str) {
        self.pending_output
            .borrow_mut()
            .consumed_paths
            .push(path.to_owned());
    }

    /// In an atomic conversion: returns the plaintext at `path`, and marks the record as
    /// [consumed](MountJob::mark_consumed).
    pub(crate) fn consume_record(&self, path: &str) -> Result<Option<ZeroizingVec>, ImportError> {
        let value = self.source.get(path)?;
        if value.is_some() {
            self.mark_consumed(path);
        }
        Ok(value)
    }

    /// In an atomic conversion: queues `item`, which is sent if the conversion succeeds.
    pub(crate) fn send(&self, item: ImportItem) {
        self.pending_output.borrow_mut().items.push(item);
    }

    /// In an atomic conversion: queues a write to the mount's storage, as an [`ImportItem::Row`],
    /// which is one stored key-value pair (`wrapped` if the engine asks for seal wrap). The job's
    /// engine cannot read it.
    pub(crate) fn put(&self, write: StorageWrite) {
        self.send(ImportItem::Row(ImportedRow {
            mount: self.mount.target.uuid.clone(),
            path: write.path,
            value: write.value,
            wrapped: write.wrapped,
        }));
    }

    /// In an atomic conversion: queues a finding about a difference from the source, which is
    /// reported if the conversion succeeds.
    pub(crate) fn report_difference(&self, subject: &str, reason: impl Into<String>) {
        let change = PendingDifference {
            subject: subject.to_owned(),
            reason: reason.into(),
        };
        self.pending_output.borrow_mut().changes.push(change);
    }

    /// Adds a finding about this mount, whatever the outcome of the current conversion.
    pub(crate) fn add_finding(
        &self,
        effect: FindingEffect,
        subject: &str,
        reason: impl Into<String>,
    ) {
        self.context
            .add_finding(effect, &self.mount.target.path, subject, reason);
    }

    /// Returns whether the cluster has `feature`. If not, reports that `subject` is imported with
    /// the `loss`.
    pub(crate) fn check_feature(&self, feature: Feature, subject: &str, loss: &str) -> bool {
        let is_active = self.context.feature_level >= feature.level();
        if !is_active {
            let reason = format!(
                "the cluster is below feature level {}, so {loss}; to avoid that, discard the \
                 import, run `strongroom operator upgrade finalize`, and import again",
                feature.level()
            );
            self.add_finding(FindingEffect::Changed, subject, reason);
        }
        is_active
    }

    /// Reports each record whose path starts with `prefix` and that no converter has handled.
    pub(crate) fn report_unhandled_records(
        &self,
        prefix: &str,
        effect: FindingEffect,
        reason: &str,
    ) {
        for name in self.source.relative_paths(prefix) {
            let path = [prefix, name].concat();
            if self.source.status(&path) == Some(ConversionStatus::Pending) {
                self.source.mark(&path, ConversionStatus::Reported);
                self.add_finding(effect, &path, reason);
            }
        }
    }
}

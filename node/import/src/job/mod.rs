//! The conversion of one mount: its records in the snapshot, its engine in memory, and its
//! findings, which are its entries in the report.
//!
//! An *attempt* ([`MountJob::attempt`]) converts one object, such as a role or a key, atomically. A
//! function whose documentation starts with "In an attempt" must be called inside one. To *send* an
//! item is to pass it to the [`ImportSink`].
//!
//! Invariant: the writes of an attempt are sent completely or not at all, so no object is imported
//! without its restrictions.

mod engine;
mod layout;
mod storage;

use std::cell::RefCell;

use strongroom_api::import::{ImportItem, ImportedRow};
use strongroom_kit::{StorageWrite, ZeroizingVec};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::layout::{SourceMount, SourceNamespace};
use self::storage::ConversionStorage;
use crate::{
    FindingEffect, ImportError, ImportFinding,
    error::ConversionError,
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
}

/// The state that all jobs of a conversion share.
pub(crate) struct ConversionContext<'a> {
    pub(crate) source: &'a SourceSnapshot,
    /// The current time, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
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

/// The output of the current attempt, held back until its outcome is known.
#[derive(Default)]
struct AttemptBuffer {
    items: Vec<ImportItem>,
    /// The paths of the source records that the attempt has consumed.
    consumed_paths: Vec<String>,
    changes: Vec<BufferedChange>,
}

/// A [`FindingEffect::Changed`] finding that is reported only if its attempt succeeds.
struct BufferedChange {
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
    attempt_buffer: RefCell<AttemptBuffer>,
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
            storage: ConversionStorage::default(),
            attempt_buffer: RefCell::default(),
        }
    }

    /// Runs `work` as one attempt. Attempts do not nest.
    ///
    /// If `work` succeeds, its writes are sent, the records that it has
    /// [consumed](MountJob::mark_consumed) count as converted, and its result is returned.
    /// Otherwise nothing is sent, those records count as reported, `subject` is reported as not
    /// imported, and the result is `None`. A fatal error is returned instead of being reported.
    pub(crate) fn attempt<T>(
        &self,
        subject: &str,
        work: impl FnOnce() -> Result<T, ConversionError>,
    ) -> Result<Option<T>, ImportError> {
        let outcome = work();
        let AttemptBuffer {
            items,
            consumed_paths,
            changes,
        } = self.attempt_buffer.take();
        self.storage.end_attempt(outcome.is_ok());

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
                for BufferedChange { subject, reason } in changes {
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

    /// Runs an [attempt](MountJob::attempt) on the record at `path`. Returns `None` if the attempt
    /// fails or there is no such record.
    pub(crate) fn convert_record<T>(
        &self,
        path: &str,
        work: impl FnOnce(&[u8]) -> Result<T, ConversionError>,
    ) -> Result<Option<T>, ImportError> {
        match self.consume_record(path)? {
            Some(value) => self.attempt(path, || work(&value)),
            None => Ok(None),
        }
    }

    /// Runs an [attempt](MountJob::attempt) on each record below `prefix`. `work` gets the rest of
    /// the path and the value. Returns whether all attempts succeeded.
    pub(crate) fn convert_each(
        &self,
        prefix: &str,
        mut work: impl FnMut(&str, &[u8]) -> Result<(), ConversionError>,
    ) -> Result<bool, ImportError> {
        let mut all_converted = true;
        for name in self.source.names(prefix) {
            let converted =
                self.convert_record(&[prefix, name].concat(), |value| work(name, value))?;
            all_converted &= converted.is_some();
        }
        Ok(all_converted)
    }

    /// In an attempt: makes the record at `path` count as converted if the attempt succeeds, and as
    /// reported if it fails.
    pub(crate) fn mark_consumed(&self, path: &str) {
        self.attempt_buffer
            .borrow_mut()
            .consumed_paths
            .push(path.to_owned());
    }

    /// In an attempt: returns the plaintext at `path`, and marks the record as
    /// [consumed](MountJob::mark_consumed).
    pub(crate) fn consume_record(&self, path: &str) -> Result<Option<ZeroizingVec>, ImportError> {
        let value = self.source.get(path)?;
        if value.is_some() {
            self.mark_consumed(path);
        }
        Ok(value)
    }

    /// In an attempt: queues `item`, which is sent if the attempt succeeds.
    pub(crate) fn send(&self, item: ImportItem) {
        self.attempt_buffer.borrow_mut().items.push(item);
    }

    /// In an attempt: queues a write to the mount's storage, as an [`ImportItem::Row`], which is
    /// one stored key-value pair. The job's engine cannot read it.
    pub(crate) fn put(&self, write: StorageWrite) {
        self.send(ImportItem::Row(ImportedRow {
            mount: self.mount.target.uuid.clone(),
            path: write.path,
            value: write.value,
            wrapped: write.wrapped,
        }));
    }

    /// In an attempt: queues a finding about a difference from the source, which is reported if the
    /// attempt succeeds.
    pub(crate) fn report_change(&self, subject: &str, reason: impl Into<String>) {
        let change = BufferedChange {
            subject: subject.to_owned(),
            reason: reason.into(),
        };
        self.attempt_buffer.borrow_mut().changes.push(change);
    }

    /// Adds a finding about this mount, whatever the outcome of the current attempt.
    pub(crate) fn add_finding(
        &self,
        effect: FindingEffect,
        subject: &str,
        reason: impl Into<String>,
    ) {
        self.context
            .add_finding(effect, &self.mount.target.path, subject, reason);
    }

    /// Reports each record whose path starts with `prefix` and that no converter has handled.
    pub(crate) fn report_remaining(&self, prefix: &str, effect: FindingEffect, reason: &str) {
        for name in self.source.names(prefix) {
            let path = [prefix, name].concat();
            if self.source.status(&path) == Some(ConversionStatus::Pending) {
                self.source.mark(&path, ConversionStatus::Reported);
                self.add_finding(effect, &path, reason);
            }
        }
    }
}

//! The conversion of one mount: its records in the snapshot, its engine in memory, and the report.
//!
//! Invariant: what [`MountJob::attempt`] writes is sent whole or not at all, so no object arrives without its restrictions.

mod engine;
mod layout;
mod rows;

use std::cell::RefCell;

use strongroom_api::import::{ImportItem, ImportedRow};
use strongroom_kit::{StorageWrite, ZeroizingVec};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::layout::{SourceMount, SourceNamespace};
use self::rows::ConversionRows;
use crate::{
    FindingEffect, ImportError, ImportFinding,
    error::ConversionError,
    source::{ConversionStatus, SourceFolder, SourceSnapshot},
};

/// Takes the result of a conversion.
pub trait ImportSink {
    /// Takes the next item. It may block.
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError>;

    /// `done` of the snapshot's records have been dealt with. Called very often.
    fn progress(&mut self, processed_records: usize) {
        let _ = processed_records;
    }
}

/// What all jobs of a conversion share.
pub(crate) struct ConversionContext<'a> {
    pub(crate) source: &'a SourceSnapshot,
    /// Milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    sink: RefCell<&'a mut dyn ImportSink>,
    findings: RefCell<Vec<ImportFinding>>,
    /// Without an I/O driver, so no handler can reach another system.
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

/// What an attempt has done so far.
#[derive(Default)]
struct AttemptBuffer {
    items: Vec<ImportItem>,
    /// Records that it has used.
    consumed_paths: Vec<String>,
    findings: Vec<(FindingEffect, String, String)>,
}

/// Converts one mount.
pub(crate) struct MountJob<'j, 'a> {
    pub(crate) context: &'j ConversionContext<'a>,
    pub(crate) namespace: &'j SourceNamespace,
    pub(crate) mount: &'j SourceMount,
    /// The mount's records.
    pub(crate) source: SourceFolder<'a>,
    rows: ConversionRows,
    pending: RefCell<AttemptBuffer>,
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
            rows: ConversionRows::default(),
            pending: RefCell::default(),
        }
    }

    /// Runs `work`, and returns its result if it succeeds. Then what it has written is sent, and the records that it has
    /// [used](MountJob::mark_consumed) count as converted. Otherwise nothing is sent, they count as reported, and `subject` is reported as not imported.
    /// Attempts do not nest.
    pub(crate) fn attempt<T>(
        &self,
        subject: &str,
        work: impl FnOnce() -> Result<T, ConversionError>,
    ) -> Result<Option<T>, ImportError> {
        let outcome = work();
        let AttemptBuffer {
            items,
            consumed_paths,
            findings,
        } = self.pending.take();
        self.rows.end_attempt(outcome.is_ok());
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
                for (effect, subject, reason) in findings {
                    self.add_finding(effect, &subject, reason);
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

    /// An [attempt](MountJob::attempt) on the record at `path`; `None` too if there is no such record.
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

    /// An [attempt](MountJob::attempt) on each record below `prefix`, with the rest of its path. Returns whether all succeeded.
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

    /// In an attempt: the record at `path` shares its fate.
    pub(crate) fn mark_consumed(&self, path: &str) {
        self.pending
            .borrow_mut()
            .consumed_paths
            .push(path.to_owned());
    }

    /// In an attempt: the plaintext at `path`, which is then [used](MountJob::mark_consumed).
    pub(crate) fn consume_record(&self, path: &str) -> Result<Option<ZeroizingVec>, ImportError> {
        let value = self.source.get(path)?;
        if value.is_some() {
            self.mark_consumed(path);
        }
        Ok(value)
    }

    /// In an attempt: sends `item` if it succeeds.
    pub(crate) fn send(&self, item: ImportItem) {
        self.pending.borrow_mut().items.push(item);
    }

    /// In an attempt: sends a change of the mount's data, without keeping it in memory.
    pub(crate) fn put(&self, write: StorageWrite) {
        self.send(ImportItem::Row(ImportedRow {
            mount: self.mount.target.uuid.clone(),
            path: write.path,
            value: write.value,
            wrapped: write.wrapped,
        }));
    }

    /// In an attempt: reports a difference from the source if it succeeds.
    pub(crate) fn report_change(&self, subject: &str, reason: impl Into<String>) {
        let finding = (FindingEffect::Changed, subject.to_owned(), reason.into());
        self.pending.borrow_mut().findings.push(finding);
    }

    /// Adds a finding about this mount.
    pub(crate) fn add_finding(
        &self,
        effect: FindingEffect,
        subject: &str,
        reason: impl Into<String>,
    ) {
        self.context
            .add_finding(effect, &self.mount.target.path, subject, reason);
    }

    /// Reports each record that starts with `prefix` and has not been dealt with.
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

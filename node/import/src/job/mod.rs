//! The conversion of one mount: its records in the snapshot, its engine in memory, and the report.
//!
//! Invariant: what [`Job::attempt`] writes is sent whole or not at all, so no object arrives without its restrictions.

mod engine;
mod layout;
mod rows;

use std::cell::RefCell;

use strongroom_api::import::{Item, Row};
use strongroom_kit::{Text, Write};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::layout::{SourceMount, SourceNamespace};
use self::rows::MemoryRows;
use crate::{
    Effect, Error, Finding,
    error::Problem,
    source::{Fate, Folder, Source},
};

/// Takes the result of a conversion.
pub trait Sink {
    /// Takes the next item. It may block.
    fn send(&mut self, item: Item) -> Result<(), Error>;

    /// `done` of the snapshot's records have been dealt with. Called very often.
    fn progress(&mut self, done: usize) {
        let _ = done;
    }
}

/// What all jobs of a conversion share.
pub(crate) struct Context<'a> {
    pub(crate) source: &'a Source,
    /// Milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    sink: RefCell<&'a mut dyn Sink>,
    findings: RefCell<Vec<Finding>>,
    /// Without an I/O driver, so no handler can reach another system.
    runtime: Runtime,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        source: &'a Source,
        sink: &'a mut dyn Sink,
        now_ms: u64,
    ) -> Result<Self, Error> {
        let runtime = Builder::new_current_thread().enable_time().build();
        Ok(Self {
            source,
            now_ms,
            sink: RefCell::new(sink),
            findings: RefCell::default(),
            runtime: runtime.map_err(|error| Error::Io(error.to_string()))?,
        })
    }

    pub(crate) fn send(&self, item: Item) -> Result<(), Error> {
        let mut sink = self.sink.borrow_mut();
        sink.progress(self.source.done());
        sink.send(item)
    }

    pub(crate) fn note(
        &self,
        effect: Effect,
        mount: &str,
        subject: &str,
        reason: impl Into<String>,
    ) {
        self.findings.borrow_mut().push(Finding {
            effect,
            mount: mount.to_owned(),
            reason: reason.into(),
            subject: subject.to_owned(),
        });
    }

    pub(crate) fn into_findings(self) -> Vec<Finding> {
        self.findings.into_inner()
    }
}

/// What an attempt has done so far.
#[derive(Default)]
struct Pending {
    items: Vec<Item>,
    /// Records that it has used.
    paths: Vec<String>,
    notes: Vec<(Effect, String, String)>,
}

/// Converts one mount.
pub(crate) struct Job<'j, 'a> {
    pub(crate) context: &'j Context<'a>,
    pub(crate) namespace: &'j SourceNamespace,
    pub(crate) mount: &'j SourceMount,
    /// The mount's records.
    pub(crate) source: Folder<'a>,
    rows: MemoryRows,
    pending: RefCell<Pending>,
}

impl<'j, 'a> Job<'j, 'a> {
    pub(crate) fn new(
        context: &'j Context<'a>,
        namespace: &'j SourceNamespace,
        mount: &'j SourceMount,
    ) -> Self {
        Self {
            context,
            namespace,
            mount,
            source: context.source.folder(&mount.folder),
            rows: MemoryRows::default(),
            pending: RefCell::default(),
        }
    }

    /// Runs `work`, and returns its result if it succeeds. Then what it has written is sent, and the records that it has
    /// [used](Job::used) count as converted. Otherwise nothing is sent, they count as reported, and `subject` is reported as not imported.
    /// Attempts do not nest.
    pub(crate) fn attempt<T>(
        &self,
        subject: &str,
        work: impl FnOnce() -> Result<T, Problem>,
    ) -> Result<Option<T>, Error> {
        let outcome = work();
        let Pending {
            items,
            paths,
            notes,
        } = self.pending.take();
        self.rows.end_attempt(outcome.is_ok());
        let fate = if outcome.is_ok() {
            Fate::Converted
        } else {
            Fate::Reported
        };
        for path in paths {
            self.source.mark(&path, fate);
        }
        match outcome {
            Ok(result) => {
                for (effect, subject, reason) in notes {
                    self.note(effect, &subject, reason);
                }
                items
                    .into_iter()
                    .try_for_each(|item| self.context.send(item))?;
                Ok(Some(result))
            }
            Err(Problem::Record(reason)) => {
                self.note(Effect::NotImported, subject, reason);
                Ok(None)
            }
            Err(Problem::Fatal(error)) => Err(error),
        }
    }

    /// An [attempt](Job::attempt) on the record at `path`; `None` too if there is no such record.
    pub(crate) fn record<T>(
        &self,
        path: &str,
        work: impl FnOnce(&[u8]) -> Result<T, Problem>,
    ) -> Result<Option<T>, Error> {
        match self.take(path)? {
            Some(value) => self.attempt(path, || work(&value)),
            None => Ok(None),
        }
    }

    /// An [attempt](Job::attempt) on each record below `prefix`, with the rest of its path. Returns whether all succeeded.
    pub(crate) fn each(
        &self,
        prefix: &str,
        mut work: impl FnMut(&str, &[u8]) -> Result<(), Problem>,
    ) -> Result<bool, Error> {
        let mut all = true;
        for name in self.source.names(prefix) {
            let done = self.record(&[prefix, name].concat(), |value| work(name, value))?;
            all &= done.is_some();
        }
        Ok(all)
    }

    /// In an attempt: the record at `path` shares its fate.
    pub(crate) fn used(&self, path: &str) {
        self.pending.borrow_mut().paths.push(path.to_owned());
    }

    /// In an attempt: the plaintext at `path`, which is then [used](Job::used).
    pub(crate) fn take(&self, path: &str) -> Result<Option<Text>, Error> {
        let value = self.source.get(path)?;
        if value.is_some() {
            self.used(path);
        }
        Ok(value)
    }

    /// In an attempt: sends `item` if it succeeds.
    pub(crate) fn send(&self, item: Item) {
        self.pending.borrow_mut().items.push(item);
    }

    /// In an attempt: sends a change of the mount's data, without keeping it in memory.
    pub(crate) fn put(&self, write: Write) {
        self.send(Item::Row(Row {
            mount: self.mount.target.uuid.clone(),
            path: write.path,
            value: write.value,
            wrapped: write.wrapped,
        }));
    }

    /// In an attempt: reports a difference from the source if it succeeds.
    pub(crate) fn changed(&self, subject: &str, reason: impl Into<String>) {
        let note = (Effect::Changed, subject.to_owned(), reason.into());
        self.pending.borrow_mut().notes.push(note);
    }

    /// Adds a finding about this mount.
    pub(crate) fn note(&self, effect: Effect, subject: &str, reason: impl Into<String>) {
        self.context
            .note(effect, &self.mount.target.path, subject, reason);
    }

    /// Reports each record that starts with `prefix` and has not been dealt with.
    pub(crate) fn leave_out(&self, prefix: &str, effect: Effect, reason: &str) {
        for name in self.source.names(prefix) {
            let path = [prefix, name].concat();
            if self.source.fate(&path) == Some(Fate::Open) {
                self.source.mark(&path, Fate::Reported);
                self.note(effect, &path, reason);
            }
        }
    }
}

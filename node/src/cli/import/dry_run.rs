//! A conversion whose result is dropped.

use std::collections::HashMap;

use strongroom_import::{Effect, Error, Finding, Item, Options, Report, Sink, Source};

use super::{conversion_failed, progress::Progress};
use crate::cli::Failure;

/// The default `max_entry_size`, less what encryption and the rest of a command add at most.
const LARGEST_ROW: usize = (1 << 20) - (4 << 10);
const TOO_LARGE: &str = "the record may exceed the default max_entry_size of 1 MiB, which stops an import; raise that setting on all nodes";

struct Checker<'a, 'p> {
    /// Paths by UUID.
    mounts: HashMap<String, String>,
    findings: Vec<Finding>,
    progress: &'a mut Progress<'p>,
    total: u64,
}

impl Sink for Checker<'_, '_> {
    fn send(&mut self, item: Item) -> Result<(), Error> {
        match item {
            Item::Mount(mount) => {
                self.mounts.insert(mount.uuid.clone(), mount.path.clone());
            }
            Item::Row(row) => {
                let len = row.value.as_ref().map_or(0, |value| value.len());
                if row.path.len() + len > LARGEST_ROW {
                    self.findings.push(Finding {
                        effect: Effect::NotImported,
                        mount: self.mounts.get(&row.mount).cloned().unwrap_or_default(),
                        reason: TOO_LARGE.to_owned(),
                        subject: row.path,
                    });
                }
            }
            Item::Credential(_) | Item::AuditDevice(_) | Item::AuditedHeader { .. } => {}
        }
        Ok(())
    }

    fn progress(&mut self, done: usize) {
        self.progress.show("Converting", done as u64, self.total);
    }
}

/// The report that an import would print, and the records that would stop it.
pub(super) fn convert(
    source: &Source,
    options: Options,
    progress: &mut Progress<'_>,
) -> Result<Report, Failure> {
    let mut checker = Checker {
        mounts: HashMap::new(),
        findings: Vec::new(),
        progress,
        total: source.record_count() as u64,
    };
    let converted = strongroom_import::convert(source, options, &mut checker);
    let mut report = converted.map_err(|error| conversion_failed(&error))?;
    checker.progress(source.record_count());
    report.findings.append(&mut checker.findings);
    report.findings.sort_unstable();
    report
        .findings
        .dedup_by(|one, other| one == other && one.reason == TOO_LARGE);
    Ok(report)
}

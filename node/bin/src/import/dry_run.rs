//! A conversion whose result is dropped.

use std::collections::HashMap;

use strongroom_cli::{Failure, progress::Progress};
use strongroom_core::import::Credential;
use strongroom_import::{Effect, Error, Finding, Item, Options, Report, Sink, Source};

use super::conversion_failed;

/// The largest Raft entry, less what encryption and the rest of a command add at most.
const LARGEST_ROW: usize = (4 << 20) - (4 << 10);
const TOO_LARGE: &str = "the record may exceed 4 MiB with encryption, which stops an import; delete or split it on the source";

struct Checker<'a, 'p> {
    /// Paths by UUID.
    mounts: HashMap<String, String>,
    findings: Vec<Finding>,
    progress: &'a mut Progress<'p>,
    total: u64,
}

impl Checker<'_, '_> {
    fn check_size(&mut self, uuid: &str, path: &str, len: usize) {
        if path.len() + len > LARGEST_ROW {
            self.findings.push(Finding {
                effect: Effect::NotImported,
                mount: self.mounts.get(uuid).cloned().unwrap_or_default(),
                reason: TOO_LARGE.to_owned(),
                subject: path.to_owned(),
            });
        }
    }
}

impl Sink for Checker<'_, '_> {
    fn send(&mut self, item: Item) -> Result<(), Error> {
        match item {
            Item::Mount(mount) => {
                self.mounts.insert(mount.uuid.clone(), mount.path.clone());
            }
            Item::Row(row) => {
                let len = row.value.as_ref().map_or(0, |value| value.len());
                self.check_size(&row.mount, &row.path, len);
            }
            Item::Credential(credential) => {
                if let Credential::Cubbyhole(secret) = &*credential {
                    self.check_size(&secret.mount, &secret.path, secret.value.reveal().len());
                }
            }
            Item::AuditDevice(_) | Item::AuditedHeader { .. } => {}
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

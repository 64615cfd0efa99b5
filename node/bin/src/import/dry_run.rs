//! `operator import -dry-run`: converts a snapshot for its report, and discards the result.

use std::collections::HashMap;

use strongroom_cli::{
    CliError,
    progress::{ProgressPrinter, StageProgress},
};
use strongroom_core::import::ImportedCredential;
use strongroom_import::{
    ConversionOptions, ConversionReport, FindingEffect, ImportError, ImportFinding, ImportItem,
    ImportSink, PluginOptions, SourceSnapshot,
};

use super::conversion_error;

/// The largest path and value that can be imported: the size of the largest possible Raft entry,
/// minus the maximum overhead of encryption and the rest of a command.
const MAX_RECORD_BYTES: usize = (4 << 20) - (4 << 10);
const TOO_LARGE_REASON: &str = "the record may exceed 4 MiB with encryption, which stops an \
    import; delete or split it on the source";

/// Drops the converted items, after checking their size.
struct DryRunSink<'a, 'p> {
    /// Paths by UUID.
    mount_paths: HashMap<String, String>,
    findings: Vec<ImportFinding>,
    progress: &'a mut ProgressPrinter<'p>,
    total: u64,
    feature_level: u32,
}

impl DryRunSink<'_, '_> {
    fn check_size(&mut self, uuid: &str, path: &str, len: usize) {
        if path.len() + len > MAX_RECORD_BYTES {
            self.findings.push(ImportFinding {
                effect: FindingEffect::NotImported,
                mount: self.mount_paths.get(uuid).cloned().unwrap_or_default(),
                reason: TOO_LARGE_REASON.to_owned(),
                subject: path.to_owned(),
            });
        }
    }
}

impl ImportSink for DryRunSink<'_, '_> {
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError> {
        match item {
            ImportItem::Mount(mount) => {
                self.mount_paths
                    .insert(mount.uuid.clone(), mount.path.clone());
            }
            ImportItem::Row(row) => {
                let len = row.value.as_ref().map_or(0, |value| value.len());
                self.check_size(&row.mount, &row.path, len);
            }
            ImportItem::Credential(credential) => {
                if let ImportedCredential::Cubbyhole(secret) = &*credential {
                    self.check_size(&secret.mount, &secret.path, secret.value.reveal().len());
                }
            }
            ImportItem::AuditDevice(_) | ImportItem::AuditedHeader { .. } => {}
        }
        Ok(())
    }

    fn feature_level(&self) -> u32 {
        self.feature_level
    }

    fn progress(&mut self, done: usize) {
        let converted = StageProgress {
            done: done as u64,
            total: self.total,
        };
        self.progress.update("Converting", converted);
    }
}

/// Returns the report that an import would print, with added findings for the records that are too
/// large to import.
pub(super) fn convert(
    source: &SourceSnapshot,
    options: ConversionOptions,
    plugins: PluginOptions,
    feature_level: u32,
    progress: &mut ProgressPrinter<'_>,
) -> Result<ConversionReport, CliError> {
    let mut sink = DryRunSink {
        mount_paths: HashMap::new(),
        findings: Vec::new(),
        progress,
        total: source.record_count() as u64,
        feature_level,
    };
    let converted = strongroom_import::convert_with_plugins(source, options, plugins, &mut sink);
    let mut report = converted.map_err(|error| conversion_error(&error))?;
    sink.progress(source.record_count());
    report.findings.append(&mut sink.findings);
    report.findings.sort_unstable();
    report
        .findings
        .dedup_by(|finding, previous| finding == previous && finding.reason == TOO_LARGE_REASON);
    Ok(report)
}

//! Converts the snapshot on one thread, and sends the converted items to the cluster in batches
//! from another. Only a few batches are in memory at a time.

use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use strongroom_cli::{
    CliError,
    progress::{ProgressPrinter, StageProgress},
};
use strongroom_import::{
    ConversionOptions, ConversionReport, FindingEffect, ImportError, ImportFinding, ImportItem,
    ImportSink, PluginOptions, SourceSnapshot,
};
use strongroom_kit::{Feature, ZeroizingVec, response};

use super::{
    cluster::{ImportClient, NewImport},
    conversion_error,
    report::ImportOutcome,
};

/// The maximum size of a batch, unless a single item is larger.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Bounds the duration of a request: each item may cost the server a command or an HSM call.
const MAX_BATCH_ITEMS: usize = 500;
const MAX_QUEUED_BATCHES: usize = 2;
/// The time between two checks for Ctrl-C while no batch is ready.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The converter thread's stack is as large as that of the main thread, on which a dry run
/// converts.
const STACK_BYTES: usize = 8 << 20;
const FAILURE_HINT: &str = "An unfinished import serves no clients. Run the command again to \
                            start over, or run `strongroom operator import -discard`.";
const UNAUDITED_REASON: &str = "none of the source's audit devices could be enabled, so REQUESTS \
    ARE NOT AUDITED; enable a device before clients use the cluster";

/// A JSON array of items, which is zeroized on drop.
struct UploadBatch {
    json: Bytes,
    items: u64,
}

struct UploadBatcher<'a> {
    items: Vec<ZeroizingVec>,
    bytes: usize,
    queue: SyncSender<UploadBatch>,
    records_done: &'a AtomicUsize,
    feature_level: u32,
}

impl UploadBatcher<'_> {
    fn flush(&mut self) -> Result<(), ImportError> {
        if self.items.is_empty() {
            return Ok(());
        }
        // Allocated at its final size, because a reallocation would leave a copy of the secrets
        // behind.
        let mut json = ZeroizingVec::new(Vec::with_capacity(self.bytes + self.items.len() + 1));
        let mut items = 0;
        for item in self.items.drain(..) {
            json.push(if items == 0 { b'[' } else { b',' });
            json.extend_from_slice(&item);
            items += 1;
        }
        json.push(b']');
        self.bytes = 0;
        let json = Bytes::from_owner(json);
        let sent = self.queue.send(UploadBatch { json, items });
        sent.map_err(|_| ImportError::Stopped)
    }
}

impl ImportSink for UploadBatcher<'_> {
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError> {
        let json = response::to_json_bytes(&item)
            .map_err(|_| ImportError::Io("failed to encode a record as JSON".to_owned()))?;
        if self.bytes + json.len() > MAX_BATCH_BYTES || self.items.len() == MAX_BATCH_ITEMS {
            self.flush()?;
        }
        self.bytes += json.len();
        self.items.push(json);
        Ok(())
    }

    fn feature_level(&self) -> u32 {
        self.feature_level
    }

    fn progress(&mut self, records_done: usize) {
        self.records_done.store(records_done, Ordering::Relaxed);
    }
}

/// Loads `source` into the cluster, and completes `outcome`.
pub(super) fn run(
    cluster: &mut ImportClient,
    source: SourceSnapshot,
    options: ConversionOptions,
    plugins: PluginOptions,
    outcome: &mut ImportOutcome,
    progress: &mut ProgressPrinter<'_>,
) -> Result<(), CliError> {
    cluster.catch_interrupt()?;
    let uploaded = convert_and_upload(cluster, source, options, plugins, outcome, progress);
    uploaded.map_err(|failure| match failure {
        CliError::Local(reason) => CliError::Local(format!("{reason}\n\n{FAILURE_HINT}")),
        CliError::Remote(reason) => CliError::Remote(format!("{reason}\n\n{FAILURE_HINT}")),
        CliError::Preview(_) | CliError::ExitCode(_) => failure,
    })
}

fn convert_and_upload(
    cluster: &mut ImportClient,
    source: SourceSnapshot,
    options: ConversionOptions,
    plugins: PluginOptions,
    outcome: &mut ImportOutcome,
    progress: &mut ProgressPrinter<'_>,
) -> Result<(), CliError> {
    let status = cluster.begin(&NewImport {
        sha256: &outcome.sha256,
        product: &outcome.product,
        product_version: &outcome.product_version,
        outage_start_ms: outcome.outage_start_ms,
        needs_verification: outcome.needs_verification,
    })?;
    let id = status.id;
    let feature_level = status.feature_level.unwrap_or(Feature::Import.level());

    let total = source.record_count() as u64;
    let records_done = &AtomicUsize::new(0);
    let (queue, batches) = sync_channel(MAX_QUEUED_BATCHES);
    let convert = move || -> Result<ConversionReport, ImportError> {
        let mut batcher = UploadBatcher {
            items: Vec::new(),
            bytes: 0,
            queue,
            records_done,
            feature_level,
        };
        let report =
            strongroom_import::convert_with_plugins(&source, options, plugins, &mut batcher)?;
        batcher.flush()?;
        Ok(report)
    };

    let (items, report) = thread::scope(|scope| -> Result<(u64, ConversionReport), CliError> {
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let converter = builder.spawn_scoped(scope, convert);
        let converter = converter
            .map_err(|error| CliError::Local(format!("Error starting a thread: {error}")))?;
        let sent = send_all(cluster, &id, &batches, &mut || {
            let done = records_done.load(Ordering::Relaxed) as u64;
            progress.update("Importing", StageProgress { done, total });
        });

        // Stops the conversion if sending has failed.
        drop(batches);
        let converted = converter.join();
        let items = sent?;
        let converted =
            converted.map_err(|_| CliError::Local("The conversion has crashed.".to_owned()))?;
        Ok((items, converted.map_err(|error| conversion_error(&error))?))
    })?;

    let status = cluster.finish(&id, items)?;
    progress.update("Importing", StageProgress { done: total, total });
    outcome.id = id;
    outcome.report = report;
    if status.unaudited {
        outcome.report.findings.push(ImportFinding {
            effect: FindingEffect::NotImported,
            mount: "sys/".to_owned(),
            reason: UNAUDITED_REASON.to_owned(),
            subject: "audit".to_owned(),
        });
        outcome.report.findings.sort_unstable();
    }
    outcome.state = status.state;
    outcome.warnings = status.warnings;
    Ok(())
}

/// Sends batches until the conversion has ended, successfully or not. Returns the number of items
/// sent.
fn send_all(
    cluster: &mut ImportClient,
    id: &str,
    batches: &Receiver<UploadBatch>,
    show_progress: &mut dyn FnMut(),
) -> Result<u64, CliError> {
    let mut sequence = 0;
    let mut items = 0;
    loop {
        match batches.recv_timeout(INTERRUPT_POLL_INTERVAL) {
            Ok(batch) => {
                cluster.send_batch(id, sequence, &batch.json)?;
                sequence += 1;
                items += batch.items;
            }
            Err(RecvTimeoutError::Timeout) => cluster.check_interrupt()?,
            Err(RecvTimeoutError::Disconnected) => return Ok(items),
        }
        show_progress();
    }
}

//! Converts on one thread, and sends the batches from another. Only a few batches are in memory at a time.

use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use strongroom_cli::{Failure, progress::Progress};
use strongroom_import::{Effect, Error, Finding, Item, Options, Report, Sink, Source};
use strongroom_kit::{Text, answer};

use super::{cluster::Cluster, conversion_failed, report::Outcome};

/// Bytes of a batch, unless one item is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Bounds the time of a request: an item may cost the server a command or an HSM call.
const BATCH_ITEMS: usize = 500;
const QUEUED_BATCHES: usize = 2;
/// Between two checks for Ctrl-C while no batch is ready.
const POLL: Duration = Duration::from_millis(200);
/// As much as the main thread has, on which a dry run converts.
const STACK_BYTES: usize = 8 << 20;
const AFTER_FAILURE: &str = "An unfinished import serves no clients. Run the command again to start over, or run \
                             `strongroom operator import -discard`.";
const UNAUDITED: &str = "none of the source's audit devices could be enabled, so REQUESTS ARE NOT AUDITED; enable a device before clients use the cluster";

/// A JSON array of items, which is wiped when it is dropped.
struct Batch {
    json: Bytes,
    items: u64,
}

struct Batcher<'a> {
    items: Vec<Text>,
    bytes: usize,
    queue: SyncSender<Batch>,
    done: &'a AtomicUsize,
}

impl Batcher<'_> {
    fn flush(&mut self) -> Result<(), Error> {
        if self.items.is_empty() {
            return Ok(());
        }
        // It never grows, which would leave a copy behind.
        let mut json = Text::new(Vec::with_capacity(self.bytes + self.items.len() + 1));
        let mut items = 0;
        for item in self.items.drain(..) {
            json.push(if items == 0 { b'[' } else { b',' });
            json.extend_from_slice(&item);
            items += 1;
        }
        json.push(b']');
        self.bytes = 0;
        let json = Bytes::from_owner(json);
        let sent = self.queue.send(Batch { json, items });
        sent.map_err(|_| Error::Stopped)
    }
}

impl Sink for Batcher<'_> {
    fn send(&mut self, item: Item) -> Result<(), Error> {
        let json = answer::text(&item)
            .map_err(|_| Error::Io("failed to encode a record as JSON".to_owned()))?;
        if self.bytes + json.len() > BATCH_BYTES || self.items.len() == BATCH_ITEMS {
            self.flush()?;
        }
        self.bytes += json.len();
        self.items.push(json);
        Ok(())
    }

    fn progress(&mut self, done: usize) {
        self.done.store(done, Ordering::Relaxed);
    }
}

/// Loads `source` into the cluster, and completes `outcome`.
pub(super) fn run(
    cluster: &mut Cluster,
    source: Source,
    options: Options,
    outcome: &mut Outcome,
    progress: &mut Progress<'_>,
) -> Result<(), Failure> {
    cluster.catch_interrupt()?;
    load(cluster, source, options, outcome, progress).map_err(|failure| match failure {
        Failure::Local(why) => Failure::Local(format!("{why}\n\n{AFTER_FAILURE}")),
        Failure::Remote(why) => Failure::Remote(format!("{why}\n\n{AFTER_FAILURE}")),
        Failure::Shown(_) | Failure::Quiet(_) => failure,
    })
}

fn load(
    cluster: &mut Cluster,
    source: Source,
    options: Options,
    outcome: &mut Outcome,
    progress: &mut Progress<'_>,
) -> Result<(), Failure> {
    let id = cluster.begin(&outcome.sha256, &outcome.product, &outcome.product_version)?;
    let (total, done) = (source.record_count() as u64, &AtomicUsize::new(0));
    let (queue, batches) = sync_channel(QUEUED_BATCHES);
    let convert = move || -> Result<Report, Error> {
        let mut batcher = Batcher {
            items: Vec::new(),
            bytes: 0,
            queue,
            done,
        };
        let report = strongroom_import::convert(&source, options, &mut batcher)?;
        batcher.flush()?;
        Ok(report)
    };
    let (items, report) = thread::scope(|scope| -> Result<(u64, Report), Failure> {
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let converter = builder.spawn_scoped(scope, convert);
        let converter = converter
            .map_err(|error| Failure::Local(format!("Error starting a thread: {error}")))?;
        let sent = send_all(cluster, &id, &batches, &mut || {
            progress.show("Importing", done.load(Ordering::Relaxed) as u64, total);
        });
        // Stops the conversion if sending has failed.
        drop(batches);
        let converted = converter.join();
        let items = sent?;
        let converted =
            converted.map_err(|_| Failure::Local("The conversion has crashed.".to_owned()))?;
        Ok((items, converted.map_err(|error| conversion_failed(&error))?))
    })?;
    let status = cluster.finish(&id, items)?;
    progress.show("Importing", total, total);
    (outcome.id, outcome.report) = (id, report);
    if status.unaudited {
        outcome.report.findings.push(Finding {
            effect: Effect::NotImported,
            mount: "sys/".to_owned(),
            reason: UNAUDITED.to_owned(),
            subject: "audit".to_owned(),
        });
        outcome.report.findings.sort_unstable();
    }
    (outcome.state, outcome.warnings) = (status.state, status.warnings);
    Ok(())
}

/// Returns the number of items when the conversion has ended, successfully or not.
fn send_all(
    cluster: &mut Cluster,
    id: &str,
    batches: &Receiver<Batch>,
    show_progress: &mut dyn FnMut(),
) -> Result<u64, Failure> {
    let (mut sequence, mut items) = (0, 0);
    loop {
        match batches.recv_timeout(POLL) {
            Ok(batch) => {
                cluster.send(id, sequence, &batch.json)?;
                sequence += 1;
                items += batch.items;
            }
            Err(RecvTimeoutError::Timeout) => cluster.check_interrupt()?,
            Err(RecvTimeoutError::Disconnected) => return Ok(items),
        }
        show_progress();
    }
}

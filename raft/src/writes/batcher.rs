//! The write batcher: submits proposals to openraft, at once when the log is idle and in batches
//! while it is being written.
//!
//! In: encoded commands. Out: their outcomes from openraft.
//!
//! A proposal that arrives while the log syncs must wait for the next sync anyway. Submitted one by
//! one, each such proposal costs an append here, a message to every follower and an append on each;
//! submitted together they cost that once. A batch is submitted when this node's log has synced
//! since the previous batch and at least half as many proposals wait as are in flight, or when none
//! is in flight any more. So under light load a proposal waits only for the current sync, and under
//! heavy load proposals share messages and syncs.
//!
//! Invariants
//! - A proposal whose caller stops waiting before it is submitted is never submitted, so nothing
//!   was written.
//! - Proposals are submitted in order of arrival, and the wait between two batches is at most
//!   `max_delay`.
//! - The caller's admission control bounds the number of waiting proposals.

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::ready;
use openraft::{impls::OneshotResponder, raft::ClientWriteResult};
use tokio::{
    sync::{
        Notify, OwnedSemaphorePermit,
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::timeout,
};

use crate::{
    disk::log::FlushProgress,
    process::{gather::gather, tasks::TaskSupervisor},
    types::{TypeConfig, command::EncodedCommand},
};

/// Maximum wait between two batches. A sync takes less, unless the disk is unhealthy.
pub(crate) const MAX_BATCH_DELAY: Duration = Duration::from_millis(10);
/// Approximate maximum number of proposals in one batch.
const MAX_BATCH_SIZE: usize = 1024;

type OpenraftWriteResult = ClientWriteResult<TypeConfig>;
pub(crate) type ProposalResponder = OneshotResponder<TypeConfig, OpenraftWriteResult>;

/// A proposal's state is `WAITING`, `CANCELLED`, or the number of the batch in which it was
/// submitted.
const WAITING: u64 = 0;
const CANCELLED: u64 = u64::MAX;

struct QueuedProposal {
    command: EncodedCommand,
    responder: ProposalResponder,
    state: Arc<AtomicU64>,
    /// The proposal's share of the limit on bytes in flight. Held here because a cancelled proposal
    /// still uses memory while it is queued.
    _permit: Arc<OwnedSemaphorePermit>,
}

/// Why a proposal was not queued; nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalQueueError {
    /// The queue is full, because Raft does not keep up.
    Full,
    /// Raft has stopped.
    Stopped,
}

/// Why a proposal has no outcome: Raft has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftStoppedError {
    /// Nothing was written.
    BeforeSubmit,
    /// The command may have been written.
    AfterSubmit,
}

/// The newest batch in which a proposal has received its outcome.
#[derive(Default)]
struct LastFinishedBatch {
    batch: AtomicU64,
    changed: Notify,
}

/// The result of passing a command to openraft.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Submission {
    Accepted,
    /// Nothing was written.
    RaftStopped,
}

/// Submits proposals to openraft in batches. Clones share it.
#[derive(Clone)]
pub(crate) struct WriteBatcher {
    queue: mpsc::Sender<QueuedProposal>,
    finished: Arc<LastFinishedBatch>,
}

impl WriteBatcher {
    /// Spawns the task that passes proposals to `submit`. `flush_progress` changes with every sync
    /// of the log. Up to `capacity` proposals are queued, and the wait between two batches is at
    /// most `max_delay`.
    pub(crate) fn spawn<F>(
        submit: impl Fn(EncodedCommand, ProposalResponder) -> F + Send + Sync + 'static,
        flush_progress: watch::Receiver<FlushProgress>,
        capacity: usize,
        max_delay: Duration,
        tasks: &TaskSupervisor,
    ) -> Self
    where
        F: Future<Output = Submission> + Send,
    {
        let (queue, proposals) = mpsc::channel(capacity);
        let finished = Arc::<LastFinishedBatch>::default();
        let task_finished = Arc::clone(&finished);
        tasks.spawn_critical("write batcher", async move {
            run(proposals, submit, flush_progress, &task_finished, max_delay).await;
        });
        Self { queue, finished }
    }

    /// Queues a command for submission. The batcher holds `permit` until the command leaves the
    /// queue.
    ///
    /// # Errors
    /// If the queue is full or Raft has stopped. Nothing was written.
    pub(crate) fn propose(
        &self,
        command: EncodedCommand,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Result<ProposalTicket, ProposalQueueError> {
        let (responder, receiver) = OneshotResponder::new_pair();
        let state = Arc::<AtomicU64>::default();
        let proposal = QueuedProposal {
            command,
            responder,
            state: Arc::clone(&state),
            _permit: permit,
        };
        self.queue.try_send(proposal).map_err(|error| match error {
            TrySendError::Full(_) => ProposalQueueError::Full,
            TrySendError::Closed(_) => ProposalQueueError::Stopped,
        })?;
        Ok(ProposalTicket {
            receiver,
            state,
            finished: Arc::clone(&self.finished),
        })
    }
}

/// A future that resolves to a proposal's outcome.
pub(crate) struct ProposalTicket {
    receiver: oneshot::Receiver<OpenraftWriteResult>,
    state: Arc<AtomicU64>,
    finished: Arc<LastFinishedBatch>,
}

impl ProposalTicket {
    /// Cancels the proposal unless it was submitted. Returns `true` if it was not, and so never
    /// will be.
    pub(crate) fn try_cancel(&self) -> bool {
        self.state
            .compare_exchange(WAITING, CANCELLED, Ordering::AcqRel, Ordering::Acquire)
            .map_or_else(|state| state == CANCELLED, |_| true)
    }
}

impl Future for ProposalTicket {
    type Output = Result<OpenraftWriteResult, RaftStoppedError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = ready!(Pin::new(&mut self.receiver).poll(context));
        Poll::Ready(match received {
            Ok(outcome) => {
                let batch = self.state.load(Ordering::Acquire);
                if self.finished.batch.fetch_max(batch, Ordering::AcqRel) < batch {
                    self.finished.changed.notify_one();
                }
                Ok(outcome)
            }
            Err(_) if self.try_cancel() => Err(RaftStoppedError::BeforeSubmit),
            Err(_) => Err(RaftStoppedError::AfterSubmit),
        })
    }
}

async fn run<F>(
    mut proposals: mpsc::Receiver<QueuedProposal>,
    submit: impl Fn(EncodedCommand, ProposalResponder) -> F + Send + Sync,
    mut flush_progress: watch::Receiver<FlushProgress>,
    finished: &LastFinishedBatch,
    max_delay: Duration,
) where
    F: Future<Output = Submission> + Send,
{
    let mut pending = Vec::new();
    let mut in_flight = InFlightBatches::default();
    // Proposals received while waiting for the previous batch are submitted even if no more arrive.
    while !pending.is_empty() || proposals.recv_many(&mut pending, MAX_BATCH_SIZE).await > 0 {
        // Let the other runnable tasks run first, so that their proposals join this batch.
        gather(&mut proposals, &mut pending, MAX_BATCH_SIZE).await;

        let batch = in_flight.newest_batch + 1;
        let mut submitted = 0;
        flush_progress.mark_unchanged();
        for proposal in pending.drain(..) {
            let claimed = proposal.state.compare_exchange(
                WAITING,
                batch,
                Ordering::AcqRel,
                Ordering::Acquire,
            );
            if claimed.is_err() {
                continue;
            }
            if submit(proposal.command, proposal.responder).await == Submission::RaftStopped {
                // Raft has stopped permanently, so later proposals would fail too.
                proposal.state.store(CANCELLED, Ordering::Release);
                return;
            }
            submitted += 1;
        }
        if submitted == 0 {
            continue;
        }
        in_flight.push(batch, submitted);

        // Wait until the next batch is due. `next_batch_due` yields `false` if the batcher must
        // exit.
        let mut has_synced = false;
        let next_batch_due = async {
            loop {
                tokio::select! {
                    changed = flush_progress.changed() => match changed {
                        Ok(()) => has_synced = true,
                        // The log has closed, so nothing more can be submitted.
                        Err(_) => return false,
                    },
                    () = finished.changed.notified() => {}
                    received = proposals.recv_many(&mut pending, MAX_BATCH_SIZE), if has_synced && pending.len() < MAX_BATCH_SIZE => {
                        if received == 0 {
                            return false;
                        }
                    }
                }
                in_flight.finish_through(finished.batch.load(Ordering::Acquire));
                let waiting = pending.len() + proposals.len();
                let has_enough = waiting > 0 && waiting * 2 >= in_flight.proposal_count;
                if in_flight.proposal_count == 0 || (has_synced && has_enough) {
                    return true;
                }
            }
        };
        if matches!(timeout(max_delay, next_batch_due).await, Ok(false)) {
            return;
        }
    }
}

/// Proposals that were submitted and have no outcome yet.
#[derive(Default)]
struct InFlightBatches {
    /// Oldest first.
    batches: VecDeque<SubmittedBatch>,
    /// Total number of proposals in `batches`.
    proposal_count: usize,
    /// Number of the last submitted batch.
    newest_batch: u64,
}

struct SubmittedBatch {
    number: u64,
    proposal_count: usize,
}

impl InFlightBatches {
    /// Records a newly submitted batch.
    fn push(&mut self, batch: u64, proposals: usize) {
        self.newest_batch = batch;
        self.batches.push_back(SubmittedBatch {
            number: batch,
            proposal_count: proposals,
        });
        self.proposal_count += proposals;
    }

    /// Marks `last_batch` and all earlier batches as finished. Outcomes arrive in order, except for
    /// rejections: a node that rejects a proposal is not the leader, and writes nothing.
    fn finish_through(&mut self, last_batch: u64) {
        while let Some(oldest) = self.batches.front()
            && oldest.number <= last_batch
        {
            self.proposal_count -= oldest.proposal_count;
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use openraft::{errors::ForwardToLeader, raft::responder::Responder as _};
    use parking_lot::Mutex;
    use tokio::sync::Semaphore;

    use super::*;

    const QUEUE_CAPACITY: usize = 8;
    const PERMITS: usize = 16;
    const NEVER: Duration = Duration::from_secs(3600);

    /// A batcher whose proposals end up in a list, and the log's progress.
    struct Fixture {
        batcher: WriteBatcher,
        submitted: Arc<Mutex<Vec<(EncodedCommand, ProposalResponder)>>>,
        durable: watch::Sender<FlushProgress>,
        tasks: TaskSupervisor,
        admission: Arc<Semaphore>,
    }

    impl Fixture {
        fn new(raft_accepts: bool, max_delay: Duration) -> Self {
            let submitted = Arc::<Mutex<Vec<(EncodedCommand, ProposalResponder)>>>::default();
            let recorded = Arc::clone(&submitted);
            let tasks = TaskSupervisor::default();
            let (flush_progress, progress) = watch::channel(FlushProgress::default());
            let batcher = WriteBatcher::spawn(
                move |command, responder| {
                    if !raft_accepts {
                        return std::future::ready(Submission::RaftStopped);
                    }
                    recorded.lock().push((command, responder));
                    std::future::ready(Submission::Accepted)
                },
                progress,
                QUEUE_CAPACITY,
                max_delay,
                &tasks,
            );
            Self {
                batcher,
                submitted,
                durable: flush_progress,
                tasks,
                admission: Arc::new(Semaphore::new(PERMITS)),
            }
        }

        fn try_propose(&self, name: &'static str) -> Result<ProposalTicket, ProposalQueueError> {
            let command = EncodedCommand(Bytes::from_static(name.as_bytes()));
            let permit = Arc::clone(&self.admission).try_acquire_owned().unwrap();
            self.batcher.propose(command, Arc::new(permit))
        }

        fn propose(&self, name: &'static str) -> ProposalTicket {
            self.try_propose(name).unwrap()
        }

        /// The submitted commands, in order.
        async fn submitted(&self) -> Vec<Bytes> {
            // The runtime has one thread, so every ready task has run after these yields.
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            self.submitted
                .lock()
                .iter()
                .map(|(c, _)| c.0.clone())
                .collect()
        }

        fn reject_as_not_leader(&self, at: usize) {
            let (_, responder) = self.submitted.lock().remove(at);
            responder.on_complete(Err(ForwardToLeader::empty().into()));
        }

        fn sync(&self) {
            self.durable
                .send_modify(|progress| progress.durable_change += 1);
        }
    }

    #[tokio::test]
    async fn proposals_that_arrive_during_a_sync_are_submitted_when_it_ends() {
        let fixture = Fixture::new(true, NEVER);
        let _first = fixture.propose("a");
        assert_eq!(
            fixture.submitted().await,
            ["a"],
            "a proposal is submitted at once if the log is idle"
        );
        let _more = [fixture.propose("b"), fixture.propose("c")];
        assert_eq!(fixture.submitted().await, ["a"]);
        fixture.sync();
        assert_eq!(fixture.submitted().await, ["a", "b", "c"]);
    }

    #[tokio::test]
    async fn after_a_sync_a_batch_needs_half_as_many_proposals_as_are_in_flight() {
        let fixture = Fixture::new(true, NEVER);
        let mut tickets: Vec<_> = ["a", "b", "c", "d"]
            .map(|name| fixture.propose(name))
            .into();
        assert_eq!(fixture.submitted().await.len(), 4);
        fixture.sync();
        tickets.push(fixture.propose("e"));
        assert_eq!(
            fixture.submitted().await.len(),
            4,
            "one proposal stays queued while four are in flight"
        );
        tickets.push(fixture.propose("f"));
        assert_eq!(fixture.submitted().await, ["a", "b", "c", "d", "e", "f"]);
        fixture.sync();
        tickets.push(fixture.propose("g"));
        assert_eq!(
            fixture.submitted().await.len(),
            6,
            "one proposal stays queued while six are in flight"
        );
        fixture.reject_as_not_leader(0);
        assert!(tickets.remove(0).await.unwrap().is_err());
        assert_eq!(fixture.submitted().await, ["b", "c", "d", "e", "f", "g"]);
    }

    #[tokio::test]
    async fn a_proposal_is_submitted_after_the_maximum_delay() {
        let fixture = Fixture::new(true, Duration::from_millis(1));
        let _first = fixture.propose("a");
        assert_eq!(fixture.submitted().await, ["a"]);
        let _second = fixture.propose("b");
        while fixture.submitted().await.len() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn an_outcome_ends_the_wait_for_its_batch_only() {
        let fixture = Fixture::new(true, NEVER);
        let first = fixture.propose("a");
        assert_eq!(fixture.submitted().await, ["a"]);
        fixture.sync();
        let second = fixture.propose("b");
        let _third = fixture.propose("c");
        assert_eq!(fixture.submitted().await, ["a", "b", "c"]);
        let _fourth = fixture.propose("d");
        fixture.reject_as_not_leader(0);
        assert!(first.await.unwrap().is_err());
        assert_eq!(
            fixture.submitted().await,
            ["b", "c"],
            "rejecting a batch that is already synced must not submit `d`"
        );
        fixture.reject_as_not_leader(0);
        assert!(second.await.unwrap().is_err());
        assert_eq!(fixture.submitted().await, ["c", "d"]);
    }

    #[tokio::test]
    async fn a_cancelled_proposal_is_never_submitted() {
        let fixture = Fixture::new(true, NEVER);
        let first = fixture.propose("a");
        assert_eq!(fixture.submitted().await, ["a"]);
        assert!(
            !first.try_cancel(),
            "a submitted proposal cannot be cancelled"
        );
        let second = fixture.propose("b");
        let _third = fixture.propose("c");
        assert!(second.try_cancel());
        drop(second);
        assert_eq!(
            fixture.admission.available_permits(),
            PERMITS - 2,
            "the cancelled `b` and `c` still hold permits; the submitted `a` does not"
        );
        fixture.sync();
        assert_eq!(fixture.submitted().await, ["a", "c"]);
        assert_eq!(fixture.admission.available_permits(), PERMITS);
    }

    #[tokio::test]
    async fn a_full_queue_is_reported_as_full_rather_than_stopped() {
        let fixture = Fixture::new(true, NEVER);
        let _first = fixture.propose("a");
        assert_eq!(fixture.submitted().await, ["a"]);
        let _waiting: Vec<_> = (0..QUEUE_CAPACITY).map(|_| fixture.propose("b")).collect();
        assert!(matches!(
            fixture.try_propose("c"),
            Err(ProposalQueueError::Full)
        ));
    }

    #[tokio::test]
    async fn a_stop_error_says_whether_the_proposal_was_submitted() {
        let fixture = Fixture::new(true, NEVER);
        let submitted = fixture.propose("a");
        assert_eq!(fixture.submitted().await, ["a"]);
        let waiting = fixture.propose("b");
        fixture.tasks.closing.cancel();
        assert_eq!(waiting.await.unwrap_err(), RaftStoppedError::BeforeSubmit);
        fixture.submitted.lock().clear();
        assert_eq!(submitted.await.unwrap_err(), RaftStoppedError::AfterSubmit);
        let late = fixture.try_propose("c");
        assert!(matches!(late, Err(ProposalQueueError::Stopped)));

        let stopped = Fixture::new(false, NEVER);
        let ticket = stopped.propose("a");
        assert!(stopped.submitted().await.is_empty());
        // The proposal that found Raft stopped may be reported as submitted; later ones never are.
        assert!(ticket.await.is_err());
        let late = stopped.try_propose("b");
        assert!(matches!(late, Err(ProposalQueueError::Stopped)));
    }
}

//! A command on its way into the log: admission, batching, and forwarding to the leader.
//!
//! Invariants
//! - A proposal's outcome is one of: nothing written, committed, unknown, fatal.
//! - The bytes in flight are bounded, also those whose proposer no longer waits.

pub(crate) mod batcher;
mod forward;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use openraft::errors::{ClientWriteError, ForwardReason};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::timeout_at,
};

use crate::{
    health::vitals::{Refusal, Vitals},
    net::{cluster::Cluster, role::Role},
    process::{
        metrics::{instruments, seconds},
        runtime::Instant,
        tasks::Tasks,
    },
    types::{
        command::{Applied, Command, Encoded},
        error::ProposeError,
    },
    writes::batcher::{NotQueued, Stopped, Ticket, WriteBatcher},
};

/// Bytes of commands proposed here that may wait for their outcome; beyond that proposals get `Busy`.
const MAX_IN_FLIGHT: usize = 256 << 20;
/// Admission is counted in units of this many bytes.
const UNIT: usize = 1 << 10;
/// Units of admission a node has.
const ADMISSION: usize = MAX_IN_FLIGHT / UNIT;
/// Largest value that [`crate::Options::max_entry_size`] may have: an append frame holds a chunk and one such entry.
pub(crate) const MAX_ENTRY_SIZE: usize = 4 << 20;

/// Proposes commands.
pub(crate) struct Writes {
    cluster: Cluster,
    vitals: Arc<Vitals>,
    role: watch::Receiver<Role>,
    max_entry_size: usize,
    in_flight: Arc<Semaphore>,
    batcher: WriteBatcher,
    clock: ArcSwapOption<fn() -> u64>,
    tasks: Tasks,
}

impl Writes {
    pub(crate) fn new(
        cluster: Cluster,
        vitals: Arc<Vitals>,
        role: watch::Receiver<Role>,
        max_entry_size: usize,
        tasks: Tasks,
    ) -> Self {
        let own = cluster.core.clone();
        let batcher = WriteBatcher::spawn(
            move |command, responder| {
                let core = own.clone();
                async move { core.client_write_ff(command, Some(responder)).await.is_ok() }
            },
            cluster.log.progress(),
            ADMISSION,
            batcher::LONGEST,
            &tasks,
        );
        Self {
            cluster,
            vitals,
            role,
            max_entry_size,
            in_flight: Arc::new(Semaphore::new(ADMISSION)),
            batcher,
            clock: ArcSwapOption::empty(),
            tasks,
        }
    }

    /// See [`crate::Raft::stamp_commands`].
    pub(crate) fn set_clock(&self, clock: Option<fn() -> u64>) {
        self.clock.store(clock.map(Arc::new));
    }

    /// With this node's time, if it stamps commands. Returns that time too.
    fn encode(&self, command: Command) -> (Encoded, u64) {
        let time_ms = self.clock.load().as_deref().map_or(0, |clock| clock());
        (command.encode_timed(time_ms), time_ms)
    }

    /// Bytes of proposals that wait for their outcome.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        ADMISSION.saturating_sub(self.in_flight.available_permits()) * UNIT
    }

    /// See [`crate::Raft::propose`].
    pub(crate) async fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        command.check_answer()?;
        // A restored row may be as large as another cluster's entries were.
        let max = match command.restore_step() {
            Some(_) => MAX_ENTRY_SIZE,
            None => self.max_entry_size,
        };
        self.propose_encoded(self.encode(command), max, deadline)
            .await
    }

    /// See [`crate::Raft::propose_maintenance`].
    pub(crate) async fn propose_maintenance(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        command.check_answer()?;
        self.propose_encoded(self.encode(command), MAX_ENTRY_SIZE, deadline)
            .await
    }

    /// See [`crate::Raft::propose`]; `max`: largest size, bytes.
    pub(crate) async fn propose_encoded(
        &self,
        (encoded, time_ms): (Encoded, u64),
        max: usize,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let len = encoded.len_without(time_ms);
        if len > max {
            instruments().refused_size.increment(1);
            return Err(ProposeError::TooLarge { len, max });
        }
        if Instant::now() >= deadline {
            return Err(ProposeError::Busy);
        }
        let units = u32::try_from(len / UNIT + 1).unwrap_or(u32::MAX);
        match self.vitals.refusal() {
            None => {}
            Some(Refusal::Room) => {
                instruments().refused_room.increment(1);
                return Err(ProposeError::NoRoom);
            }
            Some(Refusal::Backlog) => {
                instruments().refused_busy.increment(1);
                return Err(ProposeError::Busy);
            }
        }
        let in_flight = Arc::clone(&self.in_flight);
        let admitted = in_flight
            .try_acquire_many_owned(units)
            .map(Arc::new)
            .map_err(|_| {
                instruments().refused_busy.increment(1);
                ProposeError::Busy
            })?;
        let began = Instant::now();
        // Directly after an election the leader's lease is not confirmed yet; one heartbeat confirms it.
        let patience = Instant::now() + self.cluster.timing.heartbeat;
        loop {
            match self.propose_once(&encoded, &admitted, deadline).await {
                Err(ProposeError::NoQuorum) if Instant::now() < patience.min(deadline) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Ok(applied) => {
                    instruments().commit.record(seconds(began.elapsed()));
                    return Ok(applied);
                }
                result => return result,
            }
        }
    }

    async fn propose_once(
        &self,
        encoded: &Encoded,
        admitted: &Arc<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let queued = self.batcher.propose(encoded.clone(), Arc::clone(admitted));
        let ticket = match queued {
            Ok(ticket) => ticket,
            Err(NotQueued::Full) => return Err(ProposeError::Busy),
            Err(NotQueued::Stopped) => return Err(self.stopped(Stopped::Before)),
        };
        let mut pending = Pending {
            ticket: Some(ticket),
            admitted,
        };
        let outcome = tokio::select! {
            biased;
            outcome = timeout_at(deadline, pending.outcome()) => {
                outcome.map_err(|_| ProposeError::Busy)
            }
            leader = self.replaced() => Err(ProposeError::NotLeader { leader }),
        };
        match outcome {
            Err(nothing_written) if pending.give_up() => Err(nothing_written),
            Err(_) => Err(ProposeError::Unknown),
            Ok(Err(stopped)) => Err(self.stopped(stopped)),
            Ok(Ok(Ok(response))) => Ok(response.data),
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => Err(match forward.reason {
                ForwardReason::LeaseExpired => ProposeError::NoQuorum,
                ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                    ProposeError::NotLeader {
                        leader: forward.leader_id,
                    }
                }
            }),
            Ok(Ok(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ))) => Err(ProposeError::Unknown),
        }
    }

    /// Resolves when another node has led for a while. By then openraft has said what became of the proposals that were made here,
    /// unless it waits for the disk to save its vote.
    async fn replaced(&self) -> Option<u64> {
        let own = self.cluster.raft_id;
        let by_another = |role: &Role| role.leader.is_some_and(|leader| leader != own);
        let mut role = self.role.clone();
        loop {
            if role.wait_for(by_another).await.is_err() {
                // Raft stops, which the proposal learns by itself.
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(self.cluster.timing.election_min).await;
            let now = *self.role.borrow();
            if by_another(&now) {
                return now.leader;
            }
        }
    }

    fn stopped(&self, stopped: Stopped) -> ProposeError {
        match stopped {
            Stopped::Meanwhile => ProposeError::Unknown,
            Stopped::Before if self.tasks.closing.is_cancelled() => {
                ProposeError::NotLeader { leader: None }
            }
            Stopped::Before => ProposeError::Fatal("Raft has stopped".to_owned()),
        }
    }
}

/// A proposal in flight. When nobody waits for its outcome any more it still counts as in flight until it has one: what may
/// yet be applied is bounded, not only what is waited for.
struct Pending<'a> {
    ticket: Option<Ticket>,
    admitted: &'a Arc<OwnedSemaphorePermit>,
}

impl Pending<'_> {
    async fn outcome(&mut self) -> <Ticket as Future>::Output {
        match &mut self.ticket {
            None => std::future::pending().await,
            Some(ticket) => {
                let outcome = ticket.await;
                self.ticket = None;
                outcome
            }
        }
    }

    /// See [`Ticket::give_up`].
    fn give_up(&mut self) -> bool {
        let given_up = self.ticket.as_ref().is_some_and(Ticket::give_up);
        if given_up {
            self.ticket = None;
        }
        given_up
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.give_up() {
            return;
        }
        let Some(ticket) = self.ticket.take() else {
            return;
        };
        let admitted = Arc::clone(self.admitted);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                drop(ticket.await);
                drop(admitted);
            });
        }
    }
}

//! The node: openraft, its stores and its network behind one handle.
//!
//! In: commands, reads, membership and leadership transfers. Out: outcomes told apart by what the caller does next.
//!
//! Invariants
//! - A proposal's outcome is one of: nothing written, committed, unknown, fatal.
//! - A read index is never answered from local knowledge alone, unless this node is the only voter.
//! - Every wait ends at the caller's deadline, but for reads of the state, which wait for the disk and end when they are dropped.

mod call_handler;
mod changes;
mod integrity;
mod restore;
mod role_tracker;
pub(crate) mod start;
pub(crate) mod survey;

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::{
    async_runtime::WatchReceiver as _,
    errors::{InitializeError as CoreInitializeError, RaftError},
};
use tokio::{sync::watch, time::timeout_at};
use tokio_util::task::TaskTracker;

use crate::{
    disk::{
        DirLock,
        identity::RaftIdentity,
        rocks::DatabaseSize,
        state::{RaftState, SnapshotStats},
    },
    health::{compaction::SnapshotOptions, vitals::FreeSpace},
    integrity::IntegrityMonitor,
    members::{
        MembershipManager,
        autopilot::AutopilotStatus,
        plan::{RaftAutopilotSettings, TransferTarget},
        reconcile,
        reconcile::AutopilotIntervals,
        transfer::transfer,
    },
    net::{
        Dialer, PeerStream,
        cluster::{ClusterHandle, known_leader},
        role::{RaftRole, RaftTimeouts, dial_leader},
    },
    process::{lock, now, runtime::spawn_blocking, tasks::TaskSupervisor},
    reads::{ReadIndex, batcher::ReadIndexError, local::LocalStateReader},
    types::{
        OpenraftMetrics, PeerInfo, age,
        command::{Applied, Command},
        error::{
            DialError, InitializeError, MembershipError, ProposeError, ReadError, StateError,
            TransferError,
        },
    },
    writes::CommandProposer,
};

/// How a node takes part.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// As saved in the data directory.
    pub identity: RaftIdentity,
    /// What the cluster keeps on record about this node.
    pub me: PeerInfo,
    /// Scales every time-out; 1 is for a local network and fast disks. 1 to 10.
    pub multiplier: u32,
    /// Largest encoded command, bytes; at most 4 MiB.
    pub max_entry_size: usize,
    /// Bytes to keep free on the data directory's disk; `None`: 2 % of it, 96 MiB to 1 GiB.
    pub min_free_disk: Option<u64>,
    /// When to take snapshots, and how much log to keep.
    pub snapshots: SnapshotOptions,
    /// How often autopilot looks and acts.
    pub pace: AutopilotIntervals,
}

/// Who is to lead next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextLeader {
    /// The best one that is eligible.
    Best,
    /// The best one; one that is marked ineligible is better than nobody.
    Anybody,
    /// The node of this name.
    Named(String),
}

/// One member as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMemberStatus {
    /// Its Raft id.
    pub raft_id: u64,
    /// What the cluster has on record about it.
    pub info: PeerInfo,
    /// Whether its vote counts. While a change is in progress: whether it counted before and will after.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// How long ago it last answered this node; only on the leader, and never for the leader itself.
    pub last_ack: Option<Duration>,
    /// The last entry known to be on it; only on the leader.
    pub matched: Option<u64>,
}

/// A node's view of itself and the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// This node's Raft id.
    pub raft_id: u64,
    /// Current term.
    pub term: u64,
    /// The leader's Raft id, if known.
    pub leader: Option<u64>,
    /// See [`RaftRole::is_ready_leader`].
    pub is_ready_leader: bool,
    /// When this node became a ready leader, milliseconds since the Unix epoch; only while it is one.
    pub leader_since_ms: Option<u64>,
    /// Highest log index known to be committed.
    pub committed: u64,
    /// Log index up to which this node has applied.
    pub applied: u64,
    /// Index of the last entry in this node's log.
    pub last_log: u64,
    /// Every member, by Raft id.
    pub members: Vec<RaftMemberStatus>,
    /// Log index of the membership.
    pub membership_index: u64,
}

/// What a node holds, for its operator; see [`Raft::usage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftResourceUsage {
    /// Bytes of proposals that wait for their outcome.
    pub in_flight_bytes: usize,
    /// Bytes of the log's files.
    pub log_bytes: u64,
    /// The state's database.
    pub state: DatabaseSize,
}

/// A running Raft node. Clones share it.
#[derive(Clone)]
pub struct Raft(Arc<RaftInner>);

struct RaftInner {
    cluster: ClusterHandle,
    pub(crate) members: MembershipManager,
    pub(crate) read_index: ReadIndex,
    state: Arc<RaftState>,
    reads: LocalStateReader,
    options: RaftOptions,
    dialer: Option<Arc<Dialer>>,
    role: watch::Receiver<RaftRole>,
    leader_since_ms: Arc<AtomicU64>,
    /// See [`Raft::hold_changes`].
    change_stream_hold: Arc<AtomicU64>,
    guest_protocol: crate::net::guest::SharedGuestProtocol,
    writes: Arc<CommandProposer>,
    integrity: Arc<IntegrityMonitor>,
    tasks: TaskSupervisor,
    /// openraft's part of the stores' users.
    store_users: TaskTracker,
    dir_lock: Mutex<Option<DirLock>>,
    is_closed: tokio::sync::Mutex<bool>,
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Raft(node {})", self.0.options.identity.raft_id)
    }
}

impl Raft {
    /// Whether the node has neither a log nor a vote: it can make a cluster, or join one.
    #[must_use]
    pub fn is_pristine(&self) -> bool {
        self.0.cluster.log.is_pristine()
    }

    /// Makes a cluster whose only member is this node.
    ///
    /// # Errors
    /// `NotPristine` when it already takes part in one.
    pub async fn initialize(&self) -> Result<(), InitializeError> {
        let own_member = (self.0.options.identity.raft_id, self.0.options.me.clone());
        match self
            .0
            .cluster
            .raft_core
            .initialize(BTreeMap::from([own_member]))
            .await
        {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(
                CoreInitializeError::NotAllowed(_) | CoreInitializeError::NotInMembers(_),
            )) => Err(InitializeError::NotPristine),
            Err(RaftError::Fatal(fatal)) => Err(InitializeError::Fatal(fatal.to_string())),
        }
    }

    /// Replicates and applies `command`; only the leader can.
    ///
    /// # Errors
    /// `Unknown` and `Fatal` after the command may have been written; all others mean that nothing was.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        self.0.writes.propose(command, deadline.into()).await
    }

    /// As [`Raft::propose`], up to the largest entry that any node accepts: for the server's own work, which a low
    /// [`RaftOptions::max_entry_size`] must not stop.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub async fn propose_maintenance(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let writes = &self.0.writes;
        writes.propose_maintenance(command, deadline.into()).await
    }

    /// The largest command that [`Raft::propose`] takes, bytes.
    #[must_use]
    pub fn max_entry_size(&self) -> usize {
        self.0.options.max_entry_size
    }

    /// As [`Raft::propose`], on any node: one that does not lead has the leader do it.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub async fn propose_anywhere(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        self.0
            .writes
            .propose_anywhere(command, deadline.into())
            .await
    }

    /// A log index that covers every write acknowledged, anywhere in the cluster, before this call. On any node.
    ///
    /// # Errors
    /// `NoQuorum` when no leader confirmed one before `deadline`.
    pub async fn read_index(&self, deadline: Instant) -> Result<u64, ReadError> {
        loop {
            // Probes are bounded by themselves; a timer per read costs as much as the read's share of a probe.
            let max_probe_time = self.0.cluster.timing.election_max * 3;
            let result = if deadline.saturating_duration_since(now()) > max_probe_time {
                Ok(self.0.read_index.get().await)
            } else {
                timeout_at(deadline.into(), self.0.read_index.get()).await
            };
            match result {
                Ok(Ok(index)) => return Ok(index),
                Ok(Err(ReadIndexError::Fatal(reason))) => return Err(ReadError::Fatal(reason)),
                Ok(Err(ReadIndexError::NoLeader | ReadIndexError::NoQuorum)) => {}
                Err(_) => return Err(ReadError::NoQuorum),
            }
            let mut role = self.watch();
            role.mark_unchanged();
            if self.0.tasks.closing.is_cancelled() || now() >= deadline {
                return Err(ReadError::NoQuorum);
            }
            // A leader may be known any moment; the question is asked again unless Raft has stopped.
            let retry_delay = Duration::from_millis(20).min(deadline - now());
            if let Ok(Err(_stopped)) = tokio::time::timeout(retry_delay, role.changed()).await {
                return Err(ReadError::NoQuorum);
            }
        }
    }

    /// Whether no other node has led since this one began to lead in `term`, up to this call at least: what was read from this node's
    /// state before the call was then as new as a linearizable read.
    ///
    /// # Errors
    /// `NoQuorum` when nobody could tell before `deadline`.
    pub async fn has_led_since(&self, term: u64, deadline: Instant) -> Result<bool, ReadError> {
        let mut role = self.watch();
        let deposed = role.wait_for(|role| !role.is_ready_leader || role.term != term);
        let read = async {
            let index = self.read_index(deadline).await?;
            self.wait_applied(index, deadline).await
        };
        tokio::select! {
            read = read => read?,
            _ = deposed => return Ok(false),
        }
        // Another leader begins with an entry of its own term, and the index covers it.
        Ok(self.0.state.applied_term() == term)
    }

    /// Returns once this node has applied `index`.
    ///
    /// # Errors
    /// `NoQuorum` when it has not by `deadline`.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), ReadError> {
        if self.0.state.applied() >= index {
            return Ok(());
        }
        let mut position = self.0.state.position();
        let reached =
            position.wait_for(|position| position.applied.map_or(0, |id| id.index) >= index);
        tokio::select! {
            reached = timeout_at(deadline.into(), reached) => match reached {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) | Err(_) => Err(ReadError::NoQuorum),
            },
            () = self.0.tasks.closing.cancelled() => Err(ReadError::NoQuorum),
        }
    }

    /// As [`RaftState::get_at`]; other work goes on while the disk is read.
    ///
    /// # Errors
    /// Those of [`RaftState::get_at`].
    pub async fn get_at(
        &self,
        restores: u64,
        key: &[u8],
    ) -> Result<Option<(u64, Bytes)>, StateError> {
        self.0.reads.get_at(restores, key).await
    }

    /// As [`RaftState::keys_at`]; other work goes on while the disk is read.
    ///
    /// # Errors
    /// Those of [`RaftState::keys_at`].
    pub async fn keys_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StateError> {
        self.0.reads.keys_at(restores, prefix, after, limit).await
    }

    /// As [`RaftState::walk_at`]; other work goes on meanwhile. The walk ends when `visit` says so, not when nobody waits for it.
    ///
    /// # Errors
    /// Those of [`RaftState::walk_at`].
    pub async fn walk_at(
        &self,
        restores: u64,
        prefix: &[u8],
        visit: impl FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send + 'static,
    ) -> Result<(), StateError> {
        self.0.reads.walk_at(restores, prefix, visit).await
    }

    /// As [`RaftState::mod_index`]; other work goes on while the disk is read.
    ///
    /// # Errors
    /// Those of [`RaftState::mod_index`].
    pub async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StateError> {
        self.0.reads.mod_index(key).await
    }

    /// As [`RaftState::outcome`]; other work goes on while the disk is read. What a leader that is ready does not know has not been applied,
    /// and will not be unless it was proposed on that node.
    ///
    /// # Errors
    /// Those of [`RaftState::outcome`].
    pub async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<Applied>, StateError> {
        self.0.reads.outcome(request_id).await
    }

    /// The log indexes and [answers](crate::Command::answer) of up to `limit` commands after `index` whose outcomes are stored.
    ///
    /// # Errors
    /// Those of [`RaftState::outcome`].
    pub async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StateError> {
        self.0.reads.responses_after(index, limit).await
    }

    /// Local reads of the state.
    #[must_use]
    pub fn state(&self) -> Arc<RaftState> {
        Arc::clone(&self.0.state)
    }

    /// What this node did with snapshots since it started. Cheap and never waits.
    #[must_use]
    pub fn snapshot_stats(&self) -> SnapshotStats {
        let newest = self.0.state.snapshots.newest();
        let last = newest.map_or(0, |newest| newest.index());
        let purged = self.0.cluster.log.last_purged().map_or(0, |id| id.index);
        self.0.state.counters.stats(last, purged)
    }

    /// This node's view of itself and the cluster. Cheap and never waits.
    #[must_use]
    pub fn status(&self) -> RaftNodeStatus {
        let role = *self.0.role.borrow();
        let since = self.0.leader_since_ms.load(Ordering::Relaxed);
        let applied = self.0.state.applied();
        let raft_id = self.0.options.identity.raft_id;
        let timing = self.0.cluster.timing;
        let has_leader = self.0.cluster.has_leader();
        self.0.cluster.metrics(|metrics| RaftNodeStatus {
            raft_id,
            term: metrics.current_term,
            leader: known_leader(metrics, timing).filter(|_| has_leader),
            is_ready_leader: role.is_ready_leader && metrics.state.is_leader(),
            leader_since_ms: role.is_ready_leader.then_some(since),
            committed: committed_index(metrics).max(applied),
            applied,
            last_log: metrics.last_log_index.unwrap_or(0),
            members: member_statuses(metrics, timing),
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index),
        })
    }

    /// Log index up to which this node knows entries to be committed, applied here or not: whatever is proposed from now on comes
    /// behind it. Cheap.
    #[must_use]
    pub fn committed(&self) -> u64 {
        let committed_so_far = self.0.cluster.metrics(committed_index);
        committed_so_far.max(self.0.state.applied())
    }

    /// The part this node plays now. Cheap.
    #[must_use]
    pub fn role(&self) -> RaftRole {
        *self.0.role.borrow()
    }

    /// Whether there is a leader as far as this node can tell, if need be from what it heard five election time-outs ago:
    /// `false` on a node that is cut off, and on all nodes of a cluster that has lost its quorum. A node that leads alone is
    /// never without.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.0.cluster.has_leader()
    }

    /// The `api_addr` on record of member `raft_id`. Cheap.
    #[must_use]
    pub fn api_addr(&self, raft_id: u64) -> Option<String> {
        self.0.dialer.as_ref()?.directory.api_addr(raft_id)
    }

    /// What the node holds at this moment, for its operator.
    #[must_use]
    pub fn usage(&self) -> RaftResourceUsage {
        RaftResourceUsage {
            in_flight_bytes: self.0.writes.in_flight_bytes(),
            log_bytes: self.0.cluster.log.size_bytes(),
            state: self.0.state.database_size(),
        }
    }

    /// Whether this node falls behind and knows it: its disk is so full that it takes no log entries, or hangs; or it is a damaged follower.
    #[must_use]
    pub fn is_falling_behind(&self) -> bool {
        let health = self.0.members.vitals.health();
        health.free_space == FreeSpace::Critical
            || health.is_disk_hung()
            || (health.damaged && !self.0.cluster.is_leading())
    }

    /// The part this node plays, now and whenever it changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<RaftRole> {
        self.0.role.clone()
    }

    /// Admits a new node: gives it a Raft id that was never used, and adds it as a learner. The leader promotes it when
    /// it has caught up, unless it is a non-voter; a voter of the same name leaves in the same change.
    ///
    /// # Errors
    /// Only the leader can; `InProgress` and `NoQuorum` are worth another try.
    pub async fn add_node(&self, info: PeerInfo) -> Result<u64, MembershipError> {
        let timeout = self.0.cluster.timing.election_max * 5;
        tokio::time::timeout(timeout, reconcile::add_node(&self.0.members, info))
            .await
            .unwrap_or(Err(MembershipError::NoQuorum))
    }

    /// Puts this node's addresses and version on record, if they have changed. On any node.
    ///
    /// # Errors
    /// `NotLeader` and `NoQuorum` are worth another try; `Refused` says why not.
    pub async fn announce(&self, info: PeerInfo) -> Result<(), MembershipError> {
        let timeout = self.0.cluster.timing.election_max * 5;
        tokio::time::timeout(timeout, self.0.members.announce(info))
            .await
            .unwrap_or(Err(MembershipError::NoQuorum))
    }

    /// A mutually authenticated connection to `leader`, for protocol `alpn`.
    ///
    /// # Errors
    /// See [`DialError`]; nothing was sent in any case. `LeadsNoMore` as soon as this node knows of another leader, or of none.
    pub async fn dial_leader(
        &self,
        leader: u64,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        let dialer = self.0.dialer.as_ref().ok_or(DialError::NoNetwork)?;
        dial_leader(self.watch(), leader, dialer.connect(leader, alpn)).await
    }

    /// The same for any member, whoever leads.
    ///
    /// # Errors
    /// See [`DialError`]; nothing was sent in any case.
    pub async fn dial_member(
        &self,
        member: u64,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        let dialer = self.0.dialer.as_ref().ok_or(DialError::NoNetwork)?;
        dialer.connect(member, alpn).await
    }

    /// Transfers leadership and waits until another node leads.
    ///
    /// # Errors
    /// Why there is nobody to hand it to, or why the named node cannot lead: nothing has changed then. `TimedOut` at the
    /// deadline.
    pub async fn transfer_leader(
        &self,
        to: NextLeader,
        deadline: Instant,
    ) -> Result<(), TransferError> {
        let target = match to {
            NextLeader::Best => TransferTarget::BestEligible,
            NextLeader::Anybody => TransferTarget::AnyVoter,
            NextLeader::Named(name) => TransferTarget::Named(name),
        };
        if self.status().leader != Some(self.0.options.identity.raft_id) {
            return Err(TransferError::NotLeader);
        }
        transfer(&self.0.members, self.watch(), &target, deadline.into()).await
    }

    /// What the operator wants of autopilot. To be told on every node, or at least on the leader whenever it becomes
    /// one: until then autopilot does nothing that the operator might have forbidden.
    pub fn set_autopilot(&self, settings: RaftAutopilotSettings) {
        self.0.members.tracker.set_settings(settings);
    }

    /// The cluster as autopilot sees it; `None` on a node that does not lead.
    #[must_use]
    pub fn autopilot(&self) -> Option<AutopilotStatus> {
        let cluster = &self.0.cluster;
        cluster.metrics(|metrics| self.0.members.tracker.status(metrics, cluster.timing))
    }

    /// Removes the node of this name, or all of them: only the leader can.
    ///
    /// # Errors
    /// `Unknown`; `Refused` when the rest would have no quorum; `IsLeader` when it is this node.
    pub async fn remove_node(&self, name: &str) -> Result<(), MembershipError> {
        let members = self.status().members;
        if !members.iter().any(|member| member.info.name == name) {
            return Err(MembershipError::Unknown(name.to_owned()));
        }
        let removing = reconcile::remove_members(&self.0.members, |_, info| info.name == name);
        self.with_membership_timeout(removing).await
    }

    /// Takes the vote of the node of this name until it is given back, or gives it back: the node then votes as soon as
    /// it has caught up. Only the leader can.
    ///
    /// # Errors
    /// `Unknown`; `Refused` when there is nothing to change or the rest would have no quorum; `IsLeader`.
    pub async fn set_non_voter(&self, name: &str, non_voter: bool) -> Result<(), MembershipError> {
        let changing = reconcile::set_non_voter(&self.0.members, name, non_voter);
        self.with_membership_timeout(changing).await
    }

    /// Asks the leader to remove this node; not while it leads itself.
    ///
    /// # Errors
    /// `Refused` when the rest would have no quorum; `NotLeader` and `NoQuorum` are worth another try.
    pub async fn leave(&self) -> Result<(), MembershipError> {
        self.with_membership_timeout(self.0.members.leave()).await
    }

    async fn with_membership_timeout(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        let timeout = self.0.cluster.timing.election_max * 5;
        tokio::time::timeout(timeout, change)
            .await
            .unwrap_or(Err(MembershipError::NoQuorum))
    }

    /// Resolves, in words for the operator, when it is certain that the cluster has removed this node.
    pub async fn wait_for_removal(&self) -> String {
        loop {
            if let Some(reason) = self.0.cluster.removal_reason() {
                return reason;
            }
            tokio::time::sleep(self.0.cluster.timing.heartbeat).await;
        }
    }

    /// Resolves, with the reason, when this node cannot go on: a failed sync, a damaged log entry to apply, a stopped core, a task that has
    /// panicked. The process should end. Never resolves because of [`Raft::shutdown`].
    pub async fn wait_for_fatal_error(&self) -> String {
        let mut metrics = self.0.cluster.raft_core.metrics();
        let mut log = self.0.cluster.log.progress();
        let mut tasks = self.0.tasks.failure();
        loop {
            if let Some(reason) = tasks.borrow_and_update().clone() {
                return reason;
            }
            let failed = log.borrow_and_update().failure.clone();
            if let Some(reason) = failed {
                return reason;
            }
            let running = metrics.borrow_and_update().running_state.clone();
            if let Err(fatal) = running
                && !self.0.tasks.closing.is_cancelled()
            {
                return fatal.to_string();
            }
            // Log and metrics change with every sync: looking that often would only cost time.
            tokio::time::sleep(Duration::from_millis(20)).await;
            tokio::select! {
                () = self.0.tasks.closing.cancelled() => std::future::pending().await,
                changed = metrics.changed() => {
                    if changed.is_err() && !self.0.tasks.closing.is_cancelled() {
                        return "Raft has stopped".to_owned();
                    }
                }
                // Its sender is in `self`.
                _ = tasks.changed() => {}
                // The log closes only at shutdown; until then a change is looked at above.
                changed = log.changed() => if changed.is_err() {
                    std::future::pending().await
                },
            }
        }
    }

    /// Announces [`Raft::shutdown`]: from now on this node neither accepts a leadership transfer nor, a heartbeat later,
    /// campaigns. It still votes and replicates; a leader stays one until [`Raft::transfer_leader`]. Cannot be undone.
    pub fn prepare_to_stop(&self) {
        self.0.members.vitals.set_stopping();
    }

    /// Stops the node and closes its stores, so that they can be opened again. Calling it again does nothing.
    pub async fn shutdown(&self) {
        let mut closed = self.0.is_closed.lock().await;
        if std::mem::replace(&mut *closed, true) {
            return;
        }
        // Peers first: nothing new comes in.
        self.0.tasks.closing.cancel();
        wait_for_tasks(&self.0.tasks.tracker, "connections").await;
        if let Err(error) = self.0.cluster.raft_core.shutdown().await {
            tracing::error!(%error, "stopping Raft failed");
        }
        wait_for_tasks(&self.0.store_users, "applying").await;
        // Last, when nobody writes any more.
        let (state, log) = (Arc::clone(&self.0.state), self.0.cluster.log.clone());
        let closing = spawn_blocking(move || {
            state.close();
            log.close();
        });
        if let Err(error) = closing.await {
            tracing::error!(%error, "closing the stores failed");
        }
        drop(lock(&self.0.dir_lock).take());
    }
}

/// Waits a bounded time for everything tracked to end.
async fn wait_for_tasks(tracker: &TaskTracker, description: &str) {
    tracker.close();
    let result = tokio::time::timeout(Duration::from_secs(5), tracker.wait()).await;
    if result.is_err() {
        tracing::warn!("timed out waiting for {description} to stop");
    }
}

fn committed_index(metrics: &OpenraftMetrics) -> u64 {
    let committed_so_far = metrics.cluster_committed.max(metrics.local_committed);
    committed_so_far.map_or(0, |id| id.index)
}

fn member_statuses(metrics: &OpenraftMetrics, timing: RaftTimeouts) -> Vec<RaftMemberStatus> {
    let leader = known_leader(metrics, timing);
    let membership = &metrics.membership_config;
    let configs = membership.get_joint_config();
    let member = |(id, info): (&u64, &PeerInfo)| {
        let acks = metrics.heartbeat.as_ref();
        let matched = metrics.replication.as_ref();
        RaftMemberStatus {
            raft_id: *id,
            info: info.clone(),
            voter: configs.iter().all(|voters| voters.contains(id)),
            leader: leader == Some(*id),
            last_ack: acks
                .and_then(|acks| acks.get(id).copied().flatten())
                .filter(|_| *id != metrics.id)
                .map(|acked| age(&acked)),
            matched: matched
                .and_then(|matched| matched.get(id).copied().flatten())
                .map(|id| id.index),
        }
    };
    membership.nodes().map(member).collect()
}

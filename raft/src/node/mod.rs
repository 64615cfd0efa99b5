//! The node: openraft, its stores and its network behind one handle.
//!
//! In: commands, reads, membership changes and leadership transfers. Out: their results, with an
//! error variant for each way in which the caller should react.
//!
//! Invariants
//! - A proposal's outcome is one of: nothing written, committed, unknown, fatal.
//! - A read index never comes from local knowledge alone, unless this node is the only voter.
//! - Proposals, read indexes and waits for an index end at the caller's deadline, and membership
//!   changes after five election timeouts. Reads of the state have no deadline: they wait for the
//!   disk until they are dropped.
//!
//! A method whose name ends in `_at` reads at a restore count: it fails if a restore has replaced
//! the data that the caller expects.

mod call_handler;
mod changes;
mod integrity;
mod leadership;
mod restore;
mod role_tracker;
pub(crate) mod start;
mod stops;
pub(crate) mod survey;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ops::{ControlFlow, Deref},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::{async_runtime::WatchReceiver as _, errors::RaftError};
use parking_lot::Mutex;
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
        transfer::transfer_leadership,
    },
    net::{
        Dialer, PeerStream,
        cluster::{ClusterHandle, known_leader},
        role::{RaftRole, RaftTimeouts, dial_leader},
    },
    process::{now, runtime::spawn_blocking, tasks::TaskSupervisor, tick::next_tick},
    reads::{ReadIndexProvider, batcher::ReadIndexError, local::LocalStateReader},
    types::{
        Member, OpenraftMetrics, PeerInfo,
        command::{Applied, Command},
        elapsed_since,
        error::{
            DialError, InitializeError, MembershipError, ProposeError, ReadError, StateError,
            TransferError,
        },
        is_shown_as_voter,
    },
    writes::CommandProposer,
};

/// The configuration of a Raft node.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The node's identity, as saved in the data directory.
    pub identity: RaftIdentity,
    /// This node's name, addresses and version, as they are to be recorded in the membership.
    pub me: PeerInfo,
    /// The `performance_multiplier`, 1 to 10, which scales every timeout. 1 suits a local network
    /// and fast disks.
    pub multiplier: u32,
    /// Maximum size of an encoded command in bytes; at most 4 MiB.
    pub max_entry_size: usize,
    /// Bytes to keep free on the data directory's disk. `None` means 2% of the disk, but between 96
    /// MiB and 1 GiB.
    pub min_free_disk: Option<u64>,
    /// When to take snapshots, and how much log to keep.
    pub snapshots: SnapshotOptions,
    /// The intervals at which autopilot polls the cluster and changes it.
    pub pace: AutopilotIntervals,
}

/// The requested target of a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextLeader {
    /// The best eligible voter.
    Best,
    /// The best eligible voter or, if there is none, the best voter that is marked ineligible.
    Anybody,
    /// The node with this name.
    Named(String),
}

/// One member as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMemberStatus {
    /// The member's Raft ID.
    pub raft_id: u64,
    /// The member's record in the membership.
    pub info: PeerInfo,
    /// Whether the member is a voter. During a change, whether it was one before.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Time since the member last responded to this node. Set only on the leader, and never for the
    /// leader itself.
    pub last_ack: Option<Duration>,
    /// Index of the last log entry known to be replicated to the member. Set only on the leader.
    pub matched: Option<u64>,
}

/// A node's view of itself and the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// This node's Raft ID.
    pub raft_id: u64,
    /// Current term.
    pub term: u64,
    /// The leader's Raft ID, if known.
    pub leader: Option<u64>,
    /// See [`RaftRole::is_ready_leader`].
    pub is_ready_leader: bool,
    /// When this node became a ready leader, in milliseconds since the Unix epoch. Set only while
    /// it is one.
    pub leader_since_ms: Option<u64>,
    /// Highest log index known to be committed.
    pub committed: u64,
    /// Log index up to which this node has applied.
    pub applied: u64,
    /// Index of the last entry in this node's log.
    pub last_log: u64,
    /// The members, ordered by Raft ID, without those that [have left](Raft::has_left).
    pub members: Vec<RaftMemberStatus>,
    /// Log index of the membership.
    pub membership_index: u64,
}

/// A node's memory and disk usage; see [`Raft::usage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftResourceUsage {
    /// Bytes of proposals that wait for their outcome.
    pub in_flight_bytes: usize,
    /// Bytes of the log's files.
    pub log_bytes: u64,
    /// Size of the state's database.
    pub state: DatabaseSize,
}

/// A running Raft node. Clones share it.
#[derive(Clone)]
pub struct Raft(
    // As a trait object, its types are not visited by every proof of `Send`, which slows the build.
    Arc<dyn Deref<Target = RaftInner> + Send + Sync>,
);

struct RaftInner {
    cluster: ClusterHandle,
    pub(crate) members: MembershipManager,
    pub(crate) read_index: ReadIndexProvider,
    state: Arc<RaftState>,
    reads: LocalStateReader,
    options: RaftOptions,
    /// `None` on a node that runs without a network.
    dialer: Option<Arc<Dialer>>,
    role: watch::Receiver<RaftRole>,
    leader_since_ms: Arc<AtomicU64>,
    /// See [`Raft::hold_changes`].
    change_stream_hold: Arc<AtomicU64>,
    guest_protocol: crate::net::guest::SharedGuestProtocol,
    writes: Arc<CommandProposer>,
    integrity: Arc<IntegrityMonitor>,
    tasks: TaskSupervisor,
    /// Tracks openraft's tasks that use the stores, so that shutdown can wait for them.
    store_tasks: TaskTracker,
    dir_lock: Mutex<Option<DirLock>>,
    is_closed: tokio::sync::Mutex<bool>,
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Raft(node {})", self.0.options.identity.raft_id)
    }
}

impl Raft {
    /// Whether the node has neither a log nor a vote, and so can create or join a cluster.
    #[must_use]
    pub fn is_pristine(&self) -> bool {
        self.0.cluster.log.is_pristine()
    }

    /// Creates a cluster whose only member is this node.
    ///
    /// # Errors
    /// `NotPristine` if the node is already part of a cluster.
    pub async fn initialize(&self) -> Result<(), InitializeError> {
        let own_member = (
            self.0.options.identity.raft_id,
            self.0.options.me.clone().into(),
        );
        match self
            .0
            .cluster
            .openraft_handle
            .initialize(BTreeMap::from([own_member]))
            .await
        {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(
                openraft::errors::InitializeError::NotAllowed(_)
                | openraft::errors::InitializeError::NotInMembers(_),
            )) => Err(InitializeError::NotPristine),
            Err(RaftError::APIError(openraft::errors::InitializeError::InvalidMembership(
                error,
            ))) => Err(InitializeError::Fatal(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(InitializeError::Fatal(fatal.to_string())),
        }
    }

    /// Replicates and applies `command`. Leader only.
    ///
    /// # Errors
    /// After `Unknown` and `Fatal` the command may have been written; all others mean that it was
    /// not.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        self.0.writes.propose(command, deadline.into()).await
    }

    /// As [`Raft::propose`], but up to the largest entry that any node accepts, 4 MiB. For the
    /// server's own work, which a low [`RaftOptions::max_entry_size`] must not block.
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

    /// The size in bytes of the largest command that [`Raft::propose`] accepts. Steps of a restore
    /// may be larger.
    #[must_use]
    pub fn max_entry_size(&self) -> usize {
        self.0.options.max_entry_size
    }

    /// As [`Raft::propose`], on any node: a follower forwards the command to the leader, subject to
    /// the `max_entry_size` of both.
    ///
    /// # Errors
    /// As [`Raft::propose`]. `NotLeader` if no leader is known or reachable, or this node is the
    /// leader but not yet [ready](RaftRole::is_ready_leader).
    pub async fn propose_or_forward(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        self.0
            .writes
            .propose_or_forward(command, deadline.into())
            .await
    }

    /// Returns a log index that covers every write acknowledged, anywhere in the cluster, before
    /// this call. Works on any node.
    ///
    /// # Errors
    /// `NoQuorum` when no leader confirmed one before `deadline`.
    pub async fn read_index(&self, deadline: Instant) -> Result<u64, ReadError> {
        loop {
            // Each probe (the quorum check or request to the leader that a batch of reads shares)
            // has its own timeout. A timer per read costs as much as the read's share of a probe,
            // so one is set only near the deadline.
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
            // A leader may become known at any moment, so retry unless Raft has stopped.
            let retry_delay = Duration::from_millis(20).min(deadline - now());
            if let Ok(Err(_stopped)) = tokio::time::timeout(retry_delay, role.changed()).await {
                return Err(ReadError::NoQuorum);
            }
        }
    }

    /// Whether no other node has been the leader between this node's election in `term` and this
    /// call. If so, reads of this node's state before the call were as fresh as linearizable reads.
    ///
    /// # Errors
    /// `NoQuorum` if that could not be determined before `deadline`.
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
        // Any other leader begins with an entry of its own term, which the read index would cover.
        Ok(self.0.state.applied_term() == term)
    }

    /// Returns once this node has applied `index`.
    ///
    /// # Errors
    /// `NoQuorum` if it has not by `deadline`, or the node shuts down.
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

    /// As [`RaftState::get_at`], without blocking the caller's thread on the disk.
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

    /// As [`RaftState::keys_at`], without blocking the caller's thread on the disk.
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

    /// As [`Raft::keys_at`], with the log index of each key's last write and its value. The page
    /// has at most `max_bytes`, unless its only entry is larger. Fills no cache.
    ///
    /// # Errors
    /// Those of [`RaftState::keys_at`].
    pub async fn entries_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, u64, Bytes)>, StateError> {
        let reads = &self.0.reads;
        reads
            .entries_at(restores, prefix, after, limit, max_bytes)
            .await
    }

    /// As [`RaftState::walk_at`], without blocking the caller's thread. A walk that has begun
    /// continues until `visit` breaks, even if the future is dropped.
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

    /// As [`RaftState::mod_index`], without blocking the caller's thread on the disk.
    ///
    /// # Errors
    /// Those of [`RaftState::mod_index`].
    pub async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StateError> {
        self.0.reads.mod_index(key).await
    }

    /// As [`RaftState::outcome`], without blocking the caller's thread on the disk. If a ready
    /// leader has no outcome for a request of the last 900,000 log entries, the request has not
    /// been applied, and will not be unless it was proposed on that leader.
    ///
    /// # Errors
    /// Those of [`RaftState::outcome`].
    pub async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<Applied>, StateError> {
        self.0.reads.outcome(request_id).await
    }

    /// The log indexes and [responses](crate::Command::answer) of up to `limit` commands after
    /// `index` whose outcomes are stored.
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

    /// The state, for local reads.
    #[must_use]
    pub fn state(&self) -> Arc<RaftState> {
        Arc::clone(&self.0.state)
    }

    /// Snapshot metrics since this node started. Cheap and never waits.
    #[must_use]
    pub fn snapshot_stats(&self) -> SnapshotStats {
        let newest = self.0.state.snapshots.newest();
        SnapshotStats {
            last_index: newest.map_or(0, |newest| newest.index()),
            purged: self.0.cluster.log.last_purged().map_or(0, |id| id.index),
            ..self.0.state.counters.stats()
        }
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
            leader: if has_leader {
                known_leader(metrics, timing)
            } else {
                None
            },
            is_ready_leader: role.is_ready_leader && metrics.state.is_leader(),
            leader_since_ms: role.is_ready_leader.then_some(since),
            committed: committed_index(metrics).max(applied),
            applied,
            last_log: metrics.last_log_index.unwrap_or(0),
            members: member_statuses(metrics, timing)
                .into_iter()
                .filter(|member| !self.0.cluster.has_left(metrics, member.raft_id))
                .collect(),
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index),
        })
    }

    /// The log index up to which this node knows entries to be committed, whether or not it has
    /// applied them. Any later proposal gets a higher index. Cheap.
    #[must_use]
    pub fn committed(&self) -> u64 {
        let committed_so_far = self.0.cluster.metrics(committed_index);
        committed_so_far.max(self.0.state.applied())
    }

    /// This node's current role. Cheap.
    #[must_use]
    pub fn role(&self) -> RaftRole {
        *self.0.role.borrow()
    }

    /// Whether this node has been in contact with a leader, or as the leader with its quorum,
    /// within five election timeouts. `false` on a partitioned node, and on all nodes of a cluster
    /// that has lost its quorum. Always `true` on a leader that is the only voter.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.0.cluster.has_leader()
    }

    /// As [`Raft::has_leader`], but `false` from startup until a leader has confirmed its quorum.
    #[must_use]
    pub fn has_confirmed_leader(&self) -> bool {
        self.0.cluster.has_confirmed_leader()
    }

    /// Dials node `raft_id` at `cluster_addr` until the membership records another address. The
    /// address may come from an untrusted source.
    ///
    /// # Errors
    /// If that node's certificate is not presented there; nothing changes then.
    pub async fn discover(&self, raft_id: u64, cluster_addr: &str) -> Result<(), DialError> {
        let dialer = self.0.dialer.as_ref().ok_or(DialError::NoNetwork)?;
        dialer.discover(raft_id, cluster_addr).await
    }

    /// The recorded `api_addr` of member `raft_id`. Cheap.
    #[must_use]
    pub fn api_addr(&self, raft_id: u64) -> Option<String> {
        self.0.dialer.as_ref()?.directory.api_addr(raft_id)
    }

    /// The node's current memory and disk usage, for the operator.
    #[must_use]
    pub fn usage(&self) -> RaftResourceUsage {
        RaftResourceUsage {
            in_flight_bytes: self.0.writes.in_flight_bytes(),
            log_bytes: self.0.cluster.log.size_bytes(),
            state: self.0.state.database_size(),
        }
    }

    /// Whether this node knows that it is falling behind: its disk hangs or is too full to accept
    /// log entries, or it is a follower with damaged storage.
    #[must_use]
    pub fn is_falling_behind(&self) -> bool {
        let health = self.0.members.vitals.health();
        health.free_space == FreeSpace::Critical
            || health.is_disk_hung()
            || (health.damaged && !self.0.cluster.is_leading())
    }

    /// Whether this node, as the leader, would refuse writes because its disk is nearly full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.0.members.vitals.free_space() != FreeSpace::Sufficient
    }

    /// Whether the disk has reached its reserve, or will soon.
    #[must_use]
    pub fn is_disk_near_reserve(&self) -> bool {
        self.0.members.vitals.is_near_reserve()
    }

    /// Watches this node's role.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<RaftRole> {
        self.0.role.clone()
    }

    /// Adds a node as a learner, and returns its Raft ID, which no other node in the log's history
    /// has had. Autopilot promotes it when it has caught up and its rules allow that, unless it is
    /// a non-voter; a voter with the same name is removed in the same change.
    ///
    /// # Errors
    /// `NotLeader` unless this node is the leader. `InProgress` and `NoQuorum` may be retried.
    pub async fn add_node(&self, info: PeerInfo) -> Result<u64, MembershipError> {
        let timeout = self.0.cluster.timing.election_max * 5;
        tokio::time::timeout(timeout, reconcile::add_node(&self.0.members, info))
            .await
            .unwrap_or(Err(MembershipError::NoQuorum))
    }

    /// Records this node's addresses and version in the membership, if they have changed. Works on
    /// any node.
    ///
    /// # Errors
    /// `NotLeader` and `NoQuorum` may be retried. `Refused` has the leader's reason, which may be
    /// temporary, such as a lost quorum.
    pub async fn announce(&self, info: PeerInfo) -> Result<(), MembershipError> {
        let timeout = self.0.cluster.timing.election_max * 5;
        tokio::time::timeout(timeout, self.0.members.announce(info))
            .await
            .unwrap_or(Err(MembershipError::NoQuorum))
    }

    /// A mutually authenticated connection to `leader`, for protocol `alpn`.
    ///
    /// # Errors
    /// See [`DialError`]; nothing was sent in any case. `LeadsNoMore` as soon as this node knows of
    /// another leader, or of none.
    pub async fn dial_leader(
        &self,
        leader: u64,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        let dialer = self.0.dialer.as_ref().ok_or(DialError::NoNetwork)?;
        dial_leader(self.watch(), leader, dialer.connect_tls(leader, alpn)).await
    }

    /// A mutually authenticated connection to any `member`, leader or not, for protocol `alpn`.
    ///
    /// # Errors
    /// See [`DialError`]; nothing was sent in any case.
    pub async fn dial_member(
        &self,
        member: u64,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        let dialer = self.0.dialer.as_ref().ok_or(DialError::NoNetwork)?;
        dialer.connect_tls(member, alpn).await
    }

    /// Transfers leadership and waits until another node is the leader.
    ///
    /// # Errors
    /// `TimedOut` at the deadline. If there is no suitable voter, or the named node cannot be the
    /// leader, the error says why and nothing has changed.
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
        transfer_leadership(&self.0.members, self.watch(), &target, deadline.into()).await
    }

    /// Sets the operator's autopilot configuration. Call it on every node, or at least whenever a
    /// node becomes the leader: until then autopilot skips the actions that depend on it, such as
    /// upgrade migrations and the removal of dead nodes.
    pub fn set_autopilot(&self, settings: RaftAutopilotSettings) {
        self.0.members.tracker.set_settings(settings);
    }

    /// The cluster as autopilot sees it; `None` unless this node is the leader.
    #[must_use]
    pub fn autopilot(&self) -> Option<AutopilotStatus> {
        let cluster = &self.0.cluster;
        cluster.metrics(|metrics| self.0.members.tracker.status(metrics, cluster.timing))
    }

    /// Removes every member with this name. Leader only.
    ///
    /// # Errors
    /// `Unknown` if no member has the name; `Quorum` if the remaining voters would have no quorum;
    /// `IsLeader` if it is this node.
    pub async fn remove_node(&self, name: &str) -> Result<(), MembershipError> {
        let members = self.all_members();
        if !members.iter().any(|member| member.info.name == name) {
            return Err(MembershipError::Unknown(name.to_owned()));
        }
        let removing =
            reconcile::remove_members(&self.0.members, false, |_, info| info.name == name);
        self.with_membership_timeout(removing).await
    }

    /// Makes the named node a non-voter, or lets it vote again, in which case autopilot promotes it
    /// like any other learner. Leader only.
    ///
    /// # Errors
    /// `Unknown` if no member has the name; `Refused` if there is nothing to change; `Quorum` if
    /// the remaining voters would have no quorum; `IsLeader`.
    pub async fn set_non_voter(&self, name: &str, non_voter: bool) -> Result<(), MembershipError> {
        let changing = reconcile::set_non_voter(&self.0.members, name, non_voter);
        self.with_membership_timeout(changing).await
    }

    /// Asks the leader to remove this node. Fails while this node is the leader.
    ///
    /// # Errors
    /// `Refused`, with the leader's reason, if the remaining voters would have no quorum, the
    /// leader could not commit the change, or this node is stopping and fewer than three voters or
    /// `min_quorum` would remain. `NotLeader` and `NoQuorum` may be retried.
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

    /// Resolves, with a message for the operator, when it is certain that the cluster has removed
    /// this node.
    pub async fn wait_for_removal(&self) -> String {
        loop {
            if let Some(reason) = self.0.cluster.removal_reason() {
                return reason;
            }
            next_tick(self.0.cluster.timing.heartbeat).await;
        }
    }

    /// Resolves, with the reason, when this node cannot continue: a sync failed, its disk has lost
    /// acknowledged entries, a log entry to apply is damaged, openraft has stopped, or a task has
    /// panicked. The process should then exit. [`Raft::shutdown`] never causes it to resolve.
    pub async fn wait_for_fatal_error(&self) -> String {
        let mut metrics = self.0.cluster.openraft_handle.metrics();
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

            // The log and the metrics change with every sync; checking that often would waste time.
            next_tick(Duration::from_millis(100)).await;
            tokio::select! {
                () = self.0.tasks.closing.cancelled() => std::future::pending().await,
                changed = metrics.changed() => {
                    if changed.is_err() && !self.0.tasks.closing.is_cancelled() {
                        return "Raft has stopped".to_owned();
                    }
                }
                // Cannot fail, since `self` holds the sender.
                _ = tasks.changed() => {}
                // The log closes only at shutdown. Any other change is checked in the next
                // iteration.
                changed = log.changed() => if changed.is_err() {
                    std::future::pending().await
                },
            }
        }
    }

    /// Stops the node and closes its stores, so that they can be opened again. Calling it again
    /// does nothing.
    pub async fn shutdown(&self) {
        let mut closed = self.0.is_closed.lock().await;
        if std::mem::replace(&mut *closed, true) {
            return;
        }

        // Close peer connections first, so that no new work arrives.
        self.0.tasks.closing.cancel();
        wait_for_tasks(&self.0.tasks.tracker, "connections").await;
        if let Err(error) = self.0.cluster.openraft_handle.shutdown().await {
            tracing::error!(%error, "stopping Raft failed");
        }
        wait_for_tasks(&self.0.store_tasks, "applying").await;

        // Close the stores last, when no task writes any more.
        let state = Arc::clone(&self.0.state);
        let log = self.0.cluster.log.clone();
        let closing = spawn_blocking(move || {
            state.close();
            log.close();
        });
        if let Err(error) = closing.await {
            tracing::error!(%error, "closing the stores failed");
        }
        drop(self.0.dir_lock.lock().take());
    }
}

/// Waits up to five seconds for all tracked tasks to exit.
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
    let member = |(id, member): (&u64, &Member)| {
        let acks = metrics.heartbeat.as_ref();
        let matched = metrics.replication.as_ref();
        RaftMemberStatus {
            raft_id: *id,
            info: member.info.clone(),
            voter: is_shown_as_voter(metrics, *id),
            leader: leader == Some(*id),
            last_ack: if *id == metrics.id {
                None
            } else {
                acks.and_then(|acks| acks.get(id).copied().flatten())
                    .map(|acked| elapsed_since(&acked))
            },
            matched: matched
                .and_then(|matched| matched.get(id).copied().flatten())
                .map(|id| id.index),
        }
    };
    membership.nodes().map(member).collect()
}

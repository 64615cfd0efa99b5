//! The node around the API, as a trait that `node` implements: lifecycle, cluster, seal, snapshots, diagnostics.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tracing::Level;
use zeroize::Zeroizing;

use crate::{
    ports::{
        AnswerRequest, AutopilotState, Challenge, ChallengeRequest, ClusterError, ClusterKeys,
        ForwardError, InitError, InitRequest, InitResult, JoinError, JoinGrant, JoinRequest,
        LeaderStatus, Member, MetricsFormat, MonitorFormat, NewShares, PeerChange, RequestId, Role,
        SealFailover, SealStatus, Sharing, SnapshotError, StoredBatch, Stream, UnsealError,
        UnsealStep, UnsealTrial, Vitals, upgrade::FeatureLevels,
    },
    state::{autopilot::AutopilotConfig, core::Core},
    storage::StorageError,
};

/// The node around the API: lifecycle, cluster facts, forwarding.
#[async_trait]
pub trait Node: Send + Sync + 'static {
    /// Everything that works on decrypted data; `None` while the node is sealed or not initialized.
    fn core(&self) -> Option<Arc<Core>>;
    /// The part this node plays now.
    fn role(&self) -> Role;
    /// `sys/seal-status`. Never touches the HSM.
    fn seal_status(&self) -> SealStatus;
    /// Whether there is a cluster, for who makes one if there is none. Waits while the node still reads its data directory; `None` when
    /// that takes too long.
    async fn is_initialized(&self) -> Option<bool>;
    /// `sys/leader`; only asked while unsealed.
    fn leader_status(&self) -> LeaderStatus;
    /// Every member of the cluster and the log index of the configuration.
    fn members(&self) -> (Vec<Member>, u64);
    /// How this node is. Cheap, and never asks the HSM.
    fn vitals(&self) -> Vitals;
    /// The active feature level, and the levels that every member reports now.
    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels())
    }
    /// Raises the feature level if every member supports `level`, and waits for them to record it. Only the leader can.
    async fn raise_feature_level(
        &self,
        _level: u32,
        _deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels())
    }
    /// DR replication; `None`: this node does not support it.
    fn dr(&self) -> Option<&dyn crate::ports::replication::DrReplication> {
        None
    }
    /// The health of the continuous backup; `None` unless this node is the leader. Cheap.
    fn backup_health(&self) -> Option<super::cluster::backup::Health> {
        None
    }
    /// The ID of the history that this node's data belongs to, in hexadecimal. Cheap.
    fn timeline(&self) -> Option<String> {
        None
    }
    /// The current value for [`Outcome::timeline`](super::cluster::snapshot_auto::Outcome::timeline). Cheap.
    fn schedule_timeline(&self) -> Option<String> {
        None
    }
    /// The setting `strict_policies`, or `true` if the cluster has ever reached the level that enables it; otherwise `None`.
    fn strict_policies(&self) -> Option<bool> {
        None
    }
    /// The damage that this node has found in its storage and not repaired yet. Cheap. The text may name files.
    fn storage_damage(&self) -> Option<String> {
        None
    }
    /// Has every member scrub its storage, and compares the digests of their states.
    async fn verify_storage(
        &self,
        _throttle: bool,
        _deadline: Instant,
    ) -> Result<crate::ports::integrity::Verification, ClusterError> {
        let why = "this node cannot verify its storage";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// Whether this node is new and the cluster, until a pending promotion, cannot lose a voter.
    async fn awaits_promotion(&self) -> bool {
        false
    }
    /// Has the member of this name answer a request itself.
    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Hands leadership to the node of this name, or to the best one, and returns when another node leads.
    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError>;
    /// Changes the part of the member of this name. `NotLeader` as well when it is about this node and another one has
    /// just been made the leader: that one can do it.
    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// The leader's view of the members; `None` on another node.
    fn autopilot(&self) -> Option<AutopilotState>;
    /// The operator's settings of autopilot were changed through this node, the leader.
    fn autopilot_changed(&self, config: &AutopilotConfig);
    /// `sys/init`.
    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError>;
    /// Whether `shares`, as many as are needed, add up to the cluster's recovery key. Asks the HSM, once.
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError>;
    /// How the recovery key is shared, by this node's state.
    async fn sharing(&self) -> Result<Sharing, StorageError>;
    /// A new key and its shares.
    fn new_shares(&self, sharing: Sharing) -> Result<NewShares, StorageError>;
    /// Whether `shares`, as many as are needed, add up to `key`.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool;
    /// What has to be written, and on which conditions, for `key` to take the place of the cluster's recovery key. Asks the HSM.
    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: Sharing,
    ) -> Result<StoredBatch, StorageError>;
    /// Names of the members that would still ask for earlier unseal keys at their next start. Gives them a few seconds to store the new
    /// ones, and returns well before `deadline`.
    async fn nodes_with_old_unseal_keys(&self, _deadline: Instant) -> Vec<String> {
        Vec::new()
    }
    /// Replaces the root key, by which the keyring is encrypted. Only the leader can.
    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Whether this node, though unsealed, takes unseal keys: they were replaced, and a new seal key needs the new ones.
    fn lacks_unseal_keys(&self) -> bool {
        false
    }
    /// `sys/unseal`. When the last share that is needed was right, returns as soon as the node serves, or after some seconds.
    async fn unseal(&self, _step: UnsealStep) -> Result<(), UnsealError> {
        let why = "this node uses auto-unseal and does not accept unseal keys";
        Err(UnsealError::Refused(why.to_owned()))
    }
    /// Replaces the barrier's key; what older ones have encrypted stays readable. Only the leader can. Once for each `request`, however often
    /// it comes. When it returns, this node encrypts by the new one.
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Has another key of the HSM's take over; `Some`: what that waits for. Only the leader can. Once for each `request`, however often it comes.
    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError>;
    /// Has the nodes know one another by another CA, step by step, in the background. Only the leader can. Once for each `request`.
    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Every key of the cluster.
    async fn keys(&self) -> Result<ClusterKeys, StorageError>;
    /// Every physical seal key, and whether it may be destroyed. `counts` were read after a linearization.
    async fn physical_keys(
        &self,
        counts: &crate::state::rewrap::ValueCounts,
        _deadline: Instant,
    ) -> Result<Vec<crate::state::seal_keys::PhysicalKey>, StorageError> {
        Ok(crate::state::seal_keys::unchecked(
            self.keys().await?,
            counts,
        ))
    }
    /// What the header of a stored value says. Does not ask the HSM.
    fn value_header(&self, _stored: &[u8]) -> crate::ports::ValueHeader {
        crate::ports::ValueHeader {
            outer: crate::ports::Outer::Unrecognized,
            version: 0,
            parts: 0,
        }
    }
    /// The seal keys, for the seal report. Asks the HSMs for their attributes only if given a time to wait until.
    async fn seal_inventory(
        &self,
        _attributes_until: Option<Instant>,
    ) -> Result<crate::ports::SealInventory, StorageError> {
        let why = "this node cannot report on its seals";
        Err(crate::ports::StoreError::Fatal(why.to_owned()).into())
    }
    /// Fails if another member may be able to read the value under this stored key, which this node cannot.
    async fn confirm_unreadable(
        &self,
        _key: &[u8],
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        let why = "this node cannot query the other nodes";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// Cancels a change of the seal key that has not taken over, and returns warnings. Only the leader can.
    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let why = "this node cannot cancel a seal key change";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// `sys/storage/raft/join` on the joining node. `true`: joined.
    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError>;
    /// Leader's side of a join, step one.
    async fn join_challenge(&self, request: ChallengeRequest) -> Result<Challenge, JoinError>;
    /// Leader's side of a join, step two.
    async fn join_answer(&self, request: AnswerRequest) -> Result<JoinGrant, JoinError>;
    /// Sends a whole request to the leader and gives back its whole answer.
    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// This node's metrics; `None`: the configuration turns this form off.
    fn metrics(&self, format: MetricsFormat) -> Option<String>;
    /// As [`Node::core`], waiting, for as long as that is worth it, while there will be one in a moment: the node has just started and
    /// unseals itself, or opens the keys of restored data.
    async fn core_soon(&self, until: Instant) -> Option<Arc<Core>>;
    /// The state as a snapshot file. The caller has made sure that this node's state is recent enough.
    async fn snapshot(&self) -> Result<Stream, SnapshotError>;
    /// Replaces all data by those of a snapshot file. Only the leader can.
    async fn restore(&self, file: Stream, force: bool) -> Result<(), SnapshotError>;
    /// [`Node::restore`] or [`Node::create_cluster`] with more options, and with the result of their checks.
    async fn restore_with(
        &self,
        file: Stream,
        options: crate::ports::restore::RestoreOptions,
    ) -> Result<crate::ports::restore::SnapshotReport, SnapshotError> {
        if options.verify_only {
            let why = "this node cannot verify snapshots";
            return Err(SnapshotError::Unavailable(why.to_owned()));
        } else if options.creates_cluster {
            self.create_cluster(file, options.force).await?;
        } else {
            self.restore(file, options.force).await?;
        }
        Ok(crate::ports::restore::SnapshotReport::default())
    }
    /// Whether this node belongs to no cluster yet, so that one can be made of a snapshot here.
    fn is_empty(&self) -> bool {
        !self.seal_status().initialized
    }
    /// Makes a cluster of a snapshot file. Only a node that belongs to none can.
    async fn create_cluster(&self, file: Stream, force: bool) -> Result<(), SnapshotError>;
    /// As [`Node::forward`] for a body of any length, which can be sent once only. `until` bounds the wait for a leader.
    async fn forward_stream(
        &self,
        request: http::Request<Stream>,
        until: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Whether this node falls behind the leader and knows it: reads are better answered there.
    fn falls_behind(&self) -> bool {
        false
    }
    /// Set while this node makes a new cluster, different for each attempt: a node that is about to make one asks the others
    /// after it has said so itself.
    fn initializing(&self) -> Option<String> {
        None
    }
    /// Whether this node could unseal itself again now. `None`: it is sealed, or has not tried yet.
    fn unseal_trial(&self) -> Option<UnsealTrial> {
        None
    }
    /// Whether the node is unsealed, and its seal responds but does not decrypt with the cluster's key. Never calls the seal.
    fn has_failed_seal_proof(&self) -> bool {
        false
    }
    /// Whether the seal is known to be unreachable, to have failed its proof, or not to decrypt the newest keys. Cheap.
    fn has_lost_seal(&self) -> bool {
        false
    }
    /// Checks this leader's seal, and if it does not work, transfers leadership to a node whose seal does. Returns well before `deadline`.
    async fn fail_over_seal(&self, _deadline: Instant) -> SealFailover {
        SealFailover::Impossible
    }
    /// Tries it now. Why this node could not unseal itself; `None`: it could.
    async fn try_unseal(&self) -> Option<String> {
        self.unseal_trial().and_then(|tried| tried.why)
    }
    /// Whether the node is about to stop: `sys/health` says so before anything else changes, so that a load balancer
    /// sends requests elsewhere while this node still serves those it has.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether the node leads, or has heard of a leader within a time in which any election ends.
    fn has_leader(&self) -> bool {
        true
    }
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Has the node forget its keys until it is started again. Another one leads from then on.
    async fn seal(&self) -> Result<(), ClusterError>;
    /// What the operator has configured, under Vault's names and without secrets.
    fn configuration(&self) -> Map<String, Value> {
        Map::new()
    }
    /// Parts of the node, and the least severe level that each of them logs.
    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        Vec::new()
    }
    /// Has a part, or all, log from `level` on until the node is started again; `None`: as configured.
    fn set_log_level(
        &self,
        _part: Option<&str>,
        _level: Option<Level>,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused(
            "this node's log level cannot be changed at runtime".to_owned(),
        ))
    }
    /// Subscribes to the lines that this node logs from now on at `level` or above, whatever its own log level is. The channel is closed
    /// when the node stops. `Unavailable` if there are too many subscribers.
    fn monitor(
        &self,
        _level: Level,
        _format: MonitorFormat,
    ) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
        Err(ClusterError::Refused(
            "this node cannot stream its log".to_owned(),
        ))
    }
}

fn no_feature_levels() -> ClusterError {
    ClusterError::Refused("this node does not manage feature levels".to_owned())
}

//! The released `Node` trait and the functions that take it, for outside programs. Only its test
//! uses this module.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tracing::Level;
use zeroize::Zeroizing;

use crate::{
    http::{HttpSettings, Service},
    ports::{
        AutopilotState, BodyStream, ChallengeRequest, ClusterError, ClusterKeys, ClusterMember,
        ForwardError, InitError, InitRequest, InitResult, JoinAnswerRequest, JoinChallenge,
        JoinError, JoinGrant, JoinRequest, LeaderStatus, MetricsFormat, MonitorFormat, NewShares,
        NodeRole, NodeVitals, OuterEncryption, PeerChange, RequestId, SealInventory, SealStatus,
        ShamirConfig, SnapshotError, StoreError, StoredBatch, UnsealCheck, UnsealError, UnsealStep,
        ValueHeader,
        integrity::ClusterIntegrityReport,
        replication::DrReplication,
        restore::{RestoreOptions, SnapshotReport},
        upgrade::FeatureLevels,
    },
    state::{
        autopilot::AutopilotConfig,
        core::Core,
        rewrap::ValueCounts,
        seal_keys::{self, PhysicalKey},
    },
    storage::StorageError,
    sys::node::{
        Health, LocalNode, NodeCluster, NodeDiagnostics, NodeHealth, NodeKeyManagement,
        NodeLifecycle, NodeShares, NodeSnapshots,
    },
};

struct Adapter(Arc<dyn Node>);

impl Service {
    /// [`Service::client_api`] for a [`Node`].
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "use `client_api`")]
    #[must_use]
    pub fn for_clients(node: Arc<dyn Node>, settings: HttpSettings) -> Self {
        Self::client_api(Arc::new(Adapter(node)), settings)
    }

    /// [`Service::follower_api`] for a [`Node`].
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "use `follower_api`")]
    #[must_use]
    pub fn for_followers(node: Arc<dyn Node>, settings: HttpSettings) -> Self {
        Self::follower_api(Arc::new(Adapter(node)), settings)
    }
}

/// Declares [`Node`] with all the methods, and implements each named trait for [`Adapter`] by those
/// that are listed under it.
macro_rules! released_trait {
    ({ $($own:tt)* } $($part:ident { $($methods:tt)* })*) => {
        /// The whole node as one trait, as in version 0.2.0. It gets no new methods: new programs
        /// implement [`LocalNode`].
        #[allow(missing_docs, reason = "documented on `LocalNode` and its parts")]
        #[doc(hidden)]
        #[deprecated(since = "0.3.0", note = "implement `LocalNode`")]
        #[async_trait]
        pub trait Node: Send + Sync + 'static {
            $($own)*
            $($($methods)*)*
        }
        $(delegate!($part [] $($methods)*);)*
    };
}

/// Takes one method at a time, drops its default body, and collects a call of [`Node`]'s between
/// the brackets.
macro_rules! delegate {
    ($part:ident [$($done:tt)*]) => {
        #[async_trait]
        impl $part for Adapter { $($done)* }
    };
    ($part:ident $done:tt $($word:ident)+ ($($params:tt)*) -> $ret:ty { $($default:tt)* } $($rest:tt)*) => {
        delegate!($part $done $($word)+ ($($params)*) -> $ret; $($rest)*);
    };
    ($part:ident [$($done:tt)*] fn $name:ident(&$this:ident $(, $arg:ident: $ty:ty)*) $(-> $ret:ty)?; $($rest:tt)*) => {
        delegate!($part [$($done)* fn $name(&$this $(, $arg: $ty)*) $(-> $ret)? { $this.0.$name($($arg),*) }] $($rest)*);
    };
    ($part:ident [$($done:tt)*] async fn $name:ident(&$this:ident $(, $arg:ident: $ty:ty)*) -> $ret:ty; $($rest:tt)*) => {
        delegate!($part [$($done)* async fn $name(&$this $(, $arg: $ty)*) -> $ret { $this.0.$name($($arg),*).await }] $($rest)*);
    };
}

released_trait! {
    {
        /// Replaces all data with those of a snapshot file. Only the leader can.
        async fn restore(&self, file: BodyStream, force: bool) -> Result<(), SnapshotError>;
        /// Creates a cluster from a snapshot file. Only a node that belongs to none can.
        async fn create_cluster(&self, file: BodyStream, force: bool) -> Result<(), SnapshotError>;
    }
    LocalNode {
        fn core(&self) -> Option<Arc<Core>>;
        async fn core_soon(&self, until: Instant) -> Option<Arc<Core>>;
        fn dr(&self) -> Option<&dyn DrReplication> { None }
        fn role(&self) -> NodeRole;
        fn seal_status(&self) -> SealStatus;
        async fn forward(&self, request: http::Request<Bytes>, deadline: Instant) -> Result<http::Response<Bytes>, ForwardError>;
        async fn forward_stream(&self, request: http::Request<BodyStream>, until: Instant) -> Result<http::Response<Bytes>, ForwardError>;
        fn falls_behind(&self) -> bool { false }
        fn now_ms(&self) -> u64;
    }
    NodeCluster {
        fn members(&self) -> (Vec<ClusterMember>, u64);
        async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
            Err(ClusterError::Refused("this node does not manage feature levels".to_owned()))
        }
        async fn raise_feature_level(&self, _level: u32, _deadline: Instant) -> Result<FeatureLevels, ClusterError> {
            Err(ClusterError::Refused("this node does not manage feature levels".to_owned()))
        }
        async fn verify_storage(&self, _throttle: bool, _deadline: Instant) -> Result<ClusterIntegrityReport, ClusterError> {
            let why = "this node cannot verify its storage";
            Err(ClusterError::Refused(why.to_owned()))
        }
        async fn ask_member(&self, name: &str, request: http::Request<Bytes>, deadline: Instant) -> Result<http::Response<Bytes>, ForwardError>;
        async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError>;
        async fn change_peer(&self, change: PeerChange, name: &str, deadline: Instant) -> Result<(), ClusterError>;
        fn autopilot(&self) -> Option<AutopilotState>;
        fn autopilot_changed(&self, config: &AutopilotConfig);
        async fn join_challenge(&self, request: ChallengeRequest) -> Result<JoinChallenge, JoinError>;
        async fn join_answer(&self, request: JoinAnswerRequest) -> Result<JoinGrant, JoinError>;
    }
    NodeShares {
        async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError>;
        async fn sharing(&self) -> Result<ShamirConfig, StorageError>;
        fn new_shares(&self, sharing: ShamirConfig) -> Result<NewShares, StorageError>;
        fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool;
        async fn recovery_key_rows(&self, key: &[u8], sharing: ShamirConfig) -> Result<StoredBatch, StorageError>;
        async fn nodes_with_old_unseal_keys(&self, _deadline: Instant) -> Vec<String> { Vec::new() }
        async fn rotate_root_key(&self, request: &RequestId, deadline: Instant) -> Result<(), StorageError>;
    }
    NodeKeyManagement {
        async fn rotate_barrier_key(&self, request: &RequestId, deadline: Instant) -> Result<(), StorageError>;
        async fn rotate_seal_key(&self, request: &RequestId, deadline: Instant) -> Result<Option<String>, ClusterError>;
        async fn rotate_cluster_ca(&self, request: &RequestId, deadline: Instant) -> Result<(), StorageError>;
        async fn keys(&self) -> Result<ClusterKeys, StorageError>;
        async fn physical_keys(&self, counts: &ValueCounts, _deadline: Instant) -> Result<Vec<PhysicalKey>, StorageError> {
            Ok(seal_keys::list_unchecked_keys(self.keys().await?, counts))
        }
        fn value_header(&self, _stored: &[u8]) -> ValueHeader { ValueHeader { outer: OuterEncryption::Unrecognized, version: 0, parts: 0 } }
        async fn seal_inventory(&self, _attributes_until: Option<Instant>) -> Result<SealInventory, StorageError> {
            let why = "this node cannot report on its seals";
            Err(StoreError::Fatal(why.to_owned()).into())
        }
        async fn confirm_unreadable(&self, _key: &[u8], _deadline: Instant) -> Result<(), ClusterError> {
            let why = "this node cannot query the other nodes";
            Err(ClusterError::Refused(why.to_owned()))
        }
        async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
            let why = "this node cannot cancel a seal key change";
            Err(ClusterError::Refused(why.to_owned()))
        }
    }
    NodeLifecycle {
        async fn is_initialized(&self) -> Option<bool>;
        async fn init(&self, request: InitRequest) -> Result<InitResult, InitError>;
        fn lacks_unseal_keys(&self) -> bool { false }
        async fn unseal(&self, _step: UnsealStep) -> Result<(), UnsealError> {
            let why = "this node uses auto-unseal and does not accept unseal keys";
            Err(UnsealError::Refused(why.to_owned()))
        }
        async fn join(&self, request: JoinRequest) -> Result<bool, JoinError>;
        fn initializing(&self) -> Option<String> { None }
        async fn seal(&self) -> Result<(), ClusterError>;
    }
    NodeSnapshots {
        fn backup_health(&self) -> Option<Health> { None }
        fn timeline(&self) -> Option<String> { None }
        async fn snapshot(&self) -> Result<BodyStream, SnapshotError>;
        async fn restore_with(&self, file: BodyStream, options: RestoreOptions) -> Result<SnapshotReport, SnapshotError> {
            if options.verify_only {
                let why = "this node cannot verify snapshots";
                return Err(SnapshotError::Unavailable(why.to_owned()));
            } else if options.creates_cluster {
                self.create_cluster(file, options.force).await?;
            } else {
                self.restore(file, options.force).await?;
            }
            Ok(SnapshotReport::default())
        }
        fn is_empty(&self) -> bool { !self.seal_status().initialized }
    }
    NodeHealth {
        fn leader_status(&self) -> LeaderStatus;
        fn vitals(&self) -> NodeVitals;
        fn storage_damage(&self) -> Option<String> { None }
        async fn awaits_promotion(&self) -> bool { false }
        fn unseal_trial(&self) -> Option<UnsealCheck> { None }
        async fn try_unseal(&self) -> Option<String> { self.unseal_trial().and_then(|tried| tried.why) }
        fn is_leaving(&self) -> bool { false }
        fn has_leader(&self) -> bool { true }
    }
    NodeDiagnostics {
        fn metrics(&self, format: MetricsFormat) -> Option<String>;
        fn configuration(&self) -> Map<String, Value> { Map::new() }
        fn log_levels(&self) -> Vec<(&'static str, Level)> { Vec::new() }
        fn set_log_level(&self, _part: Option<&str>, _level: Option<Level>) -> Result<(), ClusterError> {
            Err(ClusterError::Refused("this node's log level cannot be changed at runtime".to_owned()))
        }
        fn monitor(&self, _level: Level, _format: MonitorFormat) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
            Err(ClusterError::Refused("this node cannot stream its log".to_owned()))
        }
    }
}

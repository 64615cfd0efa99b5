//! The settings of `storage "raft"`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{discovery::AutoJoinProvider, without_path};
use strongroom_client::{ClientTlsError, ClientTlsSettings};
use strongroom_raft::{ScrubOptions, SnapshotOptions};

/// `storage "raft"`.
#[derive(Debug)]
pub struct RaftStorageConfig {
    /// The data directory; may not exist yet.
    pub path: PathBuf,
    /// `storage "inmem"`: a data directory is created at startup and removed at exit. `path` is
    /// empty until it is created.
    pub is_temporary: bool,
    /// The operator's name for this node. Generated when absent: see `node_id_is_new`.
    pub node_id: String,
    /// The ID was just generated, and must be stored with [`RaftStorageConfig::persist_node_id`].
    pub node_id_is_new: bool,
    /// Multiplier for Raft's timeouts, from 1 (the fastest, and the default) to 10.
    pub performance_multiplier: u32,
    /// Maximum size of a log entry, in bytes.
    pub max_entry_size: usize,
    /// Space to keep free on the disk of `path`. If `None`, it is derived from the disk's size.
    pub disk_reserve_bytes: Option<u64>,
    /// When to take snapshots, and how much log to keep.
    pub snapshots: SnapshotOptions,
    /// How often and how fast all data is verified.
    pub scrub: ScrubOptions,
    /// Nodes to join, tried until one admits this node.
    pub retry_join: Vec<RetryJoin>,
    /// Join as a non-voter.
    pub retry_join_as_non_voter: bool,
    /// Refuse to initialize a cluster.
    pub join_only: bool,
    /// Avoid leadership while another voter can lead.
    pub leader_ineligible: bool,
    /// Leave the cluster at each graceful shutdown, and rejoin at the next start.
    pub leave_on_shutdown: bool,
    /// The version that this node reports to autopilot's automated upgrades, instead of the
    /// server's. Empty if unset.
    pub autopilot_upgrade_version: String,
    /// One node in each zone is a voter. Empty if the node is in no zone.
    pub autopilot_redundancy_zone: String,
    /// How often autopilot polls the cluster. If `None`, several times a second.
    pub autopilot_update_interval: Option<Duration>,
    /// Minimum time between two membership changes by autopilot. If `None`, there is no minimum.
    pub autopilot_reconcile_interval: Option<Duration>,
}

/// One `retry_join`.
#[derive(Clone, Debug)]
pub struct RetryJoin {
    pub target: RetryJoinTarget,
    /// TLS settings for connections to the target.
    pub tls: ClientTlsSettings,
}

/// The nodes that a `retry_join` block refers to.
#[derive(Clone, Debug)]
pub enum RetryJoinTarget {
    /// `leader_api_addr`: the API address of one node, as `scheme://host:port` with an optional
    /// path.
    LeaderApiAddr(String),
    /// `auto_join`: the nodes that the provider lists each time it is queried.
    AutoJoin {
        provider: Arc<AutoJoinProvider>,
        scheme: String,
        port: u16,
    },
}

impl RetryJoinTarget {
    /// Whether this is a `leader_api_addr` for the node at `url`.
    pub fn matches_url(&self, url: &str) -> bool {
        match self {
            Self::LeaderApiAddr(address) => {
                address == url.trim_end_matches('/') || address == without_path(url)
            }
            Self::AutoJoin { .. } => false,
        }
    }
}

impl RetryJoin {
    /// Validates the TLS settings again and returns them.
    ///
    /// # Errors
    /// A certificate file is no longer readable.
    pub fn validated_tls_settings(&self) -> Result<ClientTlsSettings, ClientTlsError> {
        self.tls.validate()?;
        Ok(self.tls.clone())
    }
}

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
    /// `storage "inmem"`: a data directory is made at the start and goes at the end. `path` is empty until then.
    pub is_temporary: bool,
    /// The operator's name for this node. Generated when absent: see `node_id_is_new`.
    pub node_id: String,
    /// The name was generated just now and must be kept by [`RaftStorageConfig::persist_node_id`].
    pub node_id_is_new: bool,
    /// Stretches Raft's time-outs: 1 (fastest, and the default) to 10.
    pub performance_multiplier: u32,
    /// Largest entry, bytes.
    pub max_entry_size: usize,
    /// Bytes to keep free on the disk of `path`; `None`: chosen by its size.
    pub disk_reserve_bytes: Option<u64>,
    /// When to take snapshots, and how much log to keep.
    pub snapshots: SnapshotOptions,
    /// How often and how fast all data is verified.
    pub scrub: ScrubOptions,
    /// Nodes to join, tried until one takes this node in.
    pub retry_join: Vec<RetryJoin>,
    /// Join without a vote.
    pub retry_join_as_non_voter: bool,
    /// Do not lead while another voter can.
    pub leader_ineligible: bool,
    /// Leave the cluster at each orderly stop, and join it anew at the next start.
    pub leave_on_shutdown: bool,
    /// Counts in the program version's place when nodes of a new version take over; may be empty.
    pub autopilot_upgrade_version: String,
    /// Of the nodes of one zone one votes; empty: in no zone.
    pub autopilot_redundancy_zone: String,
    /// Pause between autopilot's looks at the cluster; `None`: several times a second.
    pub autopilot_update_interval: Option<Duration>,
    /// Least time between two of its changes; `None`: none.
    pub autopilot_reconcile_interval: Option<Duration>,
}

/// One `retry_join`.
#[derive(Clone, Debug)]
pub struct RetryJoin {
    /// Whom to join.
    pub target: RetryJoinTarget,
    /// How to verify them.
    pub tls: ClientTlsSettings,
}

/// The nodes that a `retry_join` stands for.
#[derive(Clone, Debug)]
pub enum RetryJoinTarget {
    /// `leader_api_addr`: `scheme://host:port` of one node's client port.
    LeaderApiAddr(String),
    /// `auto_join`: those that the provider knows when it is asked.
    AutoJoin {
        provider: Arc<AutoJoinProvider>,
        scheme: String,
        port: u16,
    },
}

impl RetryJoinTarget {
    /// Whether this is the one node at `url`.
    pub fn matches_url(&self, url: &str) -> bool {
        matches!(self, Self::LeaderApiAddr(address) if address == url.trim_end_matches('/') || address == without_path(url))
    }
}

impl RetryJoin {
    /// How to verify the other node.
    ///
    /// # Errors
    /// A certificate file that cannot be read any more.
    pub fn validated_tls_settings(&self) -> Result<ClientTlsSettings, ClientTlsError> {
        self.tls.validate()?;
        Ok(self.tls.clone())
    }
}

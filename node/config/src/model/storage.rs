//! The settings of `storage "raft"`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{discovery::Provider, without_path};
use strongroom_client::{TlsError, TlsParameters};
use strongroom_raft::{ScrubOptions, SnapshotOptions};

/// `storage "raft"`.
#[derive(Debug)]
pub struct RaftStorage {
    /// The data directory; may not exist yet.
    pub path: PathBuf,
    /// `storage "inmem"`: a data directory is made at the start and goes at the end. `path` is empty until then.
    pub temporary: bool,
    /// The operator's name for this node. Generated when absent: see `node_id_is_new`.
    pub node_id: String,
    /// The name was generated just now and must be kept by [`RaftStorage::keep_node_id`].
    pub node_id_is_new: bool,
    /// Stretches Raft's time-outs: 1 (fastest, and the default) to 10.
    pub performance_multiplier: u32,
    /// Largest entry, bytes.
    pub max_entry_size: usize,
    /// Bytes to keep free on the disk of `path`; `None`: chosen by its size.
    pub disk_reserve: Option<u64>,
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
    pub peers: Peers,
    /// How to verify them.
    pub tls: TlsParameters,
}

/// The nodes that a `retry_join` stands for.
#[derive(Clone, Debug)]
pub enum Peers {
    /// `leader_api_addr`: `scheme://host:port` of one node's client port.
    Listed(String),
    /// `auto_join`: those that the provider knows when it is asked.
    Discovered {
        provider: Arc<Provider>,
        scheme: String,
        port: u16,
    },
}

impl Peers {
    /// Whether this is the one node at `url`.
    pub fn is(&self, url: &str) -> bool {
        matches!(self, Self::Listed(listed) if listed == url.trim_end_matches('/') || listed == without_path(url))
    }
}

impl RetryJoin {
    /// How to verify the other node.
    ///
    /// # Errors
    /// A certificate file that cannot be read any more.
    pub fn tls_parameters(&self) -> Result<TlsParameters, TlsError> {
        self.tls.check()?;
        Ok(self.tls.clone())
    }
}

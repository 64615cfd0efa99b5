//! What `http` and `dispatch` need from the node, and every folder of `sys` shares.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;

use super::NodeParts;
use crate::{
    ports::{
        BodyStream, ForwardError, NodeRole, SealFailover, SealStatus, replication::DrReplication,
    },
    state::core::Core,
};

/// The node that serves a request: its core, its role, its clock, and forwarding to the leader.
#[async_trait]
pub trait LocalNode: NodeParts + Send + Sync + 'static {
    /// Everything that works on decrypted data; `None` while the node is sealed or not initialized.
    fn core(&self) -> Option<Arc<Core>>;
    /// As [`LocalNode::core`], waiting, for as long as that is worth it, while there will be one in a moment: the node has just started and
    /// unseals itself, or opens the keys of restored data.
    async fn core_soon(&self, until: Instant) -> Option<Arc<Core>>;
    /// DR replication; `None`: this node does not support it.
    fn dr(&self) -> Option<&dyn DrReplication> {
        None
    }
    /// The part this node plays now.
    fn role(&self) -> NodeRole;
    /// `sys/seal-status`. Never touches the HSM.
    fn seal_status(&self) -> SealStatus;
    /// The setting `strict_policies`, or `true` if the cluster has ever reached the level that enables it; otherwise `None`.
    fn strict_policies(&self) -> Option<bool> {
        None
    }
    /// Sends a whole request to the leader and gives back its whole answer.
    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// As [`LocalNode::forward`] for a body of any length, which can be sent once only. `until` bounds the wait for a leader.
    async fn forward_stream(
        &self,
        request: http::Request<BodyStream>,
        until: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Whether this node falls behind the leader and knows it: reads are better answered there.
    fn falls_behind(&self) -> bool {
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
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
}

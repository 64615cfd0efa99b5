//! What `sys/seal` needs from the node to change its phase.

use async_trait::async_trait;

use crate::ports::{
    ClusterError, InitError, InitRequest, InitResult, JoinError, JoinRequest, UnsealError,
    UnsealStep,
};

/// Initialization, joining, unsealing and sealing.
#[async_trait]
pub trait NodeLifecycle: Send + Sync {
    /// Whether there is a cluster, for who makes one if there is none. Waits while the node still reads its data directory; `None` when
    /// that takes too long.
    async fn is_initialized(&self) -> Option<bool>;
    /// `sys/init`.
    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError>;
    /// Whether this node, though unsealed, takes unseal keys: they were replaced, and a new seal key needs the new ones.
    fn lacks_unseal_keys(&self) -> bool {
        false
    }
    /// `sys/unseal`. When the last share that is needed was right, returns as soon as the node serves, or after some seconds.
    async fn unseal(&self, _step: UnsealStep) -> Result<(), UnsealError> {
        let reason = "this node uses auto-unseal and does not accept unseal keys";
        Err(UnsealError::Refused(reason.to_owned()))
    }
    /// `sys/storage/raft/join` on the joining node. `true`: joined.
    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError>;
    /// Set while this node makes a new cluster, different for each attempt: a node that is about to make one asks the others
    /// after it has said so itself.
    fn initializing(&self) -> Option<String> {
        None
    }
    /// Has the node forget its keys until it is started again. Another one leads from then on.
    async fn seal(&self) -> Result<(), ClusterError>;
}

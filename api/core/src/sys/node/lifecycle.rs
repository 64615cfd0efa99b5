//! The node's interface for lifecycle changes, used by the handlers in `sys/seal/`.

use async_trait::async_trait;

use crate::ports::{
    ClusterError, ExtendedInitRequest, InitError, InitRequest, InitResult, JoinError, JoinRequest,
    UnsealError, UnsealStep,
};

/// Initialization, joining, unsealing and sealing.
#[async_trait]
pub trait NodeLifecycle: Send + Sync {
    /// Whether the node belongs to an initialized cluster, for callers that would otherwise
    /// initialize one. Waits while the node is still reading its data directory, and returns `None`
    /// if that takes too long.
    async fn is_initialized(&self) -> Option<bool>;
    /// Initializes a new cluster, for `sys/init`.
    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError>;
    /// Initializes a new cluster and runs the `initialize` blocks of the node's configuration, for
    /// `sys/init/self`. The result's root token is empty.
    async fn self_initialize(&self, _request: InitRequest) -> Result<InitResult, InitError> {
        let reason = "this node does not support self-initialization";
        Err(InitError::BadRequest(reason.to_owned()))
    }
    /// [`NodeLifecycle::init`] or [`NodeLifecycle::self_initialize`], with the parameters that
    /// those lack.
    async fn init_with(&self, extended: ExtendedInitRequest) -> Result<InitResult, InitError> {
        if !extended.key_holders.is_empty() {
            let reason = "this node does not record key holders";
            Err(InitError::BadRequest(reason.to_owned()))
        } else if extended.is_self_initialization {
            self.self_initialize(extended.request).await
        } else {
            self.init(extended.request).await
        }
    }
    /// The fallbacks and weaknesses of the seal key that [`NodeLifecycle::init`] has established.
    fn init_warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether this node accepts unseal keys although it is unsealed: after a rekey, it needs the
    /// new unseal keys to decrypt the new seal key; or a restore is waiting for the unseal keys of
    /// its snapshot.
    fn lacks_unseal_keys(&self) -> bool {
        false
    }
    /// Executes one step of `sys/unseal`. After the last required share, if the shares are correct,
    /// it returns as soon as the node serves requests, or after a few seconds.
    async fn unseal(&self, _step: UnsealStep) -> Result<(), UnsealError> {
        let reason = "this node uses auto-unseal and does not accept unseal keys";
        Err(UnsealError::Refused(reason.to_owned()))
    }
    /// Executes `sys/storage/raft/join` on the joining node. Returns whether the node has joined.
    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError>;
    /// The random ID of this node's attempt to initialize a new cluster. It is set while the
    /// attempt runs, and stays set if it succeeds. A node that is about to initialize sets its own
    /// ID first, and then queries those of the other nodes, to detect a concurrent attempt.
    fn initializing(&self) -> Option<String> {
        None
    }
    /// Seals this node: removes the root key and the keyring from its memory. A leader first tries
    /// to transfer leadership, if there are other voters.
    async fn seal(&self) -> Result<(), ClusterError>;
}

//! The requests that the listeners pass to the lifecycle task: init, join, and restore into an empty
//! node.

use strongroom_core::{
    ports::{
        BodyStream, ExtendedInitRequest, InitError, InitResult, JoinError, JoinRequest,
        SnapshotError,
    },
    restore::{RestoreRequest, SnapshotReport},
};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::SharedNodeState;
use crate::{
    cluster::{
        candidate::RestoreCandidate,
        snapshot_error::{retryable_error, unavailable},
        staging::{RestoreId, RestoreKind},
    },
    restore::upload::{self, ReceivedUpload},
};

/// What has started a self-initialization.
pub(crate) enum SelfInitTrigger {
    /// The node has found that the cluster is new.
    Automatic,
    /// `operator init -self`.
    Request(ExtendedInitRequest),
}

pub(crate) type InitReply = oneshot::Sender<Result<InitResult, InitError>>;

/// A client's request that the lifecycle task executes.
pub(crate) enum LifecycleRequest {
    /// Creates a new cluster from a snapshot.
    Restore {
        candidate: Box<RestoreCandidate>,
        id: [u8; 16],
        request: RestoreRequest,
        reply: oneshot::Sender<Result<SnapshotReport, SnapshotError>>,
    },
    Init {
        request: ExtendedInitRequest,
        /// The value for the root token, if the caller chooses one.
        root_token: Option<Zeroizing<String>>,
        reply: InitReply,
    },
    SelfInit {
        trigger: SelfInitTrigger,
        reply: InitReply,
    },
    Join {
        request: JoinRequest,
        reply: oneshot::Sender<Result<bool, JoinError>>,
    },
}

impl SharedNodeState {
    /// Requests that the lifecycle task initialize a cluster, and waits for the result.
    pub(crate) async fn init(
        &self,
        request: ExtendedInitRequest,
        root_token: Option<Zeroizing<String>>,
    ) -> Result<InitResult, InitError> {
        self.send_init_request(|reply| LifecycleRequest::Init {
            request,
            root_token,
            reply,
        })
        .await
    }

    /// Like [`SharedNodeState::init`], with the `initialize` blocks and without a root token.
    pub(crate) async fn self_init(
        &self,
        trigger: SelfInitTrigger,
    ) -> Result<InitResult, InitError> {
        self.send_init_request(|reply| LifecycleRequest::SelfInit { trigger, reply })
            .await
    }

    async fn send_init_request(
        &self,
        build: impl FnOnce(InitReply) -> LifecycleRequest,
    ) -> Result<InitResult, InitError> {
        if !self.may_be_uninitialized() {
            return Err(InitError::AlreadyInitialized);
        }
        let (reply, response) = oneshot::channel();
        self.lifecycle_requests
            .try_send(build(reply))
            .map_err(|_| InitError::InProgress)?;
        response
            .await
            .unwrap_or_else(|_| Err(InitError::Failed("the node is shutting down".to_owned())))
    }
}

/// The error for a request to create a cluster on a node that is already in one.
pub(crate) const ALREADY_IN_CLUSTER: &str =
    "the node has joined a cluster or has been initialized in the meantime";

/// Requests that the lifecycle task create a new cluster from a snapshot, on a node that is in no
/// cluster.
pub(crate) async fn create_cluster_from_snapshot(
    shared: &SharedNodeState,
    upload: BodyStream,
    mut request: RestoreRequest,
) -> Result<SnapshotReport, SnapshotError> {
    let permit = shared
        .restore_coordinator
        .try_acquire(RestoreKind::from_options(request.options))?;
    request.options.creates_cluster = true;
    match Box::pin(upload::receive(&shared.prover(), upload, request.options)).await? {
        ReceivedUpload::Ready(candidate) => {
            send_restore_request(shared, candidate, permit.id, request).await
        }
        ReceivedUpload::NeedsUnsealKeys(base) => {
            // This verify-only restore is expected to fail for lack of unseal keys, which makes the
            // node start accepting them.
            request.options.verify_only = true;
            send_restore_request(shared, base, permit.id, request).await?;
            Err(retryable_error("the node was unlocked during the upload"))
        }
    }
}

async fn send_restore_request(
    shared: &SharedNodeState,
    candidate: Box<RestoreCandidate>,
    id: RestoreId,
    request: RestoreRequest,
) -> Result<SnapshotReport, SnapshotError> {
    let (reply, response) = oneshot::channel();
    let lifecycle_request = LifecycleRequest::Restore {
        candidate,
        id,
        request,
        reply,
    };
    shared
        .lifecycle_requests
        .try_send(lifecycle_request)
        .map_err(|_| unavailable("an initialization or a join is in progress".to_owned()))?;
    response
        .await
        .unwrap_or_else(|_| Err(unavailable("the node is shutting down".to_owned())))
}

//! Initialization, joining, unsealing and sealing. The lifecycle task executes the first two.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{
    ClusterError, ExtendedInitRequest, InitError, InitRequest, InitResult, JoinError, JoinRequest,
    NodeLifecycle, UnsealError, UnsealStep,
};
use tokio::sync::oneshot;

use super::{NodePort, unseal};
use crate::{
    shared::{LifecycleRequest, NodePhase, REMOVED_MESSAGE, SelfInitTrigger},
    stop,
};

/// How long a caller waits while the node does not yet know whether it is initialized. Another node
/// that asks for the init status gives up after two seconds.
const INIT_STATE_TIMEOUT: Duration = Duration::from_millis(1500);

#[async_trait]
impl NodeLifecycle for NodePort {
    async fn is_initialized(&self) -> Option<bool> {
        let initialized = async {
            loop {
                let changed = self.0.core_changed.notified();
                match &**self.0.phase.load() {
                    NodePhase::Starting => {}
                    NodePhase::Uninitialized { .. } => return false,
                    // It is restoring a snapshot, and may be its own `retry_join` target.
                    NodePhase::Joining { .. } if self.initializing().is_some() => return false,
                    NodePhase::Joining { .. }
                    | NodePhase::Sealed { .. }
                    | NodePhase::Unsealed(_)
                    | NodePhase::Removed { .. } => {
                        return true;
                    }
                }
                changed.await;
            }
        };
        tokio::select! {
            biased;
            initialized = tokio::time::timeout(INIT_STATE_TIMEOUT, initialized) => initialized.ok(),
            () = self.0.stop.cancelled() => None,
        }
    }

    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError> {
        self.init_with(request.into()).await
    }

    async fn init_with(&self, request: ExtendedInitRequest) -> Result<InitResult, InitError> {
        if request.is_self_initialization {
            return self.0.self_init(SelfInitTrigger::Request(request)).await;
        }
        let result = self.0.init(request, None).await?;
        if self.0.config.initialize.is_some() {
            let warning = "the configuration's initialize blocks were skipped, because only \
                           `strongroom operator init -self` runs them; use the root token to set \
                           up their audit devices, policies and auth methods";
            tracing::warn!("{warning}");
            let mut warnings = NodeLifecycle::init_warnings(self);
            warnings.push(warning.to_owned());
            self.0.init_warnings.store(Some(Arc::new(warnings)));
        }
        Ok(result)
    }

    fn init_warnings(&self) -> Vec<String> {
        let warnings = self.0.init_warnings.load_full();
        warnings.as_deref().cloned().unwrap_or_default()
    }

    /// An unsealed node may still accept unseal keys: the new ones after a rekey, or those of a
    /// snapshot that is being restored.
    fn lacks_unseal_keys(&self) -> bool {
        unseal::lacks_unseal_keys(&self.0)
            || self
                .0
                .restore_coordinator
                .snapshot_unseal_keys
                .progress()
                .is_some()
    }

    async fn unseal(&self, step: UnsealStep) -> Result<(), UnsealError> {
        unseal::handle_unseal_step(&self.0, step).await
    }

    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError> {
        if matches!(&**self.0.phase.load(), NodePhase::Removed { .. }) {
            return Err(JoinError::BadRequest(REMOVED_MESSAGE.to_owned()));
        }
        if !self.0.may_be_uninitialized() {
            // As in Vault, a node that is already in a cluster reports success and changes nothing.
            return Ok(true);
        }
        let (reply, response) = oneshot::channel();
        self.0
            .lifecycle_requests
            .try_send(LifecycleRequest::Join { request, reply })
            .map_err(|_| {
                JoinError::Unavailable("an initialization or a join is in progress".to_owned())
            })?;
        response
            .await
            .unwrap_or_else(|_| Err(JoinError::Failed("the node is shutting down".to_owned())))
    }

    fn initializing(&self) -> Option<String> {
        self.0.init_attempt_id.load().as_deref().cloned()
    }

    async fn seal(&self) -> Result<(), ClusterError> {
        // If the node is already sealed, there is nothing to do.
        if let Some(unsealed) = self.0.unsealed() {
            let shared = Arc::clone(&self.0);
            // Runs in its own task, so that a client that disconnects does not cancel it halfway.
            let task = tokio::spawn(async move { stop::seal(&shared, &unsealed).await });
            task.await
                .map_err(|error| ClusterError::Failed(format_chain(&error)))?;
        }
        Ok(())
    }
}

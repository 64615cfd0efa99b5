//! Commits a change of the replication state, together with whatever belongs to it.

use std::{sync::Arc, time::Instant};

use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{ClusterError, StoreError},
    request_id::RequestId,
    storage::StorageError,
};
use strongroom_raft::Op;
use strongroom_seal::keyring::Keyring;

use super::state::Replication;
use crate::{
    handles::{ActiveCore, ServingHandle},
    keys::replication::ReplicationState,
    rotation::{self, RequiredSeals},
};

/// Attempts while others keep changing the keyring.
const ATTEMPTS: usize = 8;

/// Why the state was not changed.
pub(super) enum ChangeError {
    Refused(String),
    Storage(StorageError),
}

impl From<StorageError> for ChangeError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl From<String> for ChangeError {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<&str> for ChangeError {
    fn from(why: &str) -> Self {
        Self::Refused(why.to_owned())
    }
}

impl From<ChangeError> for ClusterError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(why) => Self::Refused(why),
            ChangeError::Storage(StorageError::Store(StoreError::NotLeader)) => Self::NotLeader,
            ChangeError::Storage(StorageError::Store(StoreError::Unknown)) => Self::Unavailable(
                "the change may or may not have been made; see sys/replication/dr/status"
                    .to_owned(),
            ),
            ChangeError::Storage(error) => Self::Unavailable(format_chain(&error)),
        }
    }
}

/// This node's core and keys.
pub(super) fn served(serving: &ServingHandle) -> Result<Arc<ActiveCore>, String> {
    let served = serving.active_core();
    served.ok_or_else(|| "the data has just been replaced; try again".to_owned())
}

/// Has `decide` change the stored state and keyring, in one command with the operations that it
/// returns. Only the leader can. When it returns, this node uses the new state.
pub(super) async fn change(
    dr: &Replication,
    deadline: Instant,
    mut decide: impl FnMut(&mut ReplicationState, &mut Keyring) -> Result<Vec<Op>, ChangeError> + Send,
) -> Result<(), ClusterError> {
    let mut edit = |keyring: &mut Keyring| -> Result<(Vec<Op>, RequiredSeals), ChangeError> {
        let mut state = ReplicationState::of(keyring)?;
        let was_secondary = state.is_secondary();
        let ops = decide(&mut state, keyring)?;
        // A failover must not wait for a seal, which may have been at the lost site.
        let by = if was_secondary || state.is_secondary() {
            RequiredSeals::AvailableSeals
        } else {
            RequiredSeals::AllSeals
        };
        state.store(keyring)?;
        Ok((ops, by))
    };
    for _ in 0..ATTEMPTS {
        let served = served(&dr.serving).map_err(ClusterError::Unavailable)?;
        let id = RequestId::random();
        match Box::pin(rotation::change_keyring_with_ops(
            &dr.key_store,
            &id,
            deadline,
            &mut edit,
        ))
        .await
        {
            Err(ChangeError::Storage(StorageError::Store(StoreError::CheckFailed))) => continue,
            outcome => outcome?,
        }
        served.keys.catch_up().await.map_err(|error| {
            ClusterError::Unavailable(format!(
                "the change was made, but this node does not use it yet: {error}"
            ))
        })?;
        dr.links.changed.notify_one();
        return Ok(());
    }
    Err(ClusterError::Unavailable(
        "the cluster's keys keep changing; try again".to_owned(),
    ))
}

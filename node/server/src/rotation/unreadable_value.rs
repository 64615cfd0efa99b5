//! Checks whether another member may still be able to read a value, before the leader deletes it as
//! unreadable on an operator's request.

use std::time::Instant;

use futures_util::future::join_all;
use sha2::{Digest as _, Sha256};
use strongroom_raft::{Raft, StateError};
use strongroom_seal::hsm::Hsm;

use crate::{
    handles::NodeClusterHandle,
    net::member_call::{MemberCall, MemberCallError},
};

pub(crate) const CALL: MemberCall<Vec<u8>, StoredValueReport> = MemberCall::new("stored-value");

/// The SHA-256 of a node's copy of a value, and whether the node certainly lacks its seal key. Sent
/// between members as a JSON array.
type StoredValueReport = (Vec<u8>, bool);

/// Why a value is not confirmed as unreadable, and must be kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfirmUnreadableError {
    #[error(transparent)]
    Read(#[from] StateError),
    #[error("it has no such value")]
    NoValue,
    #[error("checking whether {name} can read the value failed")]
    NoReport {
        name: String,
        source: MemberCallError,
    },
    #[error("{name} has a different copy of the value; run `operator raft verify`")]
    DifferentCopy { name: String },
    #[error("{name} may still have the value's seal key; transfer leadership to it")]
    MayHaveKey { name: String },
}

/// This node's report on the value under the stored `key`.
pub(crate) async fn local_report(
    raft: &Raft,
    hsm: &Hsm,
    key: Vec<u8>,
) -> Result<StoredValueReport, ConfirmUnreadableError> {
    let stored = raft.get_at(raft.state().restores(), &key).await?;
    let (_, value) = stored.ok_or(ConfirmUnreadableError::NoValue)?;
    Ok((Sha256::digest(&value).to_vec(), hsm.lacks_key_for(&value)))
}

/// Fails unless every other member has the same bytes under `key` and, if this node lacks the
/// value's seal key, lacks it too. See
/// [`strongroom_core::ports::NodeKeyManagement::confirm_unreadable`].
pub(crate) async fn confirm_unreadable(
    hsm: &Hsm,
    cluster: &NodeClusterHandle,
    key: &[u8],
    deadline: Instant,
) -> Result<(), ConfirmUnreadableError> {
    let (digest, lacks_key) = local_report(&cluster.raft, hsm, key.to_vec()).await?;
    // A member that has left may have the only readable copy.
    let members = cluster.raft.all_members();
    for (member, report) in join_all(cluster.ask_others(members, &CALL, key, deadline)).await {
        let name = member.info.name;
        let (member_digest, member_lacks_key) = match report {
            Ok(report) => report,
            Err(source) => return Err(ConfirmUnreadableError::NoReport { name, source }),
        };
        if member_digest != digest {
            return Err(ConfirmUnreadableError::DifferentCopy { name });
        }
        if lacks_key && !member_lacks_key {
            return Err(ConfirmUnreadableError::MayHaveKey { name });
        }
    }
    Ok(())
}

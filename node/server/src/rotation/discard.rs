//! Checks whether another member may still be able to read a value, before the leader deletes it as unreadable.

use std::time::Instant;

use futures_util::future::join_all;
use sha2::{Digest as _, Sha256};
use strongroom_raft::{Raft, RaftMemberStatus};
use strongroom_seal::hsm::Hsm;

use crate::{handles::NodeClusterHandle, keys::core_rows::error_text, net::member_call};

/// The name of the call between members.
pub(crate) const CALL_NAME: &str = "stored-value";

/// The SHA-256 of a node's copy of a value, and whether the node certainly lacks its seal key. Sent between members as a JSON array.
type StoredValueReport = (Vec<u8>, bool);

/// This node's report on the value under the stored `key`.
pub(crate) async fn local_report(
    raft: &Raft,
    hsm: &Hsm,
    key: Vec<u8>,
) -> Result<StoredValueReport, String> {
    let stored = raft.get_at(raft.state().restores(), &key).await;
    let (_, value) = stored.map_err(error_text)?.ok_or("it has no such value")?;
    Ok((Sha256::digest(&value).to_vec(), hsm.lacks_key_for(&value)))
}

/// See [`strongroom_core::ports::NodeKeyManagement::confirm_unreadable`].
pub(crate) async fn confirm_unreadable(
    hsm: &Hsm,
    cluster: &NodeClusterHandle,
    key: &[u8],
    deadline: Instant,
) -> Result<(), String> {
    let (digest, lacks_key) = &local_report(&cluster.raft, hsm, key.to_vec()).await?;
    let check_member = |member: RaftMemberStatus| async move {
        let name = member.info.name;
        let report = member_call::call::<_, StoredValueReport>(
            &cluster.forwarder,
            member.raft_id,
            CALL_NAME,
            &key,
            deadline,
        );
        match report.await {
            Err(error) => Err(format!(
                "checking whether {name} can read the value failed: {error}"
            )),
            Ok((member_digest, _)) if member_digest != *digest => Err(format!(
                "{name} has a different copy of the value; run `operator raft verify`"
            )),
            Ok((_, false)) if *lacks_key => Err(format!(
                "{name} may still have the value's seal key; transfer leadership to it"
            )),
            Ok(_) => Ok(()),
        }
    };

    let members = cluster.raft.status().members.into_iter();
    let others = members.filter(|member| member.raft_id != cluster.raft_id);
    join_all(others.map(check_member))
        .await
        .into_iter()
        .collect()
}

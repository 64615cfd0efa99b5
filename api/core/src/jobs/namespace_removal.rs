//! The leader's deletion of a namespace: it revokes its tokens and leases, waits until no
//! revocation is pending, and removes its data and mounts.
//!
//! Invariants
//! - The remaining work is whatever is still stored, and the `sys/` mount is removed last, so the
//!   next leader can continue.
//! - An engine keeps its data as long as it has pending revocations.

use std::sync::Arc;

use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{
        core::Core,
        leases::{self, RevocationClock},
        namespaces::Namespace,
    },
    storage::Batch,
    sys,
};

/// Mounts that one command removes.
const MOUNTS_PER_COMMAND: usize = 100;

/// Deletes as much as it can of a namespace that is tainted, that is, marked for deletion. Must be
/// called again as long as the namespace is in the mount table.
pub(crate) async fn remove_namespace(
    core: &Core,
    namespace: &Namespace,
    clock: RevocationClock,
) -> Result<(), ApiError> {
    let storage = core.storage();
    let id = RequestId::random();
    let table = core.mounts().current(storage).await?;
    let system_mount = table
        .system_mount(namespace)
        .filter(|system_mount| system_mount.state.tainted);
    let Some((system_mount, folder)) = system_mount.zip(namespace.storage_folder()) else {
        return Ok(());
    };

    // This revokes all tokens too: only root tokens have no lease, and root tokens exist only in
    // the root namespace.
    leases::revoke_prefix(storage, namespace.path(), &id, clock).await?;
    for mount in table.in_namespace(namespace).iter() {
        core.finish_plugin_requests(mount).await?;
        if leases::has_pending_revocations(storage, &mount.uuid).await? {
            return Ok(());
        }
    }

    loop {
        sys::mounts::endpoints::remove_folder(storage, &folder, &id, clock).await?;

        // Queues behind other changes of the mount table. Otherwise concurrent deletions of
        // namespaces would fail each other's precondition on the table, and wait for another round.
        let _guard = core.mounts().acquire_change_permit().await;
        let table = core.mounts().current(storage).await?;
        let other_mounts = table
            .in_namespace(namespace)
            .iter()
            .filter(|mount| mount.uuid != system_mount.uuid);
        let mut removed_mounts: Vec<_> = other_mounts
            .take(MOUNTS_PER_COMMAND)
            .map(Arc::as_ref)
            .collect();
        let is_last = removed_mounts.is_empty();
        if is_last {
            removed_mounts.push(system_mount);
        }

        let mut batch = Batch::default();
        table.write_changes(&[], &removed_mounts, &mut batch)?;
        storage
            .commit_maintenance(batch, &id.derive_unique(), clock.deadline())
            .await?;
        if is_last {
            tracing::info!(id = namespace.id(), "a namespace was deleted");
            return Ok(());
        }
    }
}

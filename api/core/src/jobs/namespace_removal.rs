//! What the leader does about a namespace that is being deleted: it ends its tokens and leases, waits until all is revoked, and removes
//! data and mounts.
//!
//! Invariants
//! - What is left to do is what is still stored, and the `sys/` mount goes last: the next leader goes on.
//! - An engine keeps its data as long as it has something to revoke.

use std::sync::Arc;

use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{
        core::Core,
        leases::{self, Clock},
        namespaces::Namespace,
    },
    storage::Batch,
    sys,
};

/// Mounts that one command removes.
const TOGETHER: usize = 100;

/// Goes as far as it can; to be called again as long as the namespace is in the table.
pub(crate) async fn remove(
    core: &Core,
    namespace: &Namespace,
    clock: Clock,
) -> Result<(), ApiError> {
    let (storage, id) = (core.storage(), RequestId::random());
    let table = core.mounts().current(storage).await?;
    let system = table
        .system_of(namespace)
        .filter(|system| system.state.tainted);
    let Some((system, folder)) = system.zip(namespace.folder()) else {
        return Ok(());
    };
    // Only root tokens have no lease, and there are none in here.
    leases::end_all_under(storage, namespace.path(), &id, clock).await?;
    for mount in table.of(namespace).all() {
        if leases::owes(storage, &mount.uuid).await? {
            return Ok(());
        }
    }
    loop {
        sys::mounts::endpoints::remove_folder(storage, &folder, &id, clock).await?;
        // Otherwise all but one of the namespaces that are deleted together would lose the race for the table, and wait for another round.
        let _turn = core.mounts().turn().await;
        let table = core.mounts().current(storage).await?;
        let others = table
            .of(namespace)
            .all()
            .filter(|mount| mount.uuid != system.uuid);
        let mut gone: Vec<_> = others.take(TOGETHER).map(Arc::as_ref).collect();
        let is_last = gone.is_empty();
        if is_last {
            gone.push(system);
        }
        let mut batch = Batch::default();
        table.rewrite(&[], &gone, &mut batch)?;
        storage
            .commit_maintenance(batch, &id.fresh(), clock.deadline())
            .await?;
        if is_last {
            tracing::info!(id = namespace.id(), "a namespace was deleted");
            return Ok(());
        }
    }
}

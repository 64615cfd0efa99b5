//! Finds pending revocations. They are stored in queues, one per `<mount UUID>/<external system>`.
//!
//! `debt` is the name of a pending revocation in storage.

use super::{DUE_REVOCATIONS_FOLDER, PENDING_REVOCATIONS_FOLDER, PendingRevocation, lease_name};
use crate::{
    message::error::ApiError,
    storage::{FolderCursor, Layer, LayerRule, Storage, StorageError},
};

/// The number of pending revocations that are read in one step.
pub(crate) const PAGE_SIZE: usize = 100;

/// The pending revocation at `<queue>/<name>`, and the log index of its last write.
pub(crate) async fn read(
    storage: &Storage,
    queue_path: &str,
) -> Result<Option<(PendingRevocation, u64)>, StorageError> {
    let stored = storage
        .get(
            &format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"),
            Layer::Barrier,
        )
        .await?;
    let Some(stored) = stored else {
        return Ok(None);
    };
    Ok(Some((stored.to_record("debt")?, stored.mod_index)))
}

/// The queues in `folder` of the mounts whose UUID passes `filter`.
async fn list_queues(
    storage: &Storage,
    folder: &str,
    filter: impl Fn(&str) -> bool + Send + Sync,
) -> Result<Vec<String>, StorageError> {
    let mut queues = Vec::new();
    for mount in storage.list(folder).await? {
        let mount = mount.trim_end_matches('/');
        if !filter(mount) {
            continue;
        }
        for system in storage.list(&format!("{folder}/{mount}")).await? {
            queues.push(format!("{mount}/{}", system.trim_end_matches('/')));
        }
    }
    Ok(queues)
}

/// The queues that have a due revocation.
pub(crate) async fn due_queues(storage: &Storage) -> Result<Vec<String>, StorageError> {
    list_queues(storage, DUE_REVOCATIONS_FOLDER, |_| true).await
}

/// Whether the mount with this UUID has pending revocations.
pub(crate) async fn has_pending_revocations(
    storage: &Storage,
    mount: &str,
) -> Result<bool, StorageError> {
    Ok(storage
        .count(&format!("{PENDING_REVOCATIONS_FOLDER}/{mount}"), 1)
        .await?
        > 0)
}

/// One pass over the pending revocations of some mounts.
pub(crate) struct PendingRevocationScan {
    /// The remaining queues. `cursor` points into the last one.
    queues: Vec<String>,
    cursor: FolderCursor,
}

impl PendingRevocationScan {
    /// Starts a scan of the mounts whose UUID passes `filter`.
    pub(crate) async fn for_mounts(
        storage: &Storage,
        filter: impl Fn(&str) -> bool + Send + Sync,
    ) -> Result<Self, StorageError> {
        Ok(Self {
            queues: list_queues(storage, PENDING_REVOCATIONS_FOLDER, filter).await?,
            cursor: FolderCursor::default(),
        })
    }

    /// Returns the next page, or `None` at the end.
    pub(crate) async fn next_page(
        &mut self,
        storage: &Storage,
    ) -> Result<Option<Vec<PendingRevocation>>, StorageError> {
        let Some(queue) = self.queues.last() else {
            return Ok(None);
        };
        let folder = format!("{PENDING_REVOCATIONS_FOLDER}/{queue}");
        let mut revocations = Vec::new();
        let entries = self
            .cursor
            .next_entries(storage, &folder, PAGE_SIZE)
            .await?;
        if entries.is_empty() {
            self.queues.pop();
            self.cursor = FolderCursor::default();
        }
        for (key, stored) in entries {
            let rule = LayerRule::Required(Layer::Barrier);
            if let Some((_, entry)) = storage.decrypt_entry(&key, stored, rule).await? {
                revocations.push(entry.to_record("debt")?);
            }
        }
        Ok(Some(revocations))
    }

    /// Returns up to `limit` pending revocations that pass `filter`.
    pub(crate) async fn collect(
        mut self,
        storage: &Storage,
        limit: usize,
        filter: impl Fn(&PendingRevocation) -> bool + Send + Sync,
    ) -> Result<Vec<PendingRevocation>, StorageError> {
        let mut revocations = Vec::new();
        while revocations.len() < limit
            && let Some(page) = self.next_page(storage).await?
        {
            revocations.extend(page.into_iter().filter(&filter));
        }
        revocations.truncate(limit);
        Ok(revocations)
    }

    /// Finds the pending revocation of the lease with this ID, without reading any others.
    pub(crate) async fn find(
        &self,
        storage: &Storage,
        id: &str,
    ) -> Result<Option<PendingRevocation>, StorageError> {
        for queue in &self.queues {
            if let Some((revocation, _)) =
                read(storage, &format!("{queue}/{}", lease_name(id))).await?
                && revocation.id == id
            {
                return Ok(Some(revocation));
            }
        }
        Ok(None)
    }
}

/// Returns up to `limit` pending revocations that pass `filter`, of `mount` or of all mounts.
pub(crate) async fn list_pending_revocations(
    storage: &Storage,
    mount: Option<&str>,
    limit: usize,
    filter: impl Fn(&PendingRevocation) -> bool + Send + Sync,
) -> Result<Vec<PendingRevocation>, ApiError> {
    let scan =
        PendingRevocationScan::for_mounts(storage, |uuid| mount.is_none_or(|mount| mount == uuid))
            .await?;
    Ok(scan.collect(storage, limit, filter).await?)
}

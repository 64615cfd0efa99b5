//! Finds pending revocations. They are stored in queues, `<mount's UUID>/<other system>`.

use super::{DEBTS, DUE, Debt, name};
use crate::{
    message::error::ApiError,
    storage::{Cursor, Layer, Storage, StorageError},
};

/// Pending revocations that are read in one step.
pub(crate) const STEP: usize = 100;

/// The pending revocation at `<queue>/<name>`, and the log index of its last write.
pub(crate) async fn read(
    storage: &Storage,
    place: &str,
) -> Result<Option<(Debt, u64)>, StorageError> {
    let stored = storage
        .get(&format!("{DEBTS}/{place}"), Layer::Barrier)
        .await?;
    let Some(stored) = stored else {
        return Ok(None);
    };
    let debt = strongroom_kit::record::decode(&stored.value);
    let debt = debt.map_err(|_| StorageError::Malformed("debt"))?;
    Ok(Some((debt, stored.mod_index)))
}

/// The queues in `folder` of those mounts whose UUID `is_wanted`.
async fn queues(
    storage: &Storage,
    folder: &str,
    is_wanted: impl Fn(&str) -> bool + Send + Sync,
) -> Result<Vec<String>, StorageError> {
    let mut queues = Vec::new();
    for mount in storage.list(folder).await? {
        let mount = mount.trim_end_matches('/');
        if !is_wanted(mount) {
            continue;
        }
        for system in storage.list(&format!("{folder}/{mount}")).await? {
            queues.push(format!("{mount}/{}", system.trim_end_matches('/')));
        }
    }
    Ok(queues)
}

/// Queues in which something is due.
pub(crate) async fn due_queues(storage: &Storage) -> Result<Vec<String>, StorageError> {
    queues(storage, DUE, |_| true).await
}

/// Whether the mount with this UUID has something to revoke.
pub(crate) async fn owes(storage: &Storage, mount: &str) -> Result<bool, StorageError> {
    Ok(storage.count(&format!("{DEBTS}/{mount}"), 1).await? > 0)
}

/// One pass over the pending revocations of some mounts.
pub(crate) struct Pending {
    /// The last one is being read.
    queues: Vec<String>,
    cursor: Cursor,
}

impl Pending {
    /// Of the mounts whose UUID `is_wanted`.
    pub(crate) async fn of(
        storage: &Storage,
        is_wanted: impl Fn(&str) -> bool + Send + Sync,
    ) -> Result<Self, StorageError> {
        Ok(Self {
            queues: queues(storage, DEBTS, is_wanted).await?,
            cursor: Cursor::default(),
        })
    }

    /// The next ones; `None` at the end.
    pub(crate) async fn page(
        &mut self,
        storage: &Storage,
    ) -> Result<Option<Vec<Debt>>, StorageError> {
        let Some(queue) = self.queues.last() else {
            return Ok(None);
        };
        let (folder, mut found) = (format!("{DEBTS}/{queue}"), Vec::new());
        let names = self.cursor.names(storage, &folder, STEP).await?;
        for name in &names {
            let debt = read(storage, &format!("{queue}/{name}")).await?;
            found.extend(debt.map(|(debt, _)| debt));
        }
        if names.len() < STEP {
            self.queues.pop();
            self.cursor = Cursor::default();
        }
        Ok(Some(found))
    }

    /// Up to `most` of those that are wanted.
    pub(crate) async fn collect(
        mut self,
        storage: &Storage,
        most: usize,
        is_wanted: impl Fn(&Debt) -> bool + Send + Sync,
    ) -> Result<Vec<Debt>, StorageError> {
        let mut found = Vec::new();
        while found.len() < most
            && let Some(page) = self.page(storage).await?
        {
            found.extend(page.into_iter().filter(&is_wanted));
        }
        found.truncate(most);
        Ok(found)
    }

    /// That of the lease with this ID. Reads no other.
    pub(crate) async fn find(
        &self,
        storage: &Storage,
        id: &str,
    ) -> Result<Option<Debt>, StorageError> {
        for queue in &self.queues {
            if let Some((debt, _)) = read(storage, &format!("{queue}/{}", name(id))).await?
                && debt.id == id
            {
                return Ok(Some(debt));
            }
        }
        Ok(None)
    }
}

/// Pending revocations of `mount`, or of all, that are wanted; at most `most`.
pub(crate) async fn debts(
    storage: &Storage,
    mount: Option<&str>,
    most: usize,
    is_wanted: impl Fn(&Debt) -> bool + Send + Sync,
) -> Result<Vec<Debt>, ApiError> {
    let pending = Pending::of(storage, |uuid| mount.is_none_or(|mount| mount == uuid)).await?;
    Ok(pending.collect(storage, most, is_wanted).await?)
}

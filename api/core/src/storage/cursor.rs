//! Reads a folder page by page, in the order of its stored keys.
//!
//! Bulk deletions need this: a scan from the start of a folder steps over the tombstone of every
//! key that was deleted there and not yet compacted away, so one such scan for each batch is
//! quadratic.

use bytes::Bytes;

use super::{Storage, StorageError};
use crate::ports::{PageLimit, StoredEntry};

/// A position in one folder. Pages are not a consistent view: a key that is written before the
/// position is not returned.
#[derive(Default)]
pub(crate) struct FolderCursor {
    after: Option<Bytes>,
}

impl FolderCursor {
    /// Whether the cursor has not passed any key yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.after.is_none()
    }

    /// The next stored keys under `folder`, at any depth; empty at the end.
    pub(crate) async fn next_keys(
        &mut self,
        storage: &Storage,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let keys = storage.keys_after(folder, self.after.as_deref(), limit);
        let keys = keys.await?;
        if let Some(last) = keys.last() {
            self.after = Some(last.clone());
        }
        Ok(keys)
    }

    /// Like [`FolderCursor::next_keys`], with the encrypted values, which are not cached.
    pub(crate) async fn next_entries(
        &mut self,
        storage: &Storage,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<StoredEntry>, StorageError> {
        let limit = PageLimit::of_values(limit);
        let entries = storage.entries_after(folder, self.after.as_deref(), limit);
        let entries = entries.await?;
        if let Some((last, _)) = entries.last() {
            self.after = Some(last.clone());
        }
        Ok(entries)
    }

    /// The next names in a folder that has no subfolders; empty at the end.
    pub(crate) async fn next_names(
        &mut self,
        storage: &Storage,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<String>, StorageError> {
        let keys = self.next_keys(storage, folder, limit).await?;
        decrypt_names(storage, folder, &keys)
    }

    /// Like [`FolderCursor::next_keys`], for a caller that deletes the keys. Wraps around at the
    /// end, so the result is empty only if the folder is.
    pub(crate) async fn next_keys_cyclic(
        &mut self,
        storage: &Storage,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let keys = self.next_keys(storage, folder, limit).await?;
        if keys.is_empty() && self.after.take().is_some() {
            return self.next_keys(storage, folder, limit).await;
        }
        Ok(keys)
    }

    /// Like [`FolderCursor::next_keys_cyclic`], for the names in a folder that has no subfolders.
    pub(crate) async fn next_names_cyclic(
        &mut self,
        storage: &Storage,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<String>, StorageError> {
        let keys = self.next_keys_cyclic(storage, folder, limit).await?;
        decrypt_names(storage, folder, &keys)
    }
}

fn decrypt_names(
    storage: &Storage,
    folder: &str,
    keys: &[Bytes],
) -> Result<Vec<String>, StorageError> {
    let name = |key: &Bytes| {
        let child = storage.barrier().child(folder, key)?;
        if child.is_folder {
            return Err(StorageError::Malformed("index"));
        }
        Ok(child.name)
    };
    keys.iter().map(name).collect()
}

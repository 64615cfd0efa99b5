//! The destinations that this node has written backups to, recorded on its disk, which a restore
//! does not replace.
//!
//! Invariant: until an operator deletes its location, a destination that is no longer in the state,
//! or a directory that is missing or was replaced, is unknown, not empty.

use std::{collections::BTreeMap, io, os::unix::fs::MetadataExt as _, path::Path};

use strongroom_base::clock;
use strongroom_core::{
    backup,
    core::Core,
    destination::{Destination, StorageType},
};

use crate::{backup::retained::list, keys::core_parameters::error_text};

/// In the data directory.
const NAME: &str = "backup-locations.json";

/// A location's URL, a directory's inode, and when this node last began to write there, in seconds
/// since the Unix epoch.
type Visit = (String, Option<u64>, u64);
/// By location ID.
type Visits = BTreeMap<String, Vec<Visit>>;

/// A directory, and its inode when this node wrote there. A mount point has another one while its
/// volume is not mounted.
pub(super) struct Directory(String, u64);

impl Directory {
    pub(super) async fn check(&self) -> Result<(), String> {
        let Self(path, inode) = self;
        let found = tokio::fs::metadata(path).await;
        if found.is_ok_and(|meta| meta.ino() == *inode) {
            return Ok(());
        }
        Err(format!(
            "{path} is missing, or is not the directory that they were written to; mount its volume, or if those backups are gone, \
             delete its location under sys/storage/raft/backup/location or remove it from {NAME} in the node's data directory"
        ))
    }
}

fn load(data_dir: &Path) -> io::Result<Vec<(String, Vec<Visit>)>> {
    list::load::<Visits>(data_dir, NAME)
}

/// To be called before this node writes to `to`.
pub(super) async fn remember(data_dir: &Path, to: &Destination) -> io::Result<()> {
    let mut inode = None;
    if matches!(to.storage_type, StorageType::Local) {
        inode = Some(tokio::fs::metadata(&to.path_prefix).await?.ino());
    }
    let (data_dir, id, url) = (data_dir.to_owned(), backup::location_id(to), to.url(""));
    let write = move || {
        list::update(&data_dir, NAME, |all: &mut Visits| {
            let visits = all.entry(id).or_default();
            visits.retain(|(_, known, _)| *known != inode);
            visits.push((url, inode, clock::now_ms() / 1000));
        })
    };
    tokio::task::spawn_blocking(write).await?
}

/// The directories among `destinations` that this node has written to. Fails if a restore has
/// removed a destination.
pub(super) async fn directories(
    core: &Core,
    data_dir: &Path,
    destinations: &[Destination],
) -> Result<Vec<Directory>, String> {
    let data_dir = data_dir.to_owned();
    let loaded = tokio::task::spawn_blocking(move || load(&data_dir)).await;
    let loaded = loaded.map_err(error_text)?;
    let mut found = Vec::new();
    for (id, visits) in loaded.map_err(error_text)? {
        let deleted = Box::pin(backup::deleted_at(core, &id)).await;
        let deleted = deleted.map_err(error_text)?;
        let known = destinations.iter().find(|to| backup::location_id(to) == id);
        for (url, inode, began) in visits {
            if deleted.is_some_and(|deleted| deleted >= began) {
                continue;
            }
            let Some(to) = known else {
                return Err(format!(
                    "a restore removed the location of those in {url}; configure it again, \
                     or if those backups are gone, delete sys/storage/raft/backup/location/{id}"
                ));
            };
            found.extend(inode.map(|inode| Directory(to.path_prefix.clone(), inode)));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_replaced_directory_is_noticed_and_stays_on_record() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("volume");
        let to = Destination {
            path_prefix: dir.display().to_string(),
            ..Destination::default()
        };
        std::fs::create_dir(&dir).unwrap();
        remember(data.path(), &to).await.unwrap();
        std::fs::rename(&dir, data.path().join("away")).unwrap();
        std::fs::create_dir(&dir).unwrap();
        for _ in 0..2 {
            remember(data.path(), &to).await.unwrap();
        }
        let mut intact = Vec::new();
        for (_, inode, _) in load(data.path())
            .unwrap()
            .into_iter()
            .flat_map(|(_, visits)| visits)
        {
            let directory = Directory(to.path_prefix.clone(), inode.unwrap());
            intact.push(directory.check().await.is_ok());
        }
        assert_eq!(intact, [false, true]);
    }
}

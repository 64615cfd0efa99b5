//! A JSON file in the data directory that lists where this node has written snapshots or backups.
//!
//! Invariants
//! - A list that cannot be read is never replaced, so loading it fails until an operator repairs or
//!   deletes it.
//! - Backups continue meanwhile: new locations go to a second file, which is read together with the
//!   first.

use std::{io, path::Path};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use crate::process::files;

fn continuation(name: &str) -> String {
    format!("{name}.continued")
}

/// The entries of the list `name`. Blocks.
pub(super) fn load<L>(data_dir: &Path, name: &str) -> io::Result<Vec<L::Item>>
where
    L: Default + DeserializeOwned + IntoIterator,
{
    let first: L = read(data_dir, name)?;
    let second: L = read(data_dir, &continuation(name))?;
    Ok(first.into_iter().chain(second).collect())
}

/// Changes the list `name` durably. Blocks.
pub(super) fn update<L>(data_dir: &Path, name: &str, change: impl FnOnce(&mut L)) -> io::Result<()>
where
    L: Clone + Default + DeserializeOwned + PartialEq + Serialize,
{
    static WRITER: Mutex<()> = Mutex::new(());
    let _guard = WRITER.lock();
    let (name, mut list) = match read::<L>(data_dir, name) {
        Ok(list) => (name.to_owned(), list),
        Err(error) => {
            tracing::warn!(%error, "no seal key may be destroyed while a list of backup locations is unreadable");
            (continuation(name), read(data_dir, &continuation(name))?)
        }
    };
    let before = list.clone();
    change(&mut list);
    if list == before {
        return Ok(());
    }
    files::write_atomically(data_dir, &name, &serde_json::to_vec_pretty(&list)?)
}

fn read<L: Default + DeserializeOwned>(data_dir: &Path, name: &str) -> io::Result<L> {
    let parsed = files::read_if_exists(data_dir, name).and_then(|json| match json {
        Some(json) => Ok(serde_json::from_slice(&json)?),
        None => Ok(L::default()),
    });
    parsed.map_err(|error| {
        io::Error::other(format!(
            "{} cannot be read ({error}); repair it, or delete it if no former location has backups that you need",
            data_dir.join(name).display()
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_damaged_list_fails_to_load_until_repaired_and_keeps_entries_added_meanwhile() {
        for damage in ["", "[1", "{}"] {
            let data = tempfile::tempdir().unwrap();
            let file = data.path().join("list");
            fs::write(&file, damage).unwrap();
            update(data.path(), "list", |list: &mut Vec<u8>| list.push(2)).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), damage);
            let error = load::<Vec<u8>>(data.path(), "list").unwrap_err();
            assert!(error.to_string().contains("repair it"), "{error}");

            fs::write(&file, "[1]").unwrap();
            assert_eq!(load::<Vec<u8>>(data.path(), "list").unwrap(), [1, 2]);
        }
    }
}

//! Reads the catalog of external plugins, which the root namespace's `sys/` mount stores.

use std::sync::LazyLock;

use strongroom_kit::Transaction;
use strongroom_plugins::{CatalogEntry, PluginType, canonical_version};

use crate::{
    message::error::ApiError,
    state::{
        mount_storage::MountStorage,
        mounts::{Mount, built_in_mounts},
        namespaces::ROOT,
    },
    storage::Storage,
};

/// The folder and the encryption layer of `sys/` never change, so the mount table is not needed.
fn system_storage(storage: &Storage) -> MountStorage<'_> {
    static SYSTEM: LazyLock<Mount> = LazyLock::new(|| {
        let [system, ..] = built_in_mounts(&ROOT);
        system
    });
    MountStorage::new(storage, &SYSTEM)
}

/// The entry with exactly this version.
pub(crate) async fn find(
    storage: &Storage,
    kind: PluginType,
    name: &str,
    version: &str,
) -> Result<Option<CatalogEntry>, ApiError> {
    if !CatalogEntry::is_valid_name(name) || canonical_version(version).is_err() {
        return Ok(None);
    }
    let system = system_storage(storage);
    let name = CatalogEntry::name_for(kind, name, version);
    Transaction::new(&system).get(&name).await
}

/// The entry that a client means by a name and a version. Without a version, that is the
/// unversioned entry, or else a built-in plugin (`None`), or else the newest version.
pub(crate) async fn select(
    storage: &Storage,
    kind: PluginType,
    (name, version): (&str, &str),
    has_built_in: bool,
) -> Result<Option<CatalogEntry>, ApiError> {
    let Ok(version) = canonical_version(version) else {
        return Ok(None);
    };
    let exact = find(storage, kind, name, &version).await?;
    if exact.is_some() || !version.is_empty() || has_built_in || !CatalogEntry::is_valid_name(name)
    {
        return Ok(exact);
    }
    let system = system_storage(storage);
    let folder = format!("{}/{name}", kind.as_str());
    let store = Transaction::new(&system);
    let versions = store.names::<CatalogEntry>(&folder).await?;
    match CatalogEntry::newest_version(versions.iter().map(String::as_str)) {
        Some(newest) => find(storage, kind, name, newest).await,
        None => Ok(None),
    }
}

/// All entries, ordered by type and name.
pub(crate) async fn list(storage: &Storage) -> Result<Vec<CatalogEntry>, ApiError> {
    let system = system_storage(storage);
    let store = Transaction::new(&system);
    let mut entries = Vec::new();
    for kind in store.names::<CatalogEntry>("").await? {
        for name in store.names::<CatalogEntry>(&kind).await? {
            let folder = format!("{kind}{name}");
            for version in store.names::<CatalogEntry>(&folder).await? {
                entries.extend(store.get(&format!("{folder}{version}")).await?);
            }
        }
    }
    Ok(entries)
}

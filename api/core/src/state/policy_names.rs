//! Finds a policy that is stored in the legacy lowercase form of its name, that of version 0.2.0
//! (see [`strongroom_kit::case`]). That form cannot be computed from Vault's, so the stored names
//! are listed and compared by their *loose form* (`case_insensitive_key`), which is the same for
//! both.

use std::collections::HashMap;

use parking_lot::Mutex;
use strongroom_kit::case::Case as _;

use crate::storage::{Storage, StorageError};

/// The capacity of the cache, in folders. A full cache is cleared.
const MAX_FOLDERS: usize = 1024;

/// A namespace's stored policy names that differ from their loose form, keyed by that form.
struct LegacyPolicyListing {
    policy_version: u64,
    names: HashMap<String, String>,
}

/// Caches the latest [`LegacyPolicyListing`] of each namespace's policy folder.
#[derive(Default)]
pub(super) struct LegacyPolicyNames(Mutex<HashMap<String, LegacyPolicyListing>>);

impl LegacyPolicyNames {
    /// The stored name in `folder` whose loose form is `loose_name`, other than `loose_name`
    /// itself. `policy_version` must have been read before the call.
    pub(super) async fn find(
        &self,
        storage: &Storage,
        folder: &str,
        loose_name: &str,
        policy_version: u64,
    ) -> Result<Option<String>, StorageError> {
        if let Some(listing) = self.0.lock().get(folder)
            && listing.policy_version == policy_version
        {
            return Ok(listing.names.get(loose_name).cloned());
        }

        let names = list_legacy_names(storage, folder).await?;
        let stored_name = names.get(loose_name).cloned();
        let listing = LegacyPolicyListing {
            policy_version,
            names,
        };

        let mut listings = self.0.lock();
        if listings.len() >= MAX_FOLDERS {
            listings.clear();
        }
        listings.insert(folder.to_owned(), listing);
        Ok(stored_name)
    }
}

async fn list_legacy_names(
    storage: &Storage,
    folder: &str,
) -> Result<HashMap<String, String>, StorageError> {
    let mut names = HashMap::new();
    let mut prefixes = vec![String::new()];
    while let Some(prefix) = prefixes.pop() {
        let path = format!("{folder}/{prefix}");
        for child in storage.list(path.trim_end_matches('/')).await? {
            let name = [prefix.as_str(), &child].concat();
            let loose_name = name.case_insensitive_key();
            if name.ends_with('/') {
                prefixes.push(name);
            } else if loose_name != name {
                names.entry(loose_name).or_insert(name);
            }
        }
    }
    Ok(names)
}

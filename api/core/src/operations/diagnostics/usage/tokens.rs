//! Service tokens by auth method, policy and TTL.

use super::{Tally, scan::PacedScanner};
use crate::{
    ports::BarrierError,
    state::{
        effective_policies::POLICIES_FOLDER,
        mounts::MountTable,
        namespaces::{self, Namespace},
        policy::StoredPolicy,
        token::{self, ROOT_POLICY, TokenEntry},
        ttl_label::ttl_label,
    },
    storage::{Layer, Storage, StorageError},
};

#[rustfmt::skip]
fn tallies() -> [Tally; 3] {
    [
        Tally::new("vault.token.count.by_auth",   &["auth_method", "namespace"],  "Service tokens, by the type of the mount that issued them"),
        Tally::new("vault.token.count.by_policy", &["namespace", "policy"],       "Service tokens, by attached policy"),
        Tally::new("vault.token.count.by_ttl",    &["creation_ttl", "namespace"], "Service tokens, by their TTL at creation"),
    ]
}

/// Counts the service tokens. Decrypts all of them except the root tokens, each of which would take
/// an HSM call.
pub(super) async fn count(
    scanner: &mut PacedScanner<'_>,
    table: &MountTable,
    now_ms: u64,
) -> Result<[Tally; 3], StorageError> {
    let storage = scanner.storage;
    let [mut by_auth, mut by_policy, mut by_ttl] = tallies();
    let root_token_count = scanner.count(token::ROOT_TOKENS_FOLDER).await?;
    if root_token_count > 0 {
        let namespace = namespaces::ROOT.metric_label();
        by_auth.add(&["token", &namespace], root_token_count);
        by_policy.add(&[&namespace, ROOT_POLICY], root_token_count);
        by_ttl.add(&[ttl_label(0), &namespace], root_token_count);
    }

    let mut cursor = None;
    loop {
        let keys = scanner
            .next_page(token::NON_ROOT_TOKENS_FOLDER, &mut cursor)
            .await?;
        if keys.is_empty() {
            return Ok([by_auth, by_policy, by_ttl]);
        }
        for key in &keys {
            scanner.pace().await;
            let entry = match read(storage, key).await {
                Ok(Some(entry)) => entry,
                // The token has just been revoked, or is unusable.
                Ok(None) | Err(StorageError::Barrier(BarrierError::Damaged)) => continue,
                Err(error) => return Err(error),
            };
            if entry.is_expired(now_ms) || !table.exists_and_not_deleting(&entry.namespace) {
                continue;
            }

            let namespace = entry.namespace.metric_label();
            let mount = table.route(&entry.path);
            let method = mount.map_or("unknown", |(mount, _)| mount.type_name());
            by_auth.add(&[method, &namespace], 1);
            by_ttl.add(&[ttl_label(entry.creation_ttl), &namespace], 1);
            for policy in &entry.policies {
                let labels = [namespace.as_str(), policy];
                if by_policy.contains(&labels)
                    || StoredPolicy::built_in(policy).is_some()
                    || is_policy_stored(storage, &entry.namespace, policy).await?
                {
                    by_policy.add(&labels, 1);
                }
                scanner.pace().await;
            }
        }
    }
}

async fn read(storage: &Storage, key: &[u8]) -> Result<Option<TokenEntry>, StorageError> {
    let id = storage
        .barrier()
        .child(token::NON_ROOT_TOKENS_FOLDER, key)?
        .name;
    let path = format!("{}/{id}", token::NON_ROOT_TOKENS_FOLDER);
    let stored = storage.read(&path, key, Some(Layer::Barrier)).await?;
    Ok(stored.and_then(|stored| strongroom_kit::record::decode(&stored.value).ok()))
}

/// Whether a policy of this name has been written.
pub(super) async fn is_policy_stored(
    storage: &Storage,
    namespace: &Namespace,
    policy: &str,
) -> Result<bool, StorageError> {
    // A token can name a policy whose name is not a valid path.
    let Ok(key) =
        storage.stored_key(&namespace.storage_path(format!("{POLICIES_FOLDER}/{policy}")))
    else {
        return Ok(false);
    };
    Ok(storage.mod_index(&key).await?.is_some())
}

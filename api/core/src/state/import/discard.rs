//! Returns the cluster to empty. It only deletes: no engine runs, so nothing is revoked anywhere.
//!
//! Invariants
//! - What is left to do is what is still stored, and the state goes last: any leader can continue.
//! - The entries of the tokens that it keeps are never deleted. Their indexes are, and the last command writes them again.
//! - Caches need no notice: they compare log indexes, the mount table's version, or that of the rights.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use strongroom_kit::Failure;

use super::{
    load::DATA_FOLDERS,
    mounts::is_built_in,
    progress::{ImportFence, ImportProgress},
    put_setting, setting_path,
};
use crate::{
    audit,
    ports::{Precondition, RequestId},
    state::{
        core::Core,
        effective_policies,
        import_state::{ImportPhase, ImportState},
        mounts::{self, Mount, MountTable},
        namespaces,
        quotas::Quotas,
        token,
        web::WebSettings,
    },
    storage::{Batch, Storage},
};

/// How long one request deletes.
const ROUND_DURATION: Duration = Duration::from_secs(5);
/// Mounts that one command removes.
const MOUNTS_PER_COMMAND: usize = 100;
/// The folders below `sys` that are emptied. Tokens go before the policies that restrict them, and leases before what their end leaves.
const SYS_FOLDERS_TO_CLEAR: [&str; 15] = [
    "token/id",
    "lease",
    "expiry",
    "token/accessor",
    "token/family",
    "token/child",
    "token/lease",
    "token/role",
    "policy",
    "policy-password",
    "console-sessions",
    "remount",
    "debt",
    "debt-due",
    "token/ended",
];

/// Discards for one round, and returns whether nothing is left. `caller`: the ID of a root token that stays valid.
pub(crate) async fn discard(
    core: &Core,
    table: &MountTable,
    caller_token_id: &str,
    now_ms: u64,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<bool, Failure> {
    let (storage, round_deadline) = (core.storage(), Instant::now() + ROUND_DURATION);
    let mut import = ImportState::clone(&table.import.1);
    import.require_not_activated()?;
    if import.phase == ImportPhase::None {
        return Ok(true);
    }
    let is_new_caller = import.root_tokens.insert(caller_token_id.to_owned());
    let progress_index = if is_new_caller || import.phase != ImportPhase::Discarding {
        import.phase = ImportPhase::Discarding;
        let mut batch = Batch::default();
        import.store(table, &mut batch)?;
        ImportProgress::default().put(&mut batch)?;
        detach_kept_tokens(storage, &import.root_tokens, &mut batch).await?;
        let id = request_id.derive_unique();
        storage.commit_maintenance(batch, &id, deadline).await?
    } else {
        let progress = ImportProgress::read(storage).await?;
        // Otherwise the record may be that of the next import.
        let is_table_unchanged = core.mounts().current(storage).await?.version == table.version;
        progress
            .filter(|_| is_table_unchanged)
            .ok_or(Failure::Overtaken)?
            .1
    };
    let fence = ImportFence {
        storage,
        request_id,
        deadline,
        progress_index,
    };
    if !delete_data(&fence, &import.root_tokens, round_deadline).await? {
        return Ok(false);
    }
    loop {
        let table = core.mounts().current(storage).await?;
        let all_mounts = table.mounts.values().map(|mount| &**mount);
        let imported =
            all_mounts.filter(|mount| !(mount.namespace.is_root() && is_built_in(mount)));
        let removed: Vec<_> = imported.take(MOUNTS_PER_COMMAND).collect();
        if removed.is_empty() {
            let mut batch = final_batch(storage, &table, &import, now_ms).await?;
            ImportProgress::delete(progress_index, &mut batch);
            let id = request_id.derive_unique();
            storage.commit_maintenance(batch, &id, deadline).await?;
            return Ok(true);
        }
        let mut batch = Batch::default();
        table.rewrite(&[], &removed, &mut batch)?;
        fence.commit_maintenance(batch).await?;
        if Instant::now() >= round_deadline {
            return Ok(false);
        }
    }
}

/// Makes the `kept` tokens independent of parents and entities that are about to be deleted.
async fn detach_kept_tokens(
    storage: &Storage,
    kept_tokens: &BTreeSet<String>,
    batch: &mut Batch,
) -> Result<(), Failure> {
    for id in kept_tokens {
        let Some(stored_token) = token::read(storage, id).await? else {
            continue;
        };
        let mut entry = stored_token.entry.clone();
        entry.entity_id.clear();
        // A token whose parent was revoked must stay invalid.
        if !entry.parent.is_empty()
            && !kept_tokens.contains(&entry.parent)
            && token::read(storage, &entry.parent).await?.is_some()
        {
            entry.parent.clear();
        }
        if entry != stored_token.entry {
            batch.check(
                stored_token.path,
                Precondition::ModIndex(stored_token.mod_index),
            );
            token::put(storage.barrier(), id, &entry, batch)?;
        }
    }
    Ok(())
}

/// Deletes all data but the entries of the `kept` tokens. Returns `false` if `until` has passed first.
async fn delete_data(
    fence: &ImportFence<'_>,
    kept_tokens: &BTreeSet<String>,
    round_deadline: Instant,
) -> Result<bool, Failure> {
    let mut kept_keys = Vec::new();
    for id in kept_tokens {
        kept_keys.push(
            fence
                .storage
                .stored_key(&format!("{}/{id}", token::ROOT_TOKENS_FOLDER))?,
        );
    }
    if !fence
        .clear_folder(token::ROOT_TOKENS_FOLDER, &kept_keys, round_deadline)
        .await?
    {
        return Ok(false);
    }
    let mut folders = SYS_FOLDERS_TO_CLEAR
        .map(|name| format!("sys/{name}"))
        .to_vec();
    folders.extend(DATA_FOLDERS.map(str::to_owned));
    for folder in folders {
        if !fence.clear_folder(&folder, &[], round_deadline).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Resets the built-in mounts and the settings, indexes the kept tokens, and deletes the state.
async fn final_batch(
    storage: &Storage,
    table: &MountTable,
    import: &ImportState,
    now_ms: u64,
) -> Result<Batch, Failure> {
    let mut batch = Batch::default();
    for id in &import.root_tokens {
        let Some(stored_token) = token::read(storage, id).await? else {
            continue;
        };
        batch.check(
            &stored_token.path,
            Precondition::ModIndex(stored_token.mod_index),
        );
        if !token::is_live(storage, &stored_token.entry, now_ms).await? {
            batch.delete(stored_token.path);
            continue;
        }
        token::put(storage.barrier(), id, &stored_token.entry, &mut batch)?;
        if !stored_token.entry.parent.is_empty() {
            token::ensure_parent_marker(storage, &stored_token.entry.parent, &mut batch).await?;
        }
    }
    let mut audit = audit::AuditTable::clone(&table.audit.1);
    let (devices, headers) = (&import.enabled_devices, &import.added_headers);
    audit
        .devices
        .retain(|path, device| devices.get(path) != Some(&device.salt));
    audit.headers.retain(|name, _| !headers.contains(name));
    if audit != *table.audit.1 {
        put_setting(&audit, &mut batch)?;
    }
    batch.deletes([
        setting_path::<Quotas>(),
        setting_path::<WebSettings>(),
        setting_path::<ImportState>(),
    ]);
    effective_policies::bump_version(&mut batch);
    let new_mounts = mounts::built_in_mounts(&namespaces::ROOT);
    let old_mounts: Vec<&Mount> = table.mounts.values().map(|mount| &**mount).collect();
    table.rewrite(&new_mounts.each_ref(), &old_mounts, &mut batch)?;
    Ok(batch)
}

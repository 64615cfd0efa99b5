//! Discards an import that was not activated: deletes all data except the *kept tokens*, which are
//! the root tokens that existed before the import or have requested the discard. No engine runs, so
//! nothing is revoked in external systems.
//!
//! Invariants
//! - The remaining work is whatever is still stored, and the import state is deleted last, so any
//!   leader can continue.
//! - The entry of a kept token is not deleted while the token is valid. Its index entries are
//!   deleted, and the last command writes them again.
//! - Caches need no invalidation: they compare log indexes, the mount table version or the policy
//!   version.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use strongroom_kit::Failure;

use super::{
    load::DATA_FOLDERS,
    mounts::is_built_in,
    plugins::{self, KeptPlugins},
    progress::{ImportProgress, ImportWriteGuard},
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

/// How long one request keeps deleting before it responds.
const ROUND_DURATION: Duration = Duration::from_secs(5);
/// The maximum number of mounts that one command removes.
const MOUNTS_PER_COMMAND: usize = 100;
/// The folders below `sys` that are emptied, in order. Tokens precede the policies that restrict
/// them, and leases precede the pending revocations (`debt`) that they leave. `token/family` marks
/// tokens that have children, and `token/ended` revoked tokens that await cleanup.
const SYS_FOLDERS_TO_CLEAR: [&str; 17] = [
    "unfinished-revocation",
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
    "control-group",
    "remount",
    "debt",
    "debt-due",
    "token/ended",
];

/// Deletes data for about [`ROUND_DURATION`], and returns whether the discard is complete.
/// `caller_token_id` is the salted ID of a root token that stays valid.
pub(crate) async fn discard(
    core: &Core,
    table: &MountTable,
    caller_token_id: &str,
    now_ms: u64,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<bool, Failure> {
    let storage = core.storage();
    let round_deadline = Instant::now() + ROUND_DURATION;
    let mut import = ImportState::clone(table.import_state());
    import.require_modifiable()?;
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
        // If the mount table has changed, the progress record may belong to a later import.
        if core.mounts().current(storage).await?.version != table.version {
            return Err(Failure::Overtaken);
        }
        let (_, progress_index) = progress.ok_or(Failure::Overtaken)?;
        progress_index
    };

    let write_guard = ImportWriteGuard {
        storage,
        request_id,
        deadline,
        progress_index,
    };
    if !delete_data(&write_guard, &import.root_tokens, round_deadline).await?
        || !plugins::discard(&write_guard, round_deadline).await?
    {
        return Ok(false);
    }

    // Remove the imported mounts in chunks, then reset everything else in one command.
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
        table.write_changes(&[], &removed, &mut batch)?;
        write_guard.commit_maintenance(batch).await?;
        if Instant::now() >= round_deadline {
            return Ok(false);
        }
    }
}

/// Makes `kept_tokens` independent of parents and entities that are about to be deleted.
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
            token::replace(storage.barrier(), id, &stored_token.entry, &entry, batch)?;
        }
    }
    Ok(())
}

/// Deletes all data except the entries of `kept_tokens`. Returns `false` if `round_deadline` passes
/// first.
async fn delete_data(
    write_guard: &ImportWriteGuard<'_>,
    kept_tokens: &BTreeSet<String>,
    round_deadline: Instant,
) -> Result<bool, Failure> {
    let mut kept_keys = Vec::new();
    for id in kept_tokens {
        kept_keys.push(
            write_guard
                .storage
                .stored_key(&format!("{}/{id}", token::ROOT_TOKENS_FOLDER))?,
        );
    }
    if !write_guard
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
        if !write_guard
            .clear_folder(&folder, &[], round_deadline)
            .await?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Resets the built-in mounts and the settings, indexes the kept tokens that are still valid and
/// deletes the others, and deletes the import state.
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
        let entry = &stored_token.entry;
        token::replace(storage.barrier(), id, entry, entry, &mut batch)?;
        if !stored_token.entry.parent.is_empty() {
            token::ensure_parent_marker(storage, &stored_token.entry.parent, &mut batch).await?;
        }
    }

    // Remove only the audit devices and headers that the import added.
    let mut audit = audit::AuditTable::clone(table.audit_table());
    audit
        .devices
        .retain(|path, device| import.enabled_devices.get(path) != Some(&device.salt));
    audit
        .headers
        .retain(|name, _| !import.added_headers.contains(name));
    if audit != *table.audit_table() {
        put_setting(&audit, &mut batch)?;
    }

    batch.deletes([
        setting_path::<Quotas>(),
        setting_path::<WebSettings>(),
        setting_path::<KeptPlugins>(),
        setting_path::<ImportState>(),
    ]);
    effective_policies::bump_version(&mut batch);
    let new_mounts = mounts::built_in_mounts(&namespaces::ROOT);
    let old_mounts: Vec<&Mount> = table.mounts.values().map(|mount| &**mount).collect();
    table.write_changes(&new_mounts.each_ref(), &old_mounts, &mut batch)?;
    Ok(batch)
}

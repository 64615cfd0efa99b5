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
    progress::{Fence, Progress},
    put_setting, setting_path,
};
use crate::{
    audit,
    ports::{Expect, RequestId},
    state::{
        core::Core,
        import_state::{Import, Phase},
        mounts::{self, Mount, MountTable},
        namespaces,
        quotas::Quotas,
        rights, token,
        web::Web,
    },
    storage::{Batch, Storage},
};

/// How long one request deletes.
const ROUND: Duration = Duration::from_secs(5);
/// Mounts that one command removes.
const TOGETHER: usize = 100;
/// The folders below `sys` that are emptied. Tokens go before the policies that restrict them, and leases before what their end leaves.
const FOLDERS: [&str; 15] = [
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
    caller: &str,
    now_ms: u64,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<bool, Failure> {
    let (storage, until) = (core.storage(), Instant::now() + ROUND);
    let mut import = Import::clone(&table.import.1);
    import.require_open()?;
    if import.phase == Phase::None {
        return Ok(true);
    }
    let is_new_caller = import.root_tokens.insert(caller.to_owned());
    let written_at = if is_new_caller || import.phase != Phase::Discarding {
        import.phase = Phase::Discarding;
        let mut batch = Batch::default();
        import.store(table, &mut batch)?;
        Progress::default().put(&mut batch)?;
        detach(storage, &import.root_tokens, &mut batch).await?;
        let id = request_id.fresh();
        storage.commit_maintenance(batch, &id, deadline).await?
    } else {
        let found = Progress::read(storage).await?;
        // Otherwise the record may be that of the next import.
        let is_same = core.mounts().current(storage).await?.version == table.version;
        found.filter(|_| is_same).ok_or(Failure::Overtaken)?.1
    };
    let fence = Fence {
        storage,
        request_id,
        deadline,
        written_at,
    };
    if !clear(&fence, &import.root_tokens, until).await? {
        return Ok(false);
    }
    loop {
        let table = core.mounts().current(storage).await?;
        let all = table.mounts.values().map(|mount| &**mount);
        let imported = all.filter(|mount| !(mount.namespace.is_root() && is_built_in(mount)));
        let removed: Vec<_> = imported.take(TOGETHER).collect();
        if removed.is_empty() {
            let mut batch = last_command(storage, &table, &import, now_ms).await?;
            Progress::delete(written_at, &mut batch);
            let id = request_id.fresh();
            storage.commit_maintenance(batch, &id, deadline).await?;
            return Ok(true);
        }
        let mut batch = Batch::default();
        table.rewrite(&[], &removed, &mut batch)?;
        fence.commit_maintenance(batch).await?;
        if Instant::now() >= until {
            return Ok(false);
        }
    }
}

/// Makes the `kept` tokens independent of parents and entities that are about to be deleted.
async fn detach(
    storage: &Storage,
    kept: &BTreeSet<String>,
    batch: &mut Batch,
) -> Result<(), Failure> {
    for id in kept {
        let Some(found) = token::read(storage, id).await? else {
            continue;
        };
        let mut entry = found.entry.clone();
        entry.entity_id.clear();
        // A token whose parent was revoked must stay invalid.
        if !entry.parent.is_empty()
            && !kept.contains(&entry.parent)
            && token::read(storage, &entry.parent).await?.is_some()
        {
            entry.parent.clear();
        }
        if entry != found.entry {
            batch.check(found.at, Expect::ModIndex(found.mod_index));
            token::put(storage.barrier(), id, &entry, batch)?;
        }
    }
    Ok(())
}

/// Deletes all data but the entries of the `kept` tokens. Returns `false` if `until` has passed first.
async fn clear(
    fence: &Fence<'_>,
    kept: &BTreeSet<String>,
    until: Instant,
) -> Result<bool, Failure> {
    let mut kept_keys = Vec::new();
    for id in kept {
        kept_keys.push(fence.storage.stored_key(&format!("{}/{id}", token::ROOT))?);
    }
    if !fence.clear(token::ROOT, &kept_keys, until).await? {
        return Ok(false);
    }
    let mut folders = FOLDERS.map(|name| format!("sys/{name}")).to_vec();
    folders.extend(DATA_FOLDERS.map(str::to_owned));
    for folder in folders {
        if !fence.clear(&folder, &[], until).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Resets the built-in mounts and the settings, indexes the kept tokens, and deletes the state.
async fn last_command(
    storage: &Storage,
    table: &MountTable,
    import: &Import,
    now_ms: u64,
) -> Result<Batch, Failure> {
    let mut batch = Batch::default();
    for id in &import.root_tokens {
        let Some(found) = token::read(storage, id).await? else {
            continue;
        };
        batch.check(&found.at, Expect::ModIndex(found.mod_index));
        if !token::is_live(storage, &found.entry, now_ms).await? {
            batch.delete(found.at);
            continue;
        }
        token::put(storage.barrier(), id, &found.entry, &mut batch)?;
        if !found.entry.parent.is_empty() {
            token::found_family(storage, &found.entry.parent, &mut batch).await?;
        }
    }
    let mut audit = audit::Table::clone(&table.audit.1);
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
        setting_path::<Web>(),
        setting_path::<Import>(),
    ]);
    rights::changed(&mut batch);
    let fresh = mounts::built_in(&namespaces::ROOT);
    let old: Vec<&Mount> = table.mounts.values().map(|mount| &**mount).collect();
    table.rewrite(&fresh.each_ref(), &old, &mut batch)?;
    Ok(batch)
}

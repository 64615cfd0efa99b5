//! `sys/namespaces`: the namespaces directly below the request's are made, changed, locked and deleted.
//!
//! Invariants
//! - Each of these is one command, which holds only if the mount table is as it was: no namespace is half made, and none gets a child while
//!   it is deleted.
//!
//! Source: answers as recorded from OpenBao 2.7.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Data, Endpoint, Failure, Keys, Rights, Secret, Unsupported, Where, Who, crypto::Sha256,
    delete, encoding, fields::Texts, list, made, patch, read, store::warning, write,
};

use crate::{
    state::{
        mounts::{self, Mount, MountTable},
        namespaces::{self, MAX_PATH, Namespace, RESERVED},
    },
    storage::Batch,
    sys::{At, Sys},
};

/// In a cluster. Each has four mounts at least, and every node keeps all mounts in memory.
const MAX_NAMESPACES: usize = 10_000;
/// Custom metadata of one, bytes of names and values together: in memory too.
const MAX_METADATA: usize = 8 << 10;
/// Characters of an id: enough that none ever comes twice, which would give life to old batch tokens.
const ID_LEN: usize = 16;
const KEY_LEN: usize = 24;

const NO_SEAL: &str = "per-namespace seals are not implemented";
const SEAL: &[Unsupported] = &[
    Unsupported::refused("seal", NO_SEAL),
    Unsupported::refused("pgp_keys", NO_SEAL),
    // Of OpenBao's `NAME/unseal`, which is refused as a name.
    Unsupported::ignored("key", NO_SEAL),
    Unsupported::ignored("reset", NO_SEAL),
];
const SCAN: &[Unsupported] = &[Unsupported::refused(
    "scan",
    "namespaces are listed one level at a time",
)];
/// Policies would not see it, and ignoring it would lock another namespace than the one that is meant.
const PATH_IN_BODY: &[Unsupported] = &[Unsupported::refused(
    "path",
    "specify the namespace in the URL",
)];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Where::Leader;
    vec![
        list  ("namespaces",                         all,     "Lists the child namespaces").unsupported(SCAN),
        read  ("namespaces/{+path}",                 show,    "Reads a child namespace"),
        write ("namespaces/{+path}",                 set,     "Creates a child namespace, or replaces its custom metadata").runs(Leader).unsupported(SEAL),
        patch ("namespaces/{+path}",                 change,  "Updates individual keys of a child namespace's custom metadata").runs(Leader).unsupported(SEAL),
        delete("namespaces/{+path}",                 remove,  "Deletes a child namespace and all its data, and revokes its leases").runs(Leader),
        write ("namespaces/api-lock/lock",           lock,    "Locks the API of the current namespace and its descendants").runs(Leader).unsupported(PATH_IN_BODY),
        write ("namespaces/api-lock/lock/{+path}",   lock,    "Locks the API of a descendant namespace and its descendants").runs(Leader),
        write ("namespaces/api-lock/unlock",         unlock,  "Unlocks the API of the current namespace").runs(Leader).unsupported(PATH_IN_BODY),
        write ("namespaces/api-lock/unlock/{+path}", unlock,  "Unlocks the API of a descendant namespace").runs(Leader),
        read  ("internal/ui/namespaces",             visible, "Lists the child namespaces that the calling token has access to").who(Who::Holder),
    ]
}

/// A namespace.
#[derive(Serialize, JsonSchema)]
struct Shown {
    /// User-defined key-value metadata.
    custom_metadata: Texts,
    /// The ID of the namespace.
    id: String,
    /// Whether an API lock is set on the namespace itself.
    locked: bool,
    /// The full path of the namespace, starting at the root namespace.
    path: String,
    /// Whether the namespace is being deleted.
    tainted: bool,
    /// The UUID of the namespace.
    uuid: String,
}

impl Shown {
    fn of(system: &Mount) -> Self {
        Self {
            custom_metadata: system.state.custom_metadata.clone(),
            id: system.namespace.id().to_owned(),
            locked: system.state.lock.is_some(),
            path: system.namespace.path().to_owned(),
            tainted: system.state.tainted,
            uuid: system.uuid.clone(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct Listed {
    /// The names of the child namespaces, each with a trailing slash.
    keys: Vec<String>,
    /// The details of each child namespace, by name.
    key_info: BTreeMap<String, Shown>,
}

async fn all(cx: At<'_>, (): ()) -> Result<Data<Listed>, Failure> {
    let (table, parent) = (cx.engine.mounts().await?, &cx.engine.namespace);
    let named = |system: &Arc<Mount>| {
        (
            parent.local(system.namespace.path()).to_owned(),
            Shown::of(system),
        )
    };
    let key_info: BTreeMap<_, _> = table.children(parent).map(named).collect();
    let Data(Keys { keys }) = Keys::of(key_info.keys().cloned().collect())?;
    Ok(Data(Listed { keys, key_info }))
}

async fn visible(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    let (table, parent) = (cx.engine.mounts().await?, &cx.engine.namespace);
    let standing = &cx.engine.caller()?.standing;
    let alive = table
        .children(parent)
        .filter(|system| !system.state.tainted);
    let paths = alive.map(|system| system.namespace.path());
    let seen = paths.filter(|path| standing.sees_mount(path));
    Keys::of(seen.map(|path| parent.local(path).to_owned()).collect())
}

#[derive(Deserialize, JsonSchema)]
struct Named {
    /// The name of the child namespace.
    path: String,
}

/// The `sys/` mount of the child with this name.
fn child(cx: At<'_>, table: &MountTable, name: &str) -> Result<Option<Mount>, Failure> {
    let name = name.trim_end_matches('/');
    if name.contains('/') {
        return Err(Failure::bad("namespace name cannot contain /"));
    }
    let path = cx.engine.namespace.full(&[name, "/"].concat());
    Ok(table
        .namespaces
        .get(&path)
        .map(|system| Mount::clone(system)))
}

async fn show(cx: At<'_>, Named { path }: Named) -> Result<Data<Shown>, Failure> {
    let found = child(cx, &*cx.engine.mounts().await?, &path)?;
    Ok(Data(Shown::of(&found.ok_or(Failure::NotFound)?)))
}

/// Has a namespace's `sys/` mount written, and `others`.
fn save(
    cx: At<'_>,
    table: &MountTable,
    system: &Mount,
    others: &[Mount],
) -> Result<Data<Shown>, Failure> {
    let was = table.system_of(&system.namespace);
    if was.is_some_and(|was| was.state.tainted) {
        return Err(Failure::bad(
            "the namespace is being deleted; wait until the deletion has finished",
        ));
    }
    let metadata = system.state.custom_metadata.iter();
    if metadata
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
        > MAX_METADATA
    {
        return Err(Failure::BadRequest(format!(
            "custom_metadata must not exceed {MAX_METADATA} bytes"
        )));
    }
    let written: Vec<_> = others.iter().chain([system]).collect();
    let mut batch = Batch::default();
    table.rewrite(&written, &[], &mut batch)?;
    cx.engine.commits(batch);
    Ok(Data(Shown::of(system)))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Wanted {
    /// The name of the child namespace.
    path: String,
    /// User-defined key-value metadata, at most 8 KiB. Replaces the existing metadata.
    custom_metadata: Texts,
}

async fn set(cx: At<'_>, wanted: Wanted) -> Result<Data<Shown>, Failure> {
    let table = cx.engine.mounts().await?;
    let (mut system, others) = match child(cx, &table, &wanted.path)? {
        Some(system) => (system, Vec::new()),
        None => {
            let [system, others @ ..] = first_mounts(cx, &table, &wanted.path)?;
            (system, others.into())
        }
    };
    system.state.custom_metadata = wanted.custom_metadata;
    save(cx, &table, &system, &others)
}

/// A child of `parent`, if there can be one of this name.
pub(crate) fn checked_child(
    parent: &Namespace,
    name: &str,
    id: String,
) -> Result<Namespace, Failure> {
    let refused = |why: String| Err(Failure::BadRequest(why));
    if RESERVED.contains(&name) {
        return refused(format!("the namespace name \"{name}/\" is reserved"));
    }
    if !namespaces::is_name(name) {
        return refused(format!(
            "{name:?} cannot be used as a namespace name: use letters, digits and '_', with '-' and '.' allowed between them"
        ));
    }
    let namespace = parent.child(name, id);
    if namespace.path().len() > MAX_PATH {
        return refused(format!(
            "the full path of a namespace must not exceed {MAX_PATH} bytes"
        ));
    }
    Ok(namespace)
}

/// Those of a new child, if there is a place for it.
fn first_mounts(cx: At<'_>, table: &MountTable, name: &str) -> Result<[Mount; 4], Failure> {
    let refused = |why: String| Err(Failure::BadRequest(why));
    let parent = &cx.engine.namespace;
    let namespace = checked_child(parent, name, made::base62(ID_LEN)?.to_string())?;
    if table.namespaces.size() >= MAX_NAMESPACES {
        return refused(format!(
            "cannot create more than {MAX_NAMESPACES} namespaces"
        ));
    }
    if let Some(existing) = table.conflict(namespace.path()) {
        return refused(format!(
            "new namespace conflicts with existing mount: {}",
            existing.local_path()
        ));
    }
    let mounts = mounts::built_in(&namespace);
    table
        .check_room(parent, mounts.len())
        .map_err(Failure::BadRequest)?;
    if mounts.iter().any(|mount| table.has_accessor_of(mount)) {
        // It is decided again, with others.
        return Err(Failure::Overtaken);
    }
    Ok(mounts)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Changed {
    /// The name of the child namespace.
    path: String,
    /// The metadata keys to change. A `null` value removes a key, and omitted keys are kept.
    custom_metadata: serde_json::Map<String, serde_json::Value>,
}

async fn change(cx: At<'_>, changed: Changed) -> Result<Data<Shown>, Failure> {
    let table = cx.engine.mounts().await?;
    let found = child(cx, &table, &changed.path)?;
    let mut system = found.ok_or_else(|| Failure::bad("namespace not found"))?;
    let metadata = &mut system.state.custom_metadata;
    for (name, value) in changed.custom_metadata {
        match value.as_str() {
            Some(text) => metadata.insert(name, text.to_owned()),
            None if value.is_null() => metadata.remove(&name),
            None => return Err(Failure::bad("custom_metadata values must be strings")),
        };
    }
    save(cx, &table, &system, &[])
}

/// From this command on it answers no more and its tokens are dead; the leader does the rest (`jobs/namespace_removal.rs`).
async fn remove(cx: At<'_>, Named { path }: Named) -> Result<Answer, Failure> {
    let table = cx.engine.mounts().await?;
    let Some(mut system) = child(cx, &table, &path)? else {
        return warning("requested namespace does not exist");
    };
    if table.children(&system.namespace).next().is_some() {
        return Err(Failure::bad(
            "unable to delete namespace containing child namespaces",
        ));
    }
    if !system.state.tainted {
        system.state.tainted = true;
        save(cx, &table, &system, &[])?;
        cx.engine.changes_rights();
    }
    Answer::of(&serde_json::json!({ "status": "in-progress" }))
}

/// The `sys/` mount of the namespace that is to be locked or unlocked. Only the path names it, or it would do so past the policies.
fn to_lock(cx: At<'_>, table: &MountTable) -> Result<Mount, Failure> {
    let below = cx.request.path.splitn(4, '/').nth(3);
    let below = below.map_or_else(String::new, |below| [below, "/"].concat());
    let path = cx.engine.namespace.full(&below);
    if path.is_empty() {
        return Err(Failure::bad("root namespace cannot be locked/unlocked"));
    }
    let found = table
        .namespaces
        .get(&path)
        .map(|system| Mount::clone(system));
    found.ok_or_else(|| Failure::bad("requested namespace does not exist"))
}

#[derive(Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
struct Key {
    /// The key that was returned when the namespace was locked. Not required for a token that has `sudo` on the unlock path and belongs
    /// to a namespace that is not locked.
    unlock_key: Secret,
}

impl Key {
    fn digest(&self) -> String {
        lock_digest(self.unlock_key.reveal())
    }
}

/// What is stored of an unlock key.
pub(crate) fn lock_digest(unlock_key: &str) -> String {
    hex::encode(Sha256::digest(encoding::trimmed(unlock_key)))
}

/// Whether the caller can lift or replace a lock without its key. A namespace is locked when its own tokens are not trusted any more.
fn overrides_lock(cx: At<'_>, table: &MountTable) -> Result<bool, Failure> {
    let rights = cx.request.rights.unwrap_or_default();
    Ok(rights.has(Rights::SUDO) && !table.is_locked(&cx.engine.caller()?.known.entry.namespace))
}

async fn lock(cx: At<'_>, (): ()) -> Result<Data<Key>, Failure> {
    let table = cx.engine.mounts().await?;
    let mut system = to_lock(cx, &table)?;
    if system.state.lock.is_some() && !overrides_lock(cx, &table)? {
        return Err(Failure::BadRequest(format!(
            "cannot lock namespace {:?}: is already locked",
            system.namespace.path()
        )));
    }
    let key = Key {
        unlock_key: made::base62(KEY_LEN)?.into(),
    };
    system.state.lock = Some(key.digest());
    save(cx, &table, &system, &[])?;
    Ok(Data(key))
}

async fn unlock(cx: At<'_>, key: Key) -> Result<Answer, Failure> {
    let table = cx.engine.mounts().await?;
    let mut system = to_lock(cx, &table)?;
    let Some(digest) = system.state.lock.take() else {
        return Err(Failure::BadRequest(format!(
            "namespace {:?} is not locked",
            system.namespace.path()
        )));
    };
    // Without a key, the `vault` command sends the placeholder of its flag.
    let by_sudo =
        matches!(key.unlock_key.reveal(), "" | "(not set)") && overrides_lock(cx, &table)?;
    if !by_sudo && key.digest() != digest {
        return Err(Failure::bad("incorrect unlock key"));
    }
    save(cx, &table, &system, &[])?;
    if by_sudo {
        return warning("Namespace unlocked using sudo capabilities");
    }
    Ok(Answer::default())
}

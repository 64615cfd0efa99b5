//! `sys/namespaces`: creates, updates, locks and deletes the children of the request's namespace.
//!
//! A namespace has no record of its own: its metadata, its lock and whether it is being deleted
//! (*tainted*) are the `state` of its `sys/` mount, the *system mount*.
//!
//! Invariants
//! - Each request is one command that is conditional on an unchanged mount table. No namespace is
//!   partially created, and none gets a child while it is being deleted.
//!
//! Source: responses recorded from OpenBao 2.7.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    AuthRequirement, Capabilities, Data, Endpoint, Failure, KeyList, Placement, Response, Secret,
    UnsupportedField, crypto::Sha256, delete, encoding, fields::StringMap, list, patch, random,
    read, store::warning, write,
};
use strongroom_responses::access::NamespaceResponse;

use crate::{
    state::{
        mounts::{self, Mount, MountTable},
        namespaces::{self, MAX_PATH_BYTES, Namespace, RESERVED_NAMES},
    },
    storage::Batch,
    sys::{Sys, SysContext},
};

/// The limit per cluster. Each namespace has at least four mounts, and every node keeps all mounts
/// in memory.
const MAX_NAMESPACES: usize = 10_000;
/// The limit for the names and values of one namespace's custom metadata, which is also kept in
/// memory.
const MAX_METADATA_BYTES: usize = 8 << 10;
/// The length of a namespace ID in random base62 characters (95 bits). An ID must not recur,
/// because that would make the batch tokens of a deleted namespace valid again.
const ID_LEN: usize = 16;
const UNLOCK_KEY_LEN: usize = 24;

const NO_SEAL_REASON: &str = "per-namespace seals are not implemented";
const UNSUPPORTED_SEAL_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("seal", NO_SEAL_REASON),
    UnsupportedField::refused("pgp_keys", NO_SEAL_REASON),
    // Fields of OpenBao's `NAME/unseal` endpoint, whose path is rejected here as a namespace name.
    UnsupportedField::ignored("key", NO_SEAL_REASON),
    UnsupportedField::ignored("reset", NO_SEAL_REASON),
];
const UNSUPPORTED_SCAN_FIELD: &[UnsupportedField] = &[UnsupportedField::refused(
    "scan",
    "namespaces are listed one level at a time",
)];
/// The ACL check covers only the URL and not a `path` field, and ignoring it would lock the wrong
/// namespace.
const UNSUPPORTED_PATH_FIELD: &[UnsupportedField] = &[UnsupportedField::refused(
    "path",
    "specify the namespace in the URL",
)];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::Leader;
    vec![
        list  ("namespaces",                         list_namespaces,         "Lists the child namespaces").unsupported(UNSUPPORTED_SCAN_FIELD),
        read  ("namespaces/{+path}",                 read_namespace,          "Reads a child namespace"),
        write ("namespaces/{+path}",                 write_namespace,         "Creates a child namespace, or replaces its custom metadata").runs_on(Leader).unsupported(UNSUPPORTED_SEAL_FIELDS),
        patch ("namespaces/{+path}",                 patch_namespace,         "Updates individual keys of a child namespace's custom metadata").runs_on(Leader).unsupported(UNSUPPORTED_SEAL_FIELDS),
        delete("namespaces/{+path}",                 delete_namespace,        "Deletes a child namespace and all its data, and revokes its leases").runs_on(Leader),
        write ("namespaces/api-lock/lock",           lock_namespace,          "Locks the API of the current namespace and its descendants").runs_on(Leader).unsupported(UNSUPPORTED_PATH_FIELD),
        write ("namespaces/api-lock/lock/{+path}",   lock_namespace,          "Locks the API of a descendant namespace and its descendants").runs_on(Leader),
        write ("namespaces/api-lock/unlock",         unlock_namespace,        "Unlocks the API of the current namespace").runs_on(Leader).unsupported(UNSUPPORTED_PATH_FIELD),
        write ("namespaces/api-lock/unlock/{+path}", unlock_namespace,        "Unlocks the API of a descendant namespace").runs_on(Leader),
        read  ("internal/ui/namespaces",             list_visible_namespaces, "Lists the child namespaces that the calling token has access to").auth(AuthRequirement::AnyToken),
    ]
}

fn namespace_response(system_mount: &Mount) -> NamespaceResponse {
    NamespaceResponse {
        custom_metadata: system_mount.state.custom_metadata.clone(),
        id: system_mount.namespace.id().to_owned(),
        locked: system_mount.state.lock.is_some(),
        path: system_mount.namespace.path().to_owned(),
        tainted: system_mount.state.tainted,
        uuid: system_mount.uuid.clone(),
    }
}

#[derive(Serialize, JsonSchema)]
struct ListNamespacesResponse {
    /// The names of the child namespaces, each with a trailing slash.
    keys: Vec<String>,
    /// The details of each child namespace, by name.
    key_info: BTreeMap<String, NamespaceResponse>,
}

async fn list_namespaces(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<ListNamespacesResponse>, Failure> {
    let table = cx.engine.mounts().await?;
    let parent = &cx.engine.namespace;
    let to_entry = |system_mount: &Arc<Mount>| {
        (
            parent.local_path(system_mount.namespace.path()).to_owned(),
            namespace_response(system_mount),
        )
    };
    let key_info: BTreeMap<_, _> = table.child_namespaces(parent).map(to_entry).collect();
    let Data(KeyList { keys }) = KeyList::or_not_found(key_info.keys().cloned().collect())?;
    Ok(Data(ListNamespacesResponse { keys, key_info }))
}

async fn list_visible_namespaces(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    let table = cx.engine.mounts().await?;
    let parent = &cx.engine.namespace;
    let effective_policies = &cx.engine.caller()?.effective_policies;
    let not_deleting = table
        .child_namespaces(parent)
        .filter(|system_mount| !system_mount.state.tainted);
    let paths = not_deleting.map(|system_mount| system_mount.namespace.path());
    let visible_paths = paths.filter(|path| effective_policies.can_see_mount(path));
    KeyList::or_not_found(
        visible_paths
            .map(|path| parent.local_path(path).to_owned())
            .collect(),
    )
}

#[derive(Deserialize, JsonSchema)]
struct NamespacePath {
    /// The name of the child namespace.
    path: String,
}

/// The `sys/` mount of the child with this name.
fn child_system_mount(
    cx: SysContext<'_>,
    table: &MountTable,
    name: &str,
) -> Result<Option<Mount>, Failure> {
    let name = name.trim_end_matches('/');
    if name.contains('/') {
        return Err(Failure::bad_request("namespace name cannot contain /"));
    }
    let path = cx.engine.namespace.full_path(&[name, "/"].concat());
    Ok(table
        .namespaces
        .get(&path)
        .map(|system_mount| Mount::clone(system_mount)))
}

async fn read_namespace(
    cx: SysContext<'_>,
    NamespacePath { path }: NamespacePath,
) -> Result<Data<NamespaceResponse>, Failure> {
    let system_mount = child_system_mount(cx, &*cx.engine.mounts().await?, &path)?;
    Ok(Data(namespace_response(
        &system_mount.ok_or(Failure::NotFound)?,
    )))
}

/// Writes a namespace's `sys/` mount and `other_mounts` when the request commits.
fn save_namespace(
    cx: SysContext<'_>,
    table: &MountTable,
    system_mount: &Mount,
    other_mounts: &[Mount],
) -> Result<Data<NamespaceResponse>, Failure> {
    let existing = table.system_mount(&system_mount.namespace);
    if existing.is_some_and(|existing| existing.state.tainted) {
        return Err(Failure::bad_request(
            "the namespace is being deleted; wait until the deletion has finished",
        ));
    }

    let metadata = system_mount.state.custom_metadata.iter();
    let metadata_bytes: usize = metadata.map(|(name, value)| name.len() + value.len()).sum();
    if metadata_bytes > MAX_METADATA_BYTES {
        return Err(Failure::BadRequest(format!(
            "custom_metadata must not exceed {MAX_METADATA_BYTES} bytes"
        )));
    }

    let written: Vec<_> = other_mounts.iter().chain([system_mount]).collect();
    let mut batch = Batch::default();
    table.write_changes(&written, &[], &mut batch)?;
    cx.engine.commit_with_response(batch);
    Ok(Data(namespace_response(system_mount)))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WriteNamespaceRequest {
    /// The name of the child namespace.
    path: String,
    /// User-defined key-value metadata, at most 8 KiB. Replaces the existing metadata.
    custom_metadata: StringMap,
}

async fn write_namespace(
    cx: SysContext<'_>,
    params: WriteNamespaceRequest,
) -> Result<Data<NamespaceResponse>, Failure> {
    let table = cx.engine.mounts().await?;
    let (mut system_mount, other_mounts) = match child_system_mount(cx, &table, &params.path)? {
        Some(system_mount) => (system_mount, Vec::new()),
        None => {
            let [system_mount, other_mounts @ ..] = initial_mounts(cx, &table, &params.path)?;
            (system_mount, other_mounts.into())
        }
    };
    system_mount.state.custom_metadata = params.custom_metadata;
    save_namespace(cx, &table, &system_mount, &other_mounts)
}

/// Validates `name` and returns the child of `parent` with that name.
pub(crate) fn new_child_namespace(
    parent: &Namespace,
    name: &str,
    id: String,
) -> Result<Namespace, Failure> {
    let refused = |reason: String| Err(Failure::BadRequest(reason));
    if RESERVED_NAMES.contains(&name) {
        return refused(format!("the namespace name \"{name}/\" is reserved"));
    }
    if !namespaces::is_valid_name(name) {
        return refused(format!(
            "{name:?} cannot be used as a namespace name: use letters, digits and '_', \
             with '-' and '.' allowed between them"
        ));
    }
    let namespace = parent.child(name, id);
    if namespace.path().len() > MAX_PATH_BYTES {
        return refused(format!(
            "the full path of a namespace must not exceed {MAX_PATH_BYTES} bytes"
        ));
    }
    Ok(namespace)
}

/// Returns the built-in mounts of a new child namespace, after checking the limits and path
/// conflicts.
fn initial_mounts(
    cx: SysContext<'_>,
    table: &MountTable,
    name: &str,
) -> Result<[Mount; 4], Failure> {
    let refused = |reason: String| Err(Failure::BadRequest(reason));
    let parent = &cx.engine.namespace;
    let namespace = new_child_namespace(parent, name, random::base62(ID_LEN)?.to_string())?;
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

    let mounts = mounts::built_in_mounts(&namespace);
    table
        .check_mount_limit(parent, mounts.len())
        .map_err(Failure::BadRequest)?;
    if mounts
        .iter()
        .any(|mount| table.has_accessor_collision(mount))
    {
        // Report a write conflict: the request is then executed again, and generates other
        // accessors.
        return Err(Failure::Overtaken);
    }
    Ok(mounts)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PatchNamespaceRequest {
    /// The name of the child namespace.
    path: String,
    /// The metadata keys to change. A `null` value removes a key, and omitted keys are kept.
    /// `null` in place of the map removes all keys.
    custom_metadata: serde_json::Map<String, serde_json::Value>,
}

async fn patch_namespace(
    cx: SysContext<'_>,
    params: PatchNamespaceRequest,
) -> Result<Data<NamespaceResponse>, Failure> {
    let table = cx.engine.mounts().await?;
    let system_mount = child_system_mount(cx, &table, &params.path)?;
    let mut system = system_mount.ok_or_else(|| Failure::bad_request("namespace not found"))?;
    let metadata = &mut system.state.custom_metadata;
    if cx.request.fields.get("custom_metadata") == Some(&serde_json::Value::Null) {
        metadata.clear();
    }
    for (name, value) in params.custom_metadata {
        match value.as_str() {
            Some(text) => metadata.insert(name, text.to_owned()),
            None if value.is_null() => metadata.remove(&name),
            None => {
                return Err(Failure::bad_request(
                    "custom_metadata values must be strings",
                ));
            }
        };
    }
    save_namespace(cx, &table, &system, &[])
}

/// Marks the namespace as being deleted. From this command on it serves no requests and its tokens
/// are invalid. The leader removes its data in the background (`jobs/namespace_removal.rs`).
async fn delete_namespace(
    cx: SysContext<'_>,
    NamespacePath { path }: NamespacePath,
) -> Result<Response, Failure> {
    let table = cx.engine.mounts().await?;
    let Some(mut system_mount) = child_system_mount(cx, &table, &path)? else {
        return warning("requested namespace does not exist");
    };
    if table
        .child_namespaces(&system_mount.namespace)
        .next()
        .is_some()
    {
        return Err(Failure::bad_request(
            "unable to delete namespace containing child namespaces",
        ));
    }
    if !system_mount.state.tainted {
        system_mount.state.tainted = true;
        save_namespace(cx, &table, &system_mount, &[])?;
        cx.engine.mark_policies_changed();
    }
    Response::from_data(&serde_json::json!({ "status": "in-progress" }))
}

/// The `sys/` mount of the namespace to lock or unlock. Only the request path names it, because the
/// ACL check would not cover a namespace named in a field.
fn system_mount_to_lock(cx: SysContext<'_>, table: &MountTable) -> Result<Mount, Failure> {
    let descendant = cx.request.path.splitn(4, '/').nth(3);
    let descendant = descendant.map_or_else(String::new, |descendant| [descendant, "/"].concat());
    let path = cx.engine.namespace.full_path(&descendant);
    if path.is_empty() {
        return Err(Failure::bad_request(
            "root namespace cannot be locked/unlocked",
        ));
    }
    let system_mount = table
        .namespaces
        .get(&path)
        .map(|system| Mount::clone(system));
    system_mount.ok_or_else(|| Failure::bad_request("requested namespace does not exist"))
}

#[derive(Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
struct NamespaceUnlockKey {
    /// The key that was returned when the namespace was locked. Not required for a token that has
    /// `sudo` on the unlock path and belongs to a namespace that is not locked.
    unlock_key: Secret,
}

impl NamespaceUnlockKey {
    fn digest(&self) -> String {
        unlock_key_digest(self.unlock_key.reveal())
    }
}

/// The digest that is stored instead of an unlock key.
pub(crate) fn unlock_key_digest(unlock_key: &str) -> String {
    hex::encode(Sha256::digest(encoding::trimmed(unlock_key)))
}

/// Whether the caller can remove or replace a lock without its key. Tokens of a locked namespace
/// cannot, because a namespace is locked when its tokens are no longer trusted.
fn can_override_lock(cx: SysContext<'_>, table: &MountTable) -> Result<bool, Failure> {
    let capabilities = cx.request.rights.unwrap_or_default();
    Ok(capabilities.contains(Capabilities::SUDO)
        && !table.is_locked(&cx.engine.caller()?.cached_token.entry.namespace))
}

async fn lock_namespace(cx: SysContext<'_>, (): ()) -> Result<Data<NamespaceUnlockKey>, Failure> {
    let table = cx.engine.mounts().await?;
    let mut system_mount = system_mount_to_lock(cx, &table)?;
    if system_mount.state.lock.is_some() && !can_override_lock(cx, &table)? {
        return Err(Failure::BadRequest(format!(
            "cannot lock namespace {:?}: is already locked",
            system_mount.namespace.path()
        )));
    }
    let key = NamespaceUnlockKey {
        unlock_key: random::base62(UNLOCK_KEY_LEN)?.into(),
    };
    system_mount.state.lock = Some(key.digest());
    save_namespace(cx, &table, &system_mount, &[])?;
    Ok(Data(key))
}

async fn unlock_namespace(
    cx: SysContext<'_>,
    key: NamespaceUnlockKey,
) -> Result<Response, Failure> {
    let table = cx.engine.mounts().await?;
    let mut system_mount = system_mount_to_lock(cx, &table)?;
    let Some(digest) = system_mount.state.lock.take() else {
        return Err(Failure::BadRequest(format!(
            "namespace {:?} is not locked",
            system_mount.namespace.path()
        )));
    };

    // Without a key, the `vault` CLI sends `(not set)`, the default text of its flag.
    let by_sudo =
        matches!(key.unlock_key.reveal(), "" | "(not set)") && can_override_lock(cx, &table)?;
    if !by_sudo && key.digest() != digest {
        return Err(Failure::bad_request("incorrect unlock key"));
    }

    save_namespace(cx, &table, &system_mount, &[])?;
    if by_sudo {
        return warning("Namespace unlocked using sudo capabilities");
    }
    Ok(Response::default())
}

//! Rearranges the records of Vault Enterprise into OpenBao's layout, which the converters read.
//!
//! Vault Enterprise's layout is not published, so little is assumed about it. The namespaces come
//! from the API. A namespace's folder is found by its ID, a mount's folder by its UUID, and the
//! namespace of an entity or a group by its own record. No record is dropped here, except the table
//! of namespaces: the conversion reports whatever it does not know.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
use serde_json::json;

use super::{
    api::{SourceApi, SourceReply},
    copy::SourceCopy,
    mount_index::{IndexedMount, MountIndex},
};
use crate::{
    FindingEffect, ImportError, ImportFinding,
    identity::shared_buckets::{self, BUCKETS_PREFIX},
    source::{
        storage_finding,
        unneeded::{covers, local_path},
    },
};

/// Bounds the traversal. Vault Enterprise's own limit is about 10,000.
const MAX_NAMESPACES: usize = 1_000_000;
const UNTESTED_REASON: &str = "the import was never tested with a real Vault Enterprise, so it \
    must be compared with -verify-against before it is activated";
const NO_FOLDER_REASON: &str = "the namespace is left out with its mounts, tokens and \
    descendants: its policies and tokens were not found in the source's storage";
const UNLISTED_REASON: &str = "sys/namespaces does not list the namespace with this ID, so its \
    mounts and records are left out; unless it was deleted, use a token that can list it";

/// A namespace, as `sys/namespaces` describes it.
#[derive(Deserialize)]
pub(super) struct ListedNamespace {
    id: String,
    #[serde(default)]
    uuid: String,
    custom_metadata: Option<BTreeMap<String, String>>,
    /// The full path, with a trailing slash.
    #[serde(skip)]
    path: String,
    #[serde(skip)]
    parent_id: String,
}

#[derive(Deserialize)]
struct NamespaceListing {
    #[serde(default)]
    keys: Vec<String>,
    #[serde(default)]
    key_info: BTreeMap<String, ListedNamespace>,
}

/// Whether there are records that only Vault Enterprise has, among the editions of Vault.
pub(super) fn has_records(copy: &SourceCopy) -> bool {
    let folders = ["namespaces/", "index/", "index-dr/", "wal/"];
    let mut paths = copy.records.keys();
    paths.any(|path| folders.iter().any(|folder| covers(folder, path)))
}

/// All namespaces but the root, parents first.
pub(super) fn list_namespaces(api: &mut SourceApi) -> Result<Vec<ListedNamespace>, ImportError> {
    let mut namespaces: Vec<ListedNamespace> = Vec::new();
    let mut parent = Some((String::new(), "root".to_owned()));
    let mut next_index = 0;
    while let Some((parent_path, parent_id)) = parent {
        let path = format!("{parent_path}sys/namespaces");
        let cannot_list =
            |reason: &str| ImportError::Source(format!("{path:?} cannot be listed: {reason}"));
        match api.list_endpoint(&path)? {
            SourceReply::Found(NamespaceListing { keys, mut key_info }) => {
                for name in keys {
                    let namespace = key_info.remove(&name);
                    let mut namespace = namespace.ok_or_else(|| cannot_list("an ID is missing"))?;
                    namespace.path = format!("{parent_path}{}/", name.trim_end_matches('/'));
                    namespace.parent_id.clone_from(&parent_id);
                    namespaces.push(namespace);
                }
            }
            SourceReply::Absent => {}
            // The license does not include namespaces. Any that are stored are reported.
            SourceReply::Refused(_) if parent_path.is_empty() => {}
            SourceReply::Refused(reason) => {
                return Err(cannot_list(&format!(
                    "{reason}. If the namespace is locked, unlock it for the import"
                )));
            }
        }
        if namespaces.len() > MAX_NAMESPACES {
            return Err(cannot_list("there are too many namespaces"));
        }
        let next = namespaces.get(next_index);
        parent = next.map(|namespace| (namespace.path.clone(), namespace.id.clone()));
        next_index += 1;
    }
    Ok(namespaces)
}

/// Rearranges `copy`. Returns the ID of each entity's and group's namespace, by its own ID.
pub(super) fn rearrange(
    copy: &mut SourceCopy,
    namespaces: &[ListedNamespace],
    findings: &mut Vec<ImportFinding>,
) -> Result<HashMap<String, String>, ImportError> {
    findings.push(storage_finding(
        FindingEffect::Changed,
        "Vault Enterprise",
        UNTESTED_REASON,
    ));
    let mut id_by_folder_name = HashMap::new();
    for ListedNamespace { id, uuid, .. } in namespaces {
        id_by_folder_name.extend([id, uuid].map(|name| (name.as_str(), id.as_str())));
    }
    move_folders(copy, |path| {
        let (top, rest) = path.split_once('/')?;
        let (name, rest) = rest.split_once('/')?;
        let id = id_by_folder_name
            .get(name)
            .filter(|_| !matches!(top, "sys" | "core"))?;
        Some((namespace_folder(id), rest))
    })?;

    let mounts = MountIndex::read(copy)?;
    move_folders(copy, |path| {
        let (mount, rest) = mounts.find(path)?;
        Some((mount_folder(mount), rest))
    })?;
    declare_namespaces(copy, namespaces, &mounts, findings)?;
    if namespaces.is_empty() {
        return Ok(HashMap::new());
    }
    split_identity_buckets(copy, &mounts)
}

fn namespace_folder(id: &str) -> String {
    match id {
        "root" => String::new(),
        _ => format!("namespaces/{id}/"),
    }
}

fn mount_folder(mount: &IndexedMount) -> String {
    let namespace = namespace_folder(&mount.namespace_id);
    match mount.kind() {
        "system" => format!("{namespace}sys/"),
        "token" => format!("{namespace}sys/token/"),
        _ if mount.is_auth => format!("{namespace}auth/{}/", mount.uuid),
        _ => format!("{namespace}logical/{}/", mount.uuid),
    }
}

/// Moves each record for which `destination` returns a folder, and the record's path in it. Fails
/// if two folders have one destination, because either may be an outdated copy.
fn move_folders(
    copy: &mut SourceCopy,
    destination: impl Fn(&str) -> Option<(String, &str)>,
) -> Result<(), ImportError> {
    let ambiguous = |path: &str| {
        ImportError::Unsupported(format!(
            "the layout of this Vault Enterprise is not supported: the mount or namespace of \
             {path:?} has records in two places"
        ))
    };
    let mut origin_by_folder = HashMap::new();
    for (path, location) in std::mem::take(&mut copy.records) {
        let mut new_path = path.clone();
        if let Some((folder, rest)) = destination(&path) {
            new_path = [&folder, rest].concat().into();
            let origin = path.strip_suffix(rest).unwrap_or_default();
            if *origin_by_folder
                .entry(folder)
                .or_insert_with(|| origin.to_owned())
                != origin
            {
                return Err(ambiguous(&path));
            }
        }
        if copy.records.insert(new_path, location).is_some() {
            return Err(ambiguous(&path));
        }
    }
    Ok(())
}

/// Replaces the table of namespaces with a record for each, in its parent's folder.
fn declare_namespaces(
    copy: &mut SourceCopy,
    namespaces: &[ListedNamespace],
    mounts: &MountIndex,
    findings: &mut Vec<ImportFinding>,
) -> Result<(), ImportError> {
    let is_table = |path: &str| path == "core/namespaces" || path.starts_with("core/namespaces/");
    copy.records.retain(|path, _| !is_table(local_path(path)));

    let of_mounts = mounts.0.values().map(|mount| mount.namespace_id.as_str());
    let mut unlisted_ids: BTreeSet<String> = of_mounts.map(str::to_owned).collect();
    let mut ids_with_records = BTreeSet::new();
    for path in copy.records.keys() {
        let Some((id, rest)) = path
            .strip_prefix("namespaces/")
            .and_then(|rest| rest.split_once('/'))
        else {
            continue;
        };
        unlisted_ids.insert(id.to_owned());
        if rest.starts_with("sys/") {
            ids_with_records.insert(id.to_owned());
        }
    }
    unlisted_ids.remove("root");

    for ListedNamespace {
        id,
        path,
        parent_id,
        custom_metadata,
        ..
    } in namespaces
    {
        unlisted_ids.remove(id);
        if !ids_with_records.contains(id) {
            findings.push(storage_finding(
                FindingEffect::NotImported,
                path,
                NO_FOLDER_REASON,
            ));
            continue;
        }
        let record =
            json!({ "id": id, "uuid": id, "path": path, "custom_metadata": custom_metadata });
        let record_path = format!("{}core/namespaces/{id}", namespace_folder(parent_id));
        copy.put(&record_path, record.to_string().as_bytes())?;
    }
    for id in unlisted_ids {
        let subject = format!("namespace {id}");
        findings.push(storage_finding(
            FindingEffect::NotImported,
            &subject,
            UNLISTED_REASON,
        ));
    }
    Ok(())
}

/// Moves each entity and group to the identity mount of its own namespace.
fn split_identity_buckets(
    copy: &mut SourceCopy,
    mounts: &MountIndex,
) -> Result<HashMap<String, String>, ImportError> {
    let is_identity = |mount: &&IndexedMount| mount.kind() == "identity";
    let identity_mounts = mounts.0.values().filter(is_identity);
    let by_namespace: HashMap<&str, &IndexedMount> = identity_mounts
        .map(|mount| (mount.namespace_id.as_str(), mount))
        .collect();

    let mut namespace_by_id = HashMap::new();
    // In sorted order, the entities come before their local aliases.
    for (path, location) in copy.select(|path| path.contains(BUCKETS_PREFIX)) {
        let Some((mount, name)) = mounts.find(&path).filter(|(mount, _)| is_identity(mount)) else {
            continue;
        };
        let stored = copy.value(location)?;
        let buckets =
            shared_buckets::split(&stored, &mount.namespace_id, &mut namespace_by_id, &|id| {
                by_namespace.contains_key(id)
            });
        // The conversion reports a bucket that is malformed.
        for (namespace_id, bucket) in buckets.unwrap_or_default() {
            match by_namespace.get(namespace_id.as_str()) {
                Some(owner) if namespace_id != mount.namespace_id => {
                    let path = format!("{}{name}-{}", mount_folder(owner), mount.namespace_id);
                    copy.put(&path, &bucket)?;
                }
                Some(_) | None => copy.put(&path, &bucket)?,
            }
        }
    }
    Ok(namespace_by_id)
}

//! Reads OpenBao's namespaces. Each has a record in its parent's `core/namespaces/`, and its own
//! records below `namespaces/<uuid>/`. The reader of a running server gives Vault Enterprise's
//! namespaces the same layout.
//!
//! If a namespace is left out, so are its tokens, mounts and descendants, and nothing in it can be
//! reached.

use std::collections::{HashMap, HashSet};

use strongroom_api::{import::layout, namespaces::Namespace};
use strongroom_kit::{Secret, fields::StringMap};

use super::{into_fatal_error, mark_unknown_folders, require_known_layout};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{ConversionContext, SourceMount, SourceNamespace},
    source::{ConversionStatus, json_record::JsonRecord},
};

const NAMESPACE_ENTRIES_PREFIX: &str = "core/namespaces/";
const NAMESPACE_DATA_PREFIX: &str = "namespaces/";

/// The record of a namespace.
struct SourceNamespaceEntry {
    record_path: String,
    path: String,
    remaining_fields: JsonRecord,
}

/// Returns the namespaces, parents first, each with the default built-in mounts of a new namespace.
pub(super) fn read(context: &ConversionContext<'_>) -> Result<Vec<SourceNamespace>, ImportError> {
    let source = context.source;
    if !source.records(NAMESPACE_DATA_PREFIX).is_empty() {
        require_known_layout(source)?;
    }

    let root = new_source_namespace("root", "", String::new(), Namespace::default());
    let mut by_path = HashMap::from([(String::new(), root.target.clone())]);
    let mut used_ids = HashSet::new();
    let mut namespaces = vec![root];
    // Folders without an imported namespace are left over from deleted namespaces, unless a
    // namespace was left out. Reading Vault Enterprise has added a finding for each.
    let mut unknown_folder_status = if source.is_enterprise() {
        ConversionStatus::Reported
    } else {
        ConversionStatus::Unneeded
    };

    // A breadth-first traversal, with `namespaces` as the queue.
    let mut next_index = 0;
    while let Some(folder) = namespaces
        .get(next_index)
        .map(|candidate| candidate.folder.clone())
    {
        next_index += 1;
        for entry in read_entries(context, &folder)? {
            let status = match convert_namespace(
                context,
                &entry.path,
                entry.remaining_fields,
                &by_path,
                &mut used_ids,
            ) {
                Ok(Some(namespace)) => {
                    by_path.insert(entry.path, namespace.target.clone());
                    namespaces.push(namespace);
                    ConversionStatus::Converted
                }
                Ok(None) => ConversionStatus::Unneeded,
                Err(ConversionError::Skipped(reason)) => {
                    let reason = format!(
                        "the namespace is left out with its mounts, tokens and descendants: \
                         {reason}"
                    );
                    context.add_finding(FindingEffect::NotImported, "sys/", &entry.path, reason);
                    unknown_folder_status = ConversionStatus::Reported;
                    ConversionStatus::Reported
                }
                Err(ConversionError::Fatal(error)) => return Err(error),
            };
            source.folder("").mark(&entry.record_path, status);
        }
    }

    let folders = namespaces
        .iter()
        .map(|candidate| candidate.folder.trim_end_matches('/'));
    let uuids: HashSet<_> = folders
        .filter_map(|candidate| candidate.strip_prefix(NAMESPACE_DATA_PREFIX))
        .collect();
    mark_unknown_folders(
        context,
        NAMESPACE_DATA_PREFIX,
        |uuid| uuids.contains(uuid),
        unknown_folder_status,
    );
    Ok(namespaces)
}

/// Reads the entries of the child namespaces from the namespace stored in `folder`, sorted by path.
fn read_entries(
    context: &ConversionContext<'_>,
    folder: &str,
) -> Result<Vec<SourceNamespaceEntry>, ImportError> {
    let table = context
        .source
        .folder(&[folder, NAMESPACE_ENTRIES_PREFIX].concat());
    let mut entries = Vec::new();
    for name in table.relative_paths("") {
        let record_path = [table.prefix(), name].concat();
        let value = table.get(name)?.unwrap_or_default();
        let mut remaining_fields =
            JsonRecord::parse(&value).map_err(|error| into_fatal_error(&record_path, error))?;
        let path = remaining_fields
            .take("path")
            .map_err(|error| into_fatal_error(&record_path, error))?;
        entries.push(SourceNamespaceEntry {
            record_path,
            path,
            remaining_fields,
        });
    }
    entries.sort_unstable_by(|left, right| left.path.cmp(&right.path));
    Ok(entries)
}

/// Converts a namespace, or returns `None` if it is being deleted. `used_ids` holds the IDs and
/// UUIDs of the namespaces converted so far.
fn convert_namespace(
    context: &ConversionContext<'_>,
    path: &str,
    mut entry: JsonRecord,
    by_path: &HashMap<String, Namespace>,
    used_ids: &mut HashSet<String>,
) -> Result<Option<SourceNamespace>, ConversionError> {
    if entry.take::<bool>("tainted")? {
        return Ok(None);
    }

    let id: String = entry.take("id")?;
    let uuid: String = entry.take("uuid")?;
    let folder = format!("{NAMESPACE_DATA_PREFIX}{uuid}/");
    let records = context.source.folder(&folder);
    if entry.take::<bool>("manually_sealed")? || records.contains("core/keyring") {
        return Err(ConversionError::skipped(
            "it has a seal of its own; copy its data with strongroom migrate",
        ));
    }

    let metadata: StringMap = entry.take("custom_metadata")?;
    let unlock_key = Secret::from(entry.take::<String>("unlock_key")?);
    // Older versions store `locked` next to the unlock key.
    if !unlock_key.reveal().is_empty() {
        entry.ignore(&["locked"]);
    }
    entry.reject_unhandled_fields()?;

    let trimmed_path = path.strip_suffix('/');
    let trimmed_path =
        trimmed_path.ok_or_else(|| ConversionError::skipped("its path is not valid"))?;
    let name = trimmed_path.rsplit('/').next().unwrap_or(trimmed_path);
    let parent = trimmed_path
        .strip_suffix(name)
        .and_then(|parent_path| by_path.get(parent_path));
    let parent = parent.ok_or_else(|| ConversionError::skipped("its parent is not imported"))?;
    let target = layout::namespace(parent, name, &id)?;
    let mut own_ids = HashSet::from([id.clone(), uuid]).into_iter();
    if by_path.contains_key(path) || !own_ids.all(|own_id| used_ids.insert(own_id)) {
        return Err(ConversionError::skipped(
            "another namespace has its path or ID",
        ));
    }

    let mut namespace = new_source_namespace(&id, path, folder, target);
    // Strongroom stores a namespace's metadata and API lock with its `sys/` mount, which is the
    // first.
    if let Some(system) = namespace.mounts.first_mut() {
        layout::set_state(&mut system.target, metadata, unlock_key.reveal());
    }
    Ok(Some(namespace))
}

fn new_source_namespace(
    id: &str,
    path: &str,
    folder: String,
    target: Namespace,
) -> SourceNamespace {
    let mounts = layout::built_in(&target).map(|target| SourceMount {
        folder: super::mount_tables::mount_folder(&folder, &target),
        source_type: target.kind.clone(),
        target,
        backend_aware_uuid: String::new(),
    });
    SourceNamespace {
        id: id.to_owned(),
        path: path.to_owned(),
        folder,
        target,
        mounts: mounts.into(),
        skipped_mount_paths: Vec::new(),
    }
}

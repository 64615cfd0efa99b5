//! Reads the mount tables. Vault has one record for each table, OpenBao one for each mount.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use strongroom_api::{import::layout, mounts::Mount};

use super::{
    into_fatal_error, mark_unknown_folders, mount_entry::SourceMountEntry, require_known_layout,
};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{ConversionContext, SourceMount, SourceNamespace},
    source::{ConversionStatus, compression::decompress, json_record::JsonRecord},
};

struct MountTable {
    /// The storage path, relative to the namespace's folder.
    path: &'static str,
    /// Whether the table lists auth methods instead of secrets engines.
    is_auth: bool,
}

const MOUNT_TABLES: [MountTable; 4] = [
    MountTable {
        path: "core/mounts",
        is_auth: false,
    },
    MountTable {
        path: "core/local-mounts",
        is_auth: false,
    },
    MountTable {
        path: "core/auth",
        is_auth: true,
    },
    MountTable {
        path: "core/local-auth",
        is_auth: true,
    },
];

/// The entries of a table that is stored as one record.
pub(super) fn parse_entries(value: &[u8]) -> Result<Vec<JsonRecord>, ConversionError> {
    let mut table = JsonRecord::parse(&decompress(value)?)?;
    let entries: Vec<Map<String, Value>> = table.take("entries")?;
    Ok(entries.into_iter().map(JsonRecord::from).collect())
}

/// Returns the storage prefix of `mount`, given the storage prefix of its `namespace`.
pub(super) fn mount_folder(namespace: &str, mount: &Mount) -> String {
    match mount.kind.as_str() {
        "system" => format!("{namespace}sys/"),
        "token" => format!("{namespace}sys/token/"),
        _ => data_folder(namespace, mount.is_auth(), &mount.uuid),
    }
}

fn data_folder(namespace: &str, is_auth: bool, uuid: &str) -> String {
    let table = if is_auth { "auth" } else { "logical" };
    format!("{namespace}{table}/{uuid}/")
}

/// Adds the mounts to their namespaces.
pub(super) fn read(
    context: &ConversionContext<'_>,
    namespaces: &mut [SourceNamespace],
    seal_wrap: bool,
) -> Result<(), ImportError> {
    let mut by_namespace = HashMap::<String, Vec<SourceMountEntry>>::new();
    let mut uuids = HashSet::new();
    for namespace in &*namespaces {
        for mut entry in read_entries(context, &namespace.folder)? {
            if entry.namespace_id.is_empty() {
                entry.namespace_id.clone_from(&namespace.id);
            }
            // While OpenBao is splitting a table into records, an entry is in both the table and
            // its own record.
            if uuids.insert(entry.uuid.clone()) {
                let namespace_entries = by_namespace.entry(entry.namespace_id.clone());
                namespace_entries.or_default().push(entry);
            }
        }
    }

    for namespace in namespaces {
        for entry in by_namespace.remove(&namespace.id).unwrap_or_default() {
            add_mount(context, namespace, entry)?;
        }
        if seal_wrap {
            for mount in &mut namespace.mounts {
                layout::enable_seal_wrap(&mut mount.target);
            }
        }

        // Folders without a mount hold records that a mount wrote while it was being removed.
        for table in ["logical/", "auth/"] {
            let prefix = [namespace.folder.as_str(), table].concat();
            if context.source.is_directory() || context.source.is_enterprise() {
                report_folders_without_mount(context, &prefix, &uuids);
            }
            mark_unknown_folders(
                context,
                &prefix,
                |uuid| uuids.contains(uuid),
                ConversionStatus::Unneeded,
            );
        }
    }

    if !by_namespace.is_empty() {
        require_known_layout(context.source)?;
    }
    Ok(())
}

/// The entries of the tables below `folder`.
fn read_entries(
    context: &ConversionContext<'_>,
    folder: &str,
) -> Result<Vec<SourceMountEntry>, ImportError> {
    let records = context.source.folder("");
    let mut mount_entries = Vec::new();
    for MountTable { path, is_auth } in MOUNT_TABLES {
        let table = [folder, path].concat();
        for uuid in records.relative_paths(&format!("{table}/")) {
            let path = format!("{table}/{uuid}");
            let value = records.get(&path)?.unwrap_or_default();
            let entry = decompress(&value)
                .and_then(|json| JsonRecord::parse(&json))
                .and_then(|object| SourceMountEntry::new(object, is_auth, Some(path.clone())));
            mount_entries.push(entry.map_err(|cause| into_fatal_error(&path, cause))?);
            records.mark(&path, ConversionStatus::Unneeded);
        }

        let Some(value) = records.get(&table)? else {
            continue;
        };
        for object in parse_entries(&value).map_err(|cause| into_fatal_error(&table, cause))? {
            let entry = SourceMountEntry::new(object, is_auth, None);
            mount_entries.push(entry.map_err(|cause| into_fatal_error(&table, cause))?);
        }
        records.mark(&table, ConversionStatus::Converted);
    }
    Ok(mount_entries)
}

/// Adds the mount of `entry` to `namespace`, updates the built-in mount that it describes, or
/// reports it as not imported.
fn add_mount(
    context: &ConversionContext<'_>,
    namespace: &mut SourceNamespace,
    entry: SourceMountEntry,
) -> Result<(), ImportError> {
    let path = [namespace.path.as_str(), &entry.local_path()].concat();
    let mount_records = data_folder(&namespace.folder, entry.is_auth, &entry.uuid);
    let mount_records = context.source.records(&mount_records);
    // Vault always has this mount, so it is left out without a finding if it has no records.
    if entry.mount_type == "agent_registry" && mount_records.is_empty() {
        namespace.skipped_mount_paths.push(path);
        return Ok(());
    }

    let record = entry.record_path.clone();
    let backend_aware_uuid = entry.backend_aware_uuid.clone();
    let source_type = entry.mount_type.clone();
    let to_source_mount = |target: Mount| SourceMount {
        folder: mount_folder(&namespace.folder, &target),
        target,
        backend_aware_uuid,
        source_type,
    };

    // A namespace's first four mounts are the built-in ones.
    let mut built_in = namespace.mounts.iter_mut().take(4);
    let mut status = ConversionStatus::Converted;
    if let Some(built_in_mount) = built_in.find(|candidate| {
        candidate.target.path == path && candidate.target.kind == entry.mount_type
    }) {
        let target = entry.apply_to(built_in_mount.target.clone());
        *built_in_mount = to_source_mount(target.map_err(|cause| into_fatal_error(&path, cause))?);
    } else {
        match entry.convert(context, &namespace.target) {
            Ok(target) => namespace.mounts.push(to_source_mount(target)),
            Err(ConversionError::Skipped(reason)) => {
                let reason = format!(
                    "the mount is left out with its {} records: {reason}",
                    mount_records.len()
                );
                context.add_finding(FindingEffect::NotImported, &path, &path, reason);
                status = ConversionStatus::Reported;
                for record in mount_records {
                    context.source.mark(record, status);
                }
                namespace.skipped_mount_paths.push(path);
            }
            Err(ConversionError::Fatal(error)) => return Err(error),
        }
    }

    if let Some(record) = record {
        context.source.folder("").mark(&record, status);
    }
    Ok(())
}

/// In a directory, the file that lists such a folder's mount may be missing or outdated. Vault
/// Enterprise may have mount tables that are not known.
fn report_folders_without_mount(
    context: &ConversionContext<'_>,
    prefix: &str,
    uuids: &HashSet<String>,
) {
    let records = context.source.folder(prefix);
    let cause = if context.source.is_directory() {
        "the directory is incomplete"
    } else {
        "its mount table was not found"
    };
    let mut reported = HashSet::new();
    for path in records.relative_paths("") {
        if let Some((uuid, _)) = path.split_once('/')
            && !uuids.contains(uuid)
        {
            records.mark(path, ConversionStatus::Reported);
            if reported.insert(uuid) {
                let reason = format!(
                    "no mount owns this folder; unless it is left from a removed mount, {cause}"
                );
                context.add_finding(
                    FindingEffect::NotImported,
                    "sys/",
                    &format!("{prefix}{uuid}/"),
                    reason,
                );
            }
        }
    }
}

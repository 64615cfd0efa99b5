//! Removes OpenBao namespaces that have their own seal. The server's keys decrypt neither their
//! records nor those of their child namespaces.
//!
//! A `SpoolIndexEntry` is a record's path and the position of its value in a temporary file.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::{
    barrier::{KEYRING_PATH, SourceBarrier},
    state::SpoolIndexEntry,
};
use crate::{FindingEffect, ImportError, ImportFinding, source::SourceValueReader as _};

const OWN_SEAL_REASON: &str = "\
    the namespace has its own seal, so it and its child namespaces cannot be read: copy them \
    with `strongroom migrate`";

#[derive(Deserialize)]
struct SourceNamespaceDeclaration {
    path: String,
}

/// The UUID of the namespace that stores `path`, and the path within it.
fn split_namespace_uuid(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("namespaces/")?.split_once('/')
}

/// The UUID of the namespace that the record at `path` declares. That record is stored by the
/// parent.
fn declared_namespace_uuid(path: &str) -> Option<&str> {
    let local_path = split_namespace_uuid(path).map_or(path, |(_, local_path)| local_path);
    local_path.strip_prefix("core/namespaces/")
}

/// Removes the namespaces that have their own seal, and their descendants, from `entries`. Returns
/// a finding for each outermost one.
pub(super) fn remove_own_seal_namespaces(
    entries: &mut Vec<SpoolIndexEntry>,
    barrier: &SourceBarrier,
) -> Result<Vec<ImportFinding>, ImportError> {
    let own_seal_uuids = own_seal_namespace_uuids(entries);
    let is_inside = |path: &str| {
        split_namespace_uuid(path).is_some_and(|(uuid, _)| own_seal_uuids.contains(uuid))
    };
    let is_declaration = |path: &str| {
        declared_namespace_uuid(path).is_some_and(|uuid| own_seal_uuids.contains(uuid))
    };

    let mut findings = Vec::new();
    for SpoolIndexEntry { path, location, .. } in entries.iter() {
        if is_declaration(path) && !is_inside(path) {
            let namespace = serde_json::from_slice::<SourceNamespaceDeclaration>(
                &barrier.read(path, *location)?,
            );
            findings.push(ImportFinding {
                effect: FindingEffect::NotImported,
                mount: "sys/".to_owned(),
                reason: OWN_SEAL_REASON.to_owned(),
                subject: namespace
                    .map_or_else(|_| path.to_string(), |declaration| declaration.path),
            });
        }
    }

    entries.retain(|entry| !is_inside(&entry.path) && !is_declaration(&entry.path));
    Ok(findings)
}

/// The UUIDs of the namespaces with a keyring, and of their descendants.
fn own_seal_namespace_uuids(entries: &[SpoolIndexEntry]) -> HashSet<String> {
    let mut unvisited = Vec::new();
    let mut children: HashMap<&str, Vec<&str>> = HashMap::new();
    for entry in entries {
        match (
            split_namespace_uuid(&entry.path),
            declared_namespace_uuid(&entry.path),
        ) {
            (Some((uuid, KEYRING_PATH)), _) => unvisited.push(uuid),
            (Some((uuid, _)), Some(child)) => children.entry(uuid).or_default().push(child),
            _ => {}
        }
    }
    let mut own_seal_uuids = HashSet::new();
    while let Some(uuid) = unvisited.pop() {
        own_seal_uuids.insert(uuid.to_owned());
        unvisited.extend(children.remove(uuid).unwrap_or_default());
    }
    own_seal_uuids
}

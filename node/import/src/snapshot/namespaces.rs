//! OpenBao's namespaces with their own seal. The server's keys open neither their records nor those of their child namespaces.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::{
    barrier::{Barrier, KEYRING},
    state::Entry,
};
use crate::{Effect, Error, Finding, source::Values as _};

const REASON: &str = "the namespace has its own seal, so it and its child namespaces cannot be read: copy them with `strongroom migrate`";

#[derive(Deserialize)]
struct Namespace {
    path: String,
}

/// The UUID of the namespace that stores `path`, and the path within it.
fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("namespaces/")?.split_once('/')
}

/// The UUID of the namespace that the record at `path` declares. That record is stored by the parent.
fn declared(path: &str) -> Option<&str> {
    let within = split(path).map_or(path, |(_, within)| within);
    within.strip_prefix("core/namespaces/")
}

/// Removes these namespaces from `entries`, and reports the outermost ones.
pub(super) fn remove_sealed(
    entries: &mut Vec<Entry>,
    barrier: &Barrier,
) -> Result<Vec<Finding>, Error> {
    let sealed = sealed(entries);
    let is_inside = |path: &str| split(path).is_some_and(|(uuid, _)| sealed.contains(uuid));
    let is_declaration = |path: &str| declared(path).is_some_and(|uuid| sealed.contains(uuid));
    let mut findings = Vec::new();
    for Entry { path, place, .. } in entries.iter() {
        if is_declaration(path) && !is_inside(path) {
            let namespace = serde_json::from_slice::<Namespace>(&barrier.read(path, *place)?);
            findings.push(Finding {
                effect: Effect::NotImported,
                mount: "sys/".to_owned(),
                reason: REASON.to_owned(),
                subject: namespace.map_or_else(|_| path.to_string(), |it| it.path),
            });
        }
    }
    entries.retain(|entry| !is_inside(&entry.path) && !is_declaration(&entry.path));
    Ok(findings)
}

/// The UUIDs of the namespaces with a keyring, and of their descendants.
fn sealed(entries: &[Entry]) -> HashSet<String> {
    let mut pending = Vec::new();
    let mut children: HashMap<&str, Vec<&str>> = HashMap::new();
    for entry in entries {
        match (split(&entry.path), declared(&entry.path)) {
            (Some((uuid, KEYRING)), _) => pending.push(uuid),
            (Some((uuid, _)), Some(child)) => children.entry(uuid).or_default().push(child),
            _ => {}
        }
    }
    let mut sealed = HashSet::new();
    while let Some(uuid) = pending.pop() {
        sealed.insert(uuid.to_owned());
        pending.extend(children.remove(uuid).unwrap_or_default());
    }
    sealed
}

//! OpenBao's namespaces. Each has a record in its parent's `core/namespaces/`, and its own records below `namespaces/<uuid>/`.
//!
//! A namespace that is left out takes its tokens, mounts and descendants with it, so nothing in it can be reached.

use std::collections::{HashMap, HashSet};

use strongroom_api::{import::layout, namespaces::Namespace};
use strongroom_kit::{Secret, fields::Texts};

use super::{essential, mark_orphans};
use crate::{
    Effect, Error, Product,
    error::Problem,
    job::{Context, SourceMount, SourceNamespace},
    source::{Fate, object::Object},
};

const ENTRIES: &str = "core/namespaces/";
const FOLDERS: &str = "namespaces/";

/// The record of a namespace.
struct Entry {
    record: String,
    path: String,
    rest: Object,
}

/// The namespaces, parents first, each with its built-in mounts as a new one has them.
pub(super) fn read(context: &Context<'_>) -> Result<Vec<SourceNamespace>, Error> {
    let source = context.source;
    if source.product == Product::Vault && !source.records(FOLDERS).is_empty() {
        return Err(Error::Unsupported(
            "the snapshot has Vault Enterprise namespaces, which cannot be imported".to_owned(),
        ));
    }
    let root = new("root", "", String::new(), Namespace::default());
    let mut by_path = HashMap::from([(String::new(), root.target.clone())]);
    let mut taken = HashSet::new();
    let mut namespaces = vec![root];
    // Folders without an imported namespace are remains of deleted ones, unless one was left out.
    let mut orphans = Fate::Unneeded;
    let mut next = 0;
    while let Some(folder) = namespaces.get(next).map(|it| it.folder.clone()) {
        next += 1;
        for entry in entries(context, &folder)? {
            let fate = match convert(context, &entry.path, entry.rest, &by_path, &mut taken) {
                Ok(Some(namespace)) => {
                    by_path.insert(entry.path, namespace.target.clone());
                    namespaces.push(namespace);
                    Fate::Converted
                }
                Ok(None) => Fate::Unneeded,
                Err(Problem::Record(reason)) => {
                    let reason = format!(
                        "the namespace is left out with its mounts, tokens and descendants: {reason}"
                    );
                    context.note(Effect::NotImported, "sys/", &entry.path, reason);
                    orphans = Fate::Reported;
                    Fate::Reported
                }
                Err(Problem::Fatal(error)) => return Err(error),
            };
            source.folder("").mark(&entry.record, fate);
        }
    }
    let folders = namespaces.iter().map(|it| it.folder.trim_end_matches('/'));
    let uuids: HashSet<_> = folders.filter_map(|it| it.strip_prefix(FOLDERS)).collect();
    mark_orphans(context, FOLDERS, |uuid| uuids.contains(uuid), orphans);
    Ok(namespaces)
}

/// The entries in the namespace with this `folder`, sorted by path.
fn entries(context: &Context<'_>, folder: &str) -> Result<Vec<Entry>, Error> {
    let table = context.source.folder(&[folder, ENTRIES].concat());
    let mut entries = Vec::new();
    for name in table.names("") {
        let record = [table.prefix(), name].concat();
        let value = table.get(name)?.unwrap_or_default();
        let mut rest = Object::parse(&value).map_err(|why| essential(&record, why))?;
        let path = rest.take("path").map_err(|why| essential(&record, why))?;
        entries.push(Entry { record, path, rest });
    }
    entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    Ok(entries)
}

/// `None` for a namespace that is being deleted. `taken` has the IDs and UUIDs so far.
fn convert(
    context: &Context<'_>,
    path: &str,
    mut entry: Object,
    by_path: &HashMap<String, Namespace>,
    taken: &mut HashSet<String>,
) -> Result<Option<SourceNamespace>, Problem> {
    if entry.take::<bool>("tainted")? {
        return Ok(None);
    }
    let (id, uuid): (String, String) = (entry.take("id")?, entry.take("uuid")?);
    let folder = format!("{FOLDERS}{uuid}/");
    let records = context.source.folder(&folder);
    if entry.take::<bool>("manually_sealed")? || records.has("core/keyring") {
        return Err(Problem::new(
            "it has a seal of its own; copy its data with strongroom migrate",
        ));
    }
    let metadata: Texts = entry.take("custom_metadata")?;
    let unlock_key = Secret::from(entry.take::<String>("unlock_key")?);
    // Older versions store this beside the key.
    if !unlock_key.reveal().is_empty() {
        entry.ignore(&["locked"]);
    }
    entry.finish()?;
    let bare = path.strip_suffix('/');
    let bare = bare.ok_or_else(|| Problem::new("its path is not valid"))?;
    let name = bare.rsplit('/').next().unwrap_or(bare);
    let parent = bare.strip_suffix(name).and_then(|above| by_path.get(above));
    let parent = parent.ok_or_else(|| Problem::new("its parent is not imported"))?;
    let target = layout::namespace(parent, name, &id)?;
    if by_path.contains_key(path) || !taken.insert(id.clone()) || !taken.insert(uuid) {
        return Err(Problem::new("another namespace has its path or ID"));
    }
    let mut namespace = new(&id, path, folder, target);
    if let Some(system) = namespace.mounts.first_mut() {
        layout::set_state(&mut system.target, metadata, unlock_key.reveal());
    }
    Ok(Some(namespace))
}

fn new(id: &str, path: &str, folder: String, target: Namespace) -> SourceNamespace {
    let mounts = layout::built_in(&target).map(|target| SourceMount {
        folder: super::tables::folder(&folder, &target),
        target,
        backend_aware_uuid: String::new(),
    });
    SourceNamespace {
        id: id.to_owned(),
        path: path.to_owned(),
        folder,
        target,
        mounts: mounts.into(),
        left_out: Vec::new(),
    }
}

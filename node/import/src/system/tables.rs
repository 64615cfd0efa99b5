//! The mount tables: Vault has one record for each table, OpenBao one for each mount.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use strongroom_api::{import::layout, mounts::Mount};

use super::{essential, mark_orphans, mount_entry::Entry};
use crate::{
    Effect, Error, Product,
    error::Problem,
    job::{Context, SourceMount, SourceNamespace},
    source::{Fate, compression::decompress, object::Object},
};

/// Their records, and whether they list auth methods.
const TABLES: [(&str, bool); 4] = [
    ("core/mounts", false),
    ("core/local-mounts", false),
    ("core/auth", true),
    ("core/local-auth", true),
];

/// The entries of a table that is stored as one record.
pub(super) fn entries(value: &[u8]) -> Result<Vec<Object>, Problem> {
    let mut table = Object::parse(&decompress(value)?)?;
    let entries: Vec<Map<String, Value>> = table.take("entries")?;
    Ok(entries.into_iter().map(Object::from).collect())
}

/// The prefix of the records of `mount`, in the namespace whose prefix is `namespace`.
pub(super) fn folder(namespace: &str, mount: &Mount) -> String {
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
    context: &Context<'_>,
    namespaces: &mut [SourceNamespace],
    seal_wrap: bool,
) -> Result<(), Error> {
    let mut by_namespace = HashMap::<String, Vec<Entry>>::new();
    let mut uuids = HashSet::new();
    for namespace in &*namespaces {
        for mut entry in listed(context, &namespace.folder)? {
            if entry.namespace_id.is_empty() {
                entry.namespace_id.clone_from(&namespace.id);
            }
            // While OpenBao splits a table into records, an entry is in both.
            if uuids.insert(entry.uuid.clone()) {
                let own = by_namespace.entry(entry.namespace_id.clone());
                own.or_default().push(entry);
            }
        }
    }
    for namespace in namespaces {
        for entry in by_namespace.remove(&namespace.id).unwrap_or_default() {
            add(context, namespace, entry)?;
        }
        for mount in namespace.mounts.iter_mut().filter(|_| seal_wrap) {
            layout::enable_seal_wrap(&mut mount.target);
        }
        // What a mount wrote while it was being removed.
        for table in ["logical/", "auth/"] {
            let prefix = [namespace.folder.as_str(), table].concat();
            mark_orphans(context, &prefix, |it| uuids.contains(it), Fate::Unneeded);
        }
    }
    if context.source.product == Product::Vault && !by_namespace.is_empty() {
        return Err(Error::Unsupported(
            "the snapshot has mounts in Vault Enterprise namespaces, which cannot be imported"
                .to_owned(),
        ));
    }
    Ok(())
}

/// The entries of the tables below `folder`.
fn listed(context: &Context<'_>, folder: &str) -> Result<Vec<Entry>, Error> {
    let all = context.source.folder("");
    let mut listed = Vec::new();
    for (table, is_auth) in TABLES {
        let table = [folder, table].concat();
        for uuid in all.names(&format!("{table}/")) {
            let path = format!("{table}/{uuid}");
            let value = all.get(&path)?.unwrap_or_default();
            let entry = decompress(&value)
                .and_then(|json| Object::parse(&json))
                .and_then(|object| Entry::new(object, is_auth, Some(path.clone())));
            listed.push(entry.map_err(|why| essential(&path, why))?);
            all.mark(&path, Fate::Unneeded);
        }
        let Some(value) = all.get(&table)? else {
            continue;
        };
        for object in entries(&value).map_err(|why| essential(&table, why))? {
            let entry = Entry::new(object, is_auth, None);
            listed.push(entry.map_err(|why| essential(&table, why))?);
        }
        all.mark(&table, Fate::Converted);
    }
    Ok(listed)
}

fn add(context: &Context<'_>, namespace: &mut SourceNamespace, entry: Entry) -> Result<(), Error> {
    let path = [namespace.path.as_str(), &entry.local_path()].concat();
    let data = data_folder(&namespace.folder, entry.is_auth, &entry.uuid);
    let data = context.source.records(&data);
    // Vault always has this mount.
    if entry.kind == "agent_registry" && data.is_empty() {
        namespace.left_out.push(path);
        return Ok(());
    }
    let (record, backend_aware_uuid) = (entry.record.clone(), entry.backend_aware_uuid.clone());
    let mounted = |target: Mount| SourceMount {
        folder: folder(&namespace.folder, &target),
        target,
        backend_aware_uuid,
    };
    let mut built_in = namespace.mounts.iter_mut().take(4);
    let mut fate = Fate::Converted;
    if let Some(own) = built_in.find(|it| it.target.path == path && it.target.kind == entry.kind) {
        let target = entry.onto(own.target.clone());
        *own = mounted(target.map_err(|why| essential(&path, why))?);
    } else {
        match entry.convert(context.source, &namespace.target) {
            Ok(target) => namespace.mounts.push(mounted(target)),
            Err(Problem::Record(reason)) => {
                let reason = format!(
                    "the mount is left out with its {} records: {reason}",
                    data.len()
                );
                context.note(Effect::NotImported, &path, &path, reason);
                fate = Fate::Reported;
                for record in data {
                    context.source.mark(record, fate);
                }
                namespace.left_out.push(path);
            }
            Err(Problem::Fatal(error)) => return Err(error),
        }
    }
    if let Some(record) = record {
        context.source.folder("").mark(&record, fate);
    }
    Ok(())
}

//! The 256 records in which the source packs all entities, all groups, or all local aliases.

use prost::Message as _;

use super::{messages::Bucket, namespace_id, required};
use crate::{
    Error,
    error::Problem,
    job::{Job, SourceNamespace},
    source::compression::decompress,
};

/// Where buckets are, and the types of their messages.
pub(super) struct Kind {
    folder: &'static str,
    types: &'static [&'static str],
}

pub(super) const ENTITIES: Kind = Kind {
    folder: "packer/buckets/",
    types: &["Entity", "EntityStorageEntry"],
};
pub(super) const GROUPS: Kind = Kind {
    folder: "packer/group/buckets/",
    types: &["Group"],
};
pub(super) const LOCAL_ALIASES: Kind = Kind {
    folder: "packer/local-aliases/buckets/",
    types: &["LocalAliases"],
};

/// Runs `work` with the ID and the message of each item, in one attempt for each bucket. Any failure stops the import.
pub(super) fn each(
    job: &Job<'_, '_>,
    kind: &Kind,
    mut work: impl FnMut(String, Vec<u8>) -> Result<(), Problem>,
) -> Result<(), Error> {
    for name in job.source.names(kind.folder) {
        let path = [kind.folder, name].concat();
        required(job, &path, || {
            let stored = job.take(&path)?.unwrap_or_default();
            let plain = decompress(&stored)?;
            for item in Bucket::decode(plain.as_slice())?.items {
                // A replica's cached copy of an entity.
                if item.id.ends_with(".tmp") {
                    continue;
                }
                let message = item.message.unwrap_or_default();
                let type_name = message.type_url.rsplit('.').next().unwrap_or_default();
                if !kind.types.contains(&type_name) {
                    return Err(Problem::Record(format!(
                        "{} has the unknown type {type_name:?}",
                        item.id
                    )));
                }
                work(item.id, message.value)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Whether an item with this namespace ID belongs to the job's namespace. Fails if it belongs to another one that is imported.
pub(super) fn is_own(
    job: &Job<'_, '_>,
    namespaces: &[SourceNamespace],
    stored: &str,
) -> Result<bool, Problem> {
    let id = namespace_id(stored);
    if stored.is_empty() || id == job.namespace.id {
        return Ok(true);
    }
    match namespaces.iter().find(|other| other.id == id) {
        Some(other) => Err(Problem::Record(format!(
            "it contains an entity or a group of the namespace {:?}",
            other.path
        ))),
        None => Ok(false),
    }
}

/// Why an item that is not [`is_own`] is left out.
pub(super) const NO_NAMESPACE: &str = "its namespace was deleted or is not imported";

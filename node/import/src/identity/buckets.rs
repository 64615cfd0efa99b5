//! Reads buckets: the 256 records into which the source packs all entities, all groups, or all
//! local aliases (those of mounts that it does not replicate).

use prost::Message as _;

use super::{convert_or_abort_import, messages::IdentityBucketProto, namespace_id_or_root};
use crate::{
    ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
    source::compression::decompress,
};

/// The storage folder of one kind of bucket, and the message types that it may contain.
pub(super) struct IdentityBucketKind {
    folder: &'static str,
    message_types: &'static [&'static str],
}

pub(super) const ENTITIES: IdentityBucketKind = IdentityBucketKind {
    folder: "packer/buckets/",
    message_types: &["Entity", "EntityStorageEntry"],
};
pub(super) const GROUPS: IdentityBucketKind = IdentityBucketKind {
    folder: "packer/group/buckets/",
    message_types: &["Group"],
};
pub(super) const LOCAL_ALIASES: IdentityBucketKind = IdentityBucketKind {
    folder: "packer/local-aliases/buckets/",
    message_types: &["LocalAliases"],
};

/// Calls `convert_item` with the ID and the encoded message of each item, in one atomic
/// [conversion](MountJob::convert_atomically) for each bucket. Any failure stops the import.
pub(super) fn for_each_item(
    job: &MountJob<'_, '_>,
    kind: &IdentityBucketKind,
    mut convert_item: impl FnMut(String, Vec<u8>) -> Result<(), ConversionError>,
) -> Result<(), ImportError> {
    for name in job.source.relative_paths(kind.folder) {
        let path = [kind.folder, name].concat();
        convert_or_abort_import(job, &path, || {
            let stored = job.consume_record(&path)?.unwrap_or_default();
            let decompressed = decompress(&stored)?;
            for item in IdentityBucketProto::decode(decompressed.as_slice())?.items {
                // A copy of an entity that a replication secondary of the source has cached.
                if item.id.ends_with(".tmp") {
                    continue;
                }
                let message = item.message.unwrap_or_default();
                let type_name = message.type_url.rsplit('.').next().unwrap_or_default();
                if !kind.message_types.contains(&type_name) {
                    return Err(ConversionError::Skipped(format!(
                        "{} has the unknown type {type_name:?}",
                        item.id
                    )));
                }
                convert_item(item.id, message.value)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Whether an item with this namespace ID belongs to the job's namespace. Fails if it belongs to
/// another imported namespace.
pub(super) fn belongs_to_namespace(
    job: &MountJob<'_, '_>,
    namespaces: &[SourceNamespace],
    stored_namespace_id: &str,
) -> Result<bool, ConversionError> {
    let id = namespace_id_or_root(stored_namespace_id);
    if stored_namespace_id.is_empty() || id == job.namespace.id {
        return Ok(true);
    }
    match namespaces.iter().find(|other| other.id == id) {
        Some(other) => Err(ConversionError::Skipped(format!(
            "it contains an entity or a group of the namespace {:?}",
            other.path
        ))),
        None => Ok(false),
    }
}

/// The reason in the finding for an item for which [`belongs_to_namespace`] is false.
pub(super) const NO_NAMESPACE_REASON: &str = "its namespace was deleted or is not imported";

//! Splits a bucket of Vault Enterprise, in which the entities, groups or local aliases of several
//! namespaces may be packed together.

use std::collections::{BTreeMap, HashMap};

use prost::Message as _;
use strongroom_kit::ZeroizingVec;

use super::messages::{EntityProto, GroupProto, IdentityBucketProto};
use crate::{error::ConversionError, source::compression::decompress};

/// The folder of an identity mount that has all buckets.
pub(crate) const BUCKETS_PREFIX: &str = "packer/";

/// Returns one bucket for each namespace, by its ID, and always one for `own_id`, the namespace that
/// stores the bucket. That one also keeps the items of namespaces that do not `exist`.
///
/// The namespace of each entity and group is added to `namespace_by_id`, where a local alias looks
/// up that of its entity.
pub(crate) fn split(
    stored: &[u8],
    own_id: &str,
    namespace_by_id: &mut HashMap<String, String>,
    exists: &dyn Fn(&str) -> bool,
) -> Result<Vec<(String, ZeroizingVec)>, ConversionError> {
    let mut buckets = BTreeMap::from([(own_id.to_owned(), IdentityBucketProto::default())]);
    for item in IdentityBucketProto::decode(decompress(stored)?.as_slice())?.items {
        let message = item.message.as_ref();
        let type_name = message.and_then(|message| message.type_url.rsplit('.').next());
        let value = message.map_or(&[][..], |message| &message.value);
        let stored_id = match type_name {
            Some("Entity") => EntityProto::decode(value)?.namespace_id,
            Some("Group") => GroupProto::decode(value)?.namespace_id,
            Some(_) | None => namespace_by_id.get(&item.id).cloned().unwrap_or_default(),
        };
        let namespace_id = if exists(&stored_id) {
            stored_id
        } else {
            own_id.to_owned()
        };
        namespace_by_id.insert(item.id.clone(), namespace_id.clone());
        buckets.entry(namespace_id).or_default().items.push(item);
    }
    let buckets = buckets.into_iter();
    Ok(buckets
        .map(|(id, bucket)| (id, bucket.encode_to_vec().into()))
        .collect())
}

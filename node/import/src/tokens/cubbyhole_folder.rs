//! Finds a token's cubbyhole, and reads the wrapping information in it.
//!
//! A token's folder is its `cubbyhole_id`. Without one, it is the SHA-1 of the mount's UUID and the
//! token's *salted ID*, the hash that names the token's record.

use aws_lc_rs::digest;
use strongroom_api::token::TokenEntry;

use super::TokenConverter;
use crate::{
    error::ConversionError,
    job::{SourceMount, SourceNamespace},
    source::json_record::JsonRecord,
};

/// The cubbyhole record that holds the response of `sys/wrapping/lookup`. Strongroom stores that
/// information with the token.
pub(super) const WRAP_INFO_NAME: &str = "wrapinfo";

pub(super) fn hashed_folder(mount: &SourceMount, salted_id: &str) -> String {
    let text = [&mount.target.uuid, salted_id].concat();
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
    hex::encode(hash.as_ref())
}

/// Sets a wrapping token's path and issue time to those of its wrapped response. After a rewrap,
/// that path differs from the token's own.
pub(super) fn apply_wrap_info(
    converter: &TokenConverter<'_, '_>,
    namespace: &SourceNamespace,
    salted_id: &str,
    cubbyhole_id: &str,
    entry: &mut TokenEntry,
) -> Result<(), ConversionError> {
    let Some(mount) = namespace.built_in_mount("cubbyhole") else {
        return Ok(());
    };
    let folder = match cubbyhole_id {
        "" => hashed_folder(mount, salted_id),
        id => id.to_owned(),
    };
    let records = converter.context.source.folder(&mount.folder);
    let Some(value) = records.get(&format!("{folder}/{WRAP_INFO_NAME}"))? else {
        return Ok(());
    };

    let mut info = JsonRecord::parse(&value)?;
    let path: String = info.take("creation_path")?;
    if !path.is_empty() {
        entry.path = [namespace.path.as_str(), &path].concat();
    }
    let created_ms = info.take_unix_ms("creation_time")?;
    if created_ms != 0 {
        entry.issued_ms = created_ms;
    }
    Ok(())
}

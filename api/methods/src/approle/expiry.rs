//! The index of secret IDs by expiry time: empty entries at
//! `due/<day>/<minute>/<role folder>.<record name>`. An entry without a record name stands for all
//! remaining secret IDs of a deleted role.

use strongroom_kit::{Cx, store::empty_value};

pub(super) const EXPIRY_INDEX_FOLDER: &str = "due";

/// The index folder for the minute that contains `ms`. Zero-padded, so that paths sort by time.
pub(super) fn minute_folder(ms: u64) -> String {
    let minutes = ms / 60_000;
    format!(
        "{EXPIRY_INDEX_FOLDER}/{:06}/{:04}",
        minutes / 1440,
        minutes % 1440
    )
}

fn index_path(storage_key: &str, expires_ms: u64) -> String {
    format!(
        "{}/{}",
        minute_folder(expires_ms),
        storage_key.replace('/', ".")
    )
}

/// Schedules the removal of the secret ID at `storage_key`. Does nothing if `expires_ms` is 0,
/// which means that it never expires.
pub(super) fn schedule_removal(cx: Cx<'_>, storage_key: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store.write(
            index_path(storage_key, expires_ms),
            Some(empty_value()),
            false,
        );
    }
}

/// Reverts [`schedule_removal`].
pub(super) fn cancel_removal(cx: Cx<'_>, storage_key: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store
            .write(index_path(storage_key, expires_ms), None, false);
    }
}

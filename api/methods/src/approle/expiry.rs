//! The index of secret IDs by expiry, at `due/<day>/<minute>/<folder of the role>.<accessor>`. A row without an accessor stands for all
//! that a removed role has left.

use strongroom_kit::{Cx, store::empty_value};

pub(super) const EXPIRY_INDEX_FOLDER: &str = "due";

/// Digits enough that the order of paths is that of time.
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

/// Will have the secret id at `place` removed.
pub(super) fn schedule_removal(cx: Cx<'_>, storage_key: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store.write(
            index_path(storage_key, expires_ms),
            Some(empty_value()),
            false,
        );
    }
}

/// Cancels that removal.
pub(super) fn cancel_removal(cx: Cx<'_>, storage_key: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store
            .write(index_path(storage_key, expires_ms), None, false);
    }
}

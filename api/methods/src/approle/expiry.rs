//! The index of secret IDs by expiry, at `due/<day>/<minute>/<folder of the role>.<accessor>`. A row without an accessor stands for all
//! that a removed role has left.

use strongroom_kit::{Cx, store::nothing};

pub(super) const DUE: &str = "due";

/// Digits enough that the order of paths is that of time.
pub(super) fn folder(ms: u64) -> String {
    let minutes = ms / 60_000;
    format!("{DUE}/{:06}/{:04}", minutes / 1440, minutes % 1440)
}

fn path(place: &str, expires_ms: u64) -> String {
    format!("{}/{}", folder(expires_ms), place.replace('/', "."))
}

/// Will have the secret id at `place` removed.
pub(super) fn remember(cx: Cx<'_>, place: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store
            .write(path(place, expires_ms), Some(nothing()), false);
    }
}

/// Cancels that removal.
pub(super) fn forget(cx: Cx<'_>, place: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store.write(path(place, expires_ms), None, false);
    }
}

//! When entries of the identity access list and the role tag deny list expire.

use jiff::Timestamp;
use strongroom_kit::{Cx, Kept};

use crate::aws::role::Role;

/// An entry of one of the two lists.
pub(in crate::aws) trait Expiring: Kept {
    /// Default of periodic tidying, in seconds.
    const SAFETY_BUFFER: u64;

    fn expires_ms(&self) -> u64;
}

/// When every token that `role` issues or renews now has expired.
pub(super) fn expiration_ms(cx: Cx<'_>, role: &Role) -> u64 {
    let longest = cx.request.mount.max_lease_ttl.max(role.token_max_ttl.0);
    cx.request
        .now_ms
        .saturating_add(longest.saturating_mul(1000))
}

pub(super) fn rfc3339(ms: u64) -> String {
    let time = i64::try_from(ms).ok();
    let time = time.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

//! When entries of the identity access list and the role tag deny list expire.

use jiff::Timestamp;
use strongroom_kit::{Cx, StoredRecord, time::checked_rfc3339};

use crate::aws::role::AwsAuthRole;

/// An entry of the identity access list or the role tag deny list.
pub(in crate::aws) trait ExpiringListEntry: StoredRecord {
    /// The default `safety_buffer` of the periodic tidy: how long an entry is kept after it has
    /// expired.
    const SAFETY_BUFFER_SECONDS: u64;

    fn expires_ms(&self) -> u64;
}

/// The time by which every token that `role` issues or renews now will have expired.
pub(super) fn expiration_ms(cx: Cx<'_>, role: &AwsAuthRole) -> u64 {
    let max_ttl = cx.request.mount.max_lease_ttl.max(role.token_max_ttl.0);
    cx.request
        .now_ms
        .saturating_add(max_ttl.saturating_mul(1000))
}

pub(super) fn format_rfc3339(ms: u64) -> String {
    checked_rfc3339(ms).unwrap_or_else(|| Timestamp::MAX.to_string())
}

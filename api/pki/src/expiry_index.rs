//! The two [time indexes](crate::time_index) of certificates by expiry.
//!
//! Revoked certificates have an index of their own, so that a tidy of one kind does not read the
//! other.

use strongroom_kit::{Cx, Failure};

use crate::time_index::{TimeIndex, TimeIndexBackfill};

pub(crate) const UNREVOKED: TimeIndex = TimeIndex("certs");
pub(crate) const REVOKED: TimeIndex = TimeIndex("revoked");
/// The name under which the backfill stores its progress. The *backfill* adds certificates from
/// before feature level 2 to both indexes.
pub(crate) const BACKFILL_NAME: &str = "certs";

/// Indexes a stored certificate.
pub(crate) fn add(cx: Cx<'_>, serial: &str, not_after: i64, is_revoked: bool) {
    let index = if is_revoked { REVOKED } else { UNREVOKED };
    index.add(cx, serial, not_after);
}

/// Moves a certificate to the index of revoked ones.
pub(crate) fn mark_revoked(cx: Cx<'_>, serial: &str, not_after: i64) {
    UNREVOKED.remove(cx, serial, not_after);
    REVOKED.add(cx, serial, not_after);
}

/// Records that all certificates are indexed.
pub(crate) fn skip_backfill(cx: Cx<'_>) -> Result<(), Failure> {
    TimeIndexBackfill::mark_complete(cx, BACKFILL_NAME)
}

//! What bounds a tidy operation: the work of one round, the cutoff times, and cancellation.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept};

/// How much one round of tidy does at most, for certificates and again for ACME.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Records that it removes.
    pub(crate) removals: u64,
    /// Records from before feature level 2 that it indexes.
    pub(crate) backfill: usize,
}

/// Records that expired before these times are removed, in seconds since the Unix epoch; `None`: none of that kind are. Stored while a
/// request continues in the background.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cutoffs {
    pub(crate) certificates: Option<i64>,
    pub(crate) revoked: Option<i64>,
    pub(crate) acme: Option<i64>,
}

impl Kept for Cutoffs {
    const FOLDER: &str = "tidy-pending";
}

/// Whether the operation `pending` has been cancelled or replaced. The transaction becomes conditional on that.
pub(crate) async fn is_cancelled(cx: Cx<'_>, pending: Option<Cutoffs>) -> Result<bool, Failure> {
    Ok(pending.is_some() && cx.store.get::<Cutoffs>("").await? != pending)
}

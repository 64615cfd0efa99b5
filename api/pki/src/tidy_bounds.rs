//! The bounds of a [tidy](crate::tidy) operation: the limits of one round, the cutoff times, and
//! cancellation.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, StoredRecord};

/// The limits of one round of tidy. They apply separately to certificates and to ACME.
#[derive(Clone, Copy)]
pub(crate) struct TidyLimits {
    /// Maximum number of candidates for removal. An index entry counts even if its record turns out
    /// not to have expired.
    pub(crate) max_removals: u64,
    /// Maximum number of records to add to the time indexes, of those stored before feature level
    /// 2.
    pub(crate) max_backfill: usize,
}

/// Records that expired before these times are removed, in seconds since the Unix epoch; `None`:
/// none of that kind are. They are stored while an operation continues in the background, and
/// identify it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TidyCutoffs {
    /// For certificates that are not revoked.
    pub(crate) certificates: Option<i64>,
    /// For revoked certificates and their revocations.
    pub(crate) revoked: Option<i64>,
    /// For ACME orders and accounts.
    pub(crate) acme: Option<i64>,
}

impl StoredRecord for TidyCutoffs {
    const FOLDER: &str = "tidy-pending";
}

/// Whether `background_operation` has been cancelled or replaced. The transaction becomes
/// conditional on that. Always `false` for `None`.
pub(crate) async fn is_cancelled(
    cx: Cx<'_>,
    background_operation: Option<TidyCutoffs>,
) -> Result<bool, Failure> {
    Ok(background_operation.is_some()
        && cx.store.get::<TidyCutoffs>("").await? != background_operation)
}

//! Names and values of the headers that nodes and clients exchange.

use http::HeaderName;

/// Set on a response to a follower if the request did not complete: `nothing-done` or `unknown`.
/// Never reaches a client.
pub static NOT_LEADER: HeaderName = HeaderName::from_static("x-strongroom-not-leader");
/// [`CONSISTENCY`] as text.
pub(crate) const CONSISTENCY_NAME: &str = "x-strongroom-consistency";
/// Requests a stale read, and marks its response.
pub static CONSISTENCY: HeaderName = HeaderName::from_static(CONSISTENCY_NAME);
/// With the value `refuse`: a request that needs the approval of a control group is not to be held.
pub static CONTROL_GROUP: HeaderName = HeaderName::from_static("x-strongroom-control-group");
/// The log index that a stale response is at least as new as.
pub(crate) static APPLIED_INDEX: HeaderName = HeaderName::from_static("x-strongroom-applied-index");
/// The cluster and the log index that a response is at least as new as.
pub(crate) static VAULT_INDEX: HeaderName = HeaderName::from_static("x-vault-index");
/// A value of [`NOT_LEADER`]: the node does not lead, and nothing was written.
pub(crate) const NOTHING_DONE: &str = "nothing-done";
/// A value of [`NOT_LEADER`]: the node led, and cannot tell whether the write will be applied.
pub(crate) const OUTCOME_UNKNOWN: &str = "unknown";
/// On a forwarded request whose ID the client has chosen: `first`, or `retry` once an earlier
/// attempt may have been applied.
pub(crate) static CLIENT_CHOSEN_ID: HeaderName = HeaderName::from_static("x-strongroom-own-id");

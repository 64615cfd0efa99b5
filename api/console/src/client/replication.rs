//! The status of DR replication, which needs no token.

use super::{
    api::{Api, Method, Said},
    ask,
};

/// The status. `api` must be in the root namespace.
pub(crate) async fn status(api: &dyn Api) -> Said {
    ask::ask(api, None, Method::Get, "sys/replication/dr/status").await
}

/// Whether `status` is that of a DR secondary, where nobody can log in.
pub(crate) fn is_secondary(status: &Said) -> bool {
    status.field("mode") == "secondary"
}

/// Whether the listener has `disable_replication_status_endpoints`.
pub(crate) fn is_withheld(status: &Said) -> bool {
    status.status == 404
}

/// Whether a request was refused because the cluster is a DR secondary.
pub(crate) fn is_disabled_on_secondary(said: &Said) -> bool {
    said.status == 400 && said.why() == "path disabled in replication DR secondary mode"
}

//! The status of DR replication, which needs no token.

use strongroom_responses::replication::{DrMode, DrStatus};

use super::{
    api::{ApiMethod, ApiResponse, ConsoleApi},
    calls,
    known_error::KnownApiError,
};

/// Reads the DR replication status. `api` must be in the root namespace.
pub(crate) async fn status(api: &dyn ConsoleApi) -> ApiResponse {
    calls::send_without_body(api, None, ApiMethod::Get, "sys/replication/dr/status").await
}

/// Whether `status` is that of a DR secondary, where nobody can log in.
pub(crate) fn is_secondary(status: &ApiResponse) -> bool {
    let status = status.parse_data::<DrStatus>();
    status.is_ok_and(|status| status.mode == DrMode::Secondary)
}

/// Whether the listener has `disable_replication_status_endpoints`, and so responds to [`status`]
/// with 404.
pub(crate) fn is_status_disabled(status: &ApiResponse) -> bool {
    status.status == 404
}

/// Whether a request was refused because the cluster is a DR secondary.
pub(crate) fn is_disabled_on_secondary(response: &ApiResponse) -> bool {
    response.status == 400 && response.known_error() == Some(KnownApiError::DisabledOnSecondary)
}

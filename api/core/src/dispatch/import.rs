//! Restricts requests while an import from Vault or OpenBao, or a paused restore, has not been
//! activated.

use super::{authenticate::AuthenticatedRequest, route::RoutedRequest};
use crate::message::error::ApiError;

/// First path segments below `sys/` of the endpoints that operators need while the data is
/// incomplete. Health and seal status never reach this check.
const OPERATOR_ENDPOINTS: [&str; 15] = [
    "audit",
    "audit-hash",
    "generate-root",
    "generate-root-token",
    "ha-status",
    "import",
    "key-status",
    "loggers",
    "metrics",
    "monitor",
    "nodes",
    "seal",
    "seal-backend-status",
    "step-down",
    "storage",
];

/// Refuses a request while the data is incomplete, because the import is being loaded or discarded.
/// This takes precedence over all other refusals: a client whose token is not loaded yet must not
/// be told that the token is invalid.
pub(super) fn refusal_while_incomplete(
    authenticated: &AuthenticatedRequest<'_>,
) -> Option<ApiError> {
    let RoutedRequest {
        mounts, request, ..
    } = authenticated.routed;
    if authenticated.routed.is_dr_secondary {
        // The import's state is replicated from the primary, and does not restrict a secondary,
        // which serves only its operators anyway.
        return None;
    }
    let refusal = mounts.import_state().require_complete().err()?;
    let relative_path = request.path.strip_prefix("sys/");
    let first_segment = relative_path.and_then(|relative_path| relative_path.split('/').next());
    let is_for_operators = first_segment
        .is_some_and(|first_segment| OPERATOR_ENDPOINTS.contains(&first_segment))
        || request.path == "auth/token/lookup-self";
    // Without a caller, the endpoint needs no token.
    let is_operator = authenticated
        .caller()
        .is_ok_and(|caller| caller.is_none_or(|caller| caller.cached_token.entry.is_root()));
    if is_for_operators && is_operator {
        return None;
    }
    Some(refusal)
}

/// Refuses a request that would change an external system or rotate an engine's key before the
/// import is activated: the source cluster may still manage that system or key.
pub(super) fn refusal_until_activated(routed: &RoutedRequest<'_>) -> Option<ApiError> {
    let row = routed.target?.row?;
    if !row.changes_other_system || routed.request.wants_help {
        return None;
    }
    routed
        .mounts
        .import_state()
        .require_external_changes_allowed()
        .err()
}

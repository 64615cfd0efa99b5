//! Access control on a DR secondary: which endpoints it serves, and to which callers.
//!
//! Invariants
//! - An endpoint is refused, whatever the token, unless it is listed here, works on a sealed node,
//!   or saves a snapshot.
//! - Only a DR operation token or a batch token authenticates. An operation token has no stored
//!   entry: every request checks it against the current keyring. The exception is
//!   [`accepts_service_token`].

use std::net::IpAddr;

use strongroom_kit::{Capabilities, Operation, Placement};

use super::{ApiRequest, route::RoutedRequest};
use crate::{
    audit::AuditError,
    message::error::ApiError,
    ports::replication::{DISABLED_ON_SECONDARY, DrMode},
    state::{
        core::Core,
        token::{self, AuthenticatedCaller},
    },
    sys::{self, LocalNode},
};

/// Patterns below `sys/` that need no token, besides those that a node serves while it is sealed.
const UNAUTHENTICATED_PATTERNS: &[&str] = &[
    "replication/dr/secondary/generate-operation-token/attempt",
    "replication/dr/secondary/generate-operation-token/update",
    "storage/raft/bootstrap/answer",
    "storage/raft/bootstrap/challenge",
];

/// Patterns below `sys/` that operators may use. None of them changes replicated data or returns a
/// secret from it.
const OPERATOR_PATTERNS: &[&str] = &[
    "audit-heads",
    "check",
    "check/node",
    "config/state/sanitized",
    "ha-status",
    "host-info",
    "in-flight-req",
    "key-holders",
    "key-holders/verify",
    "key-status",
    "loggers",
    "loggers/{name}",
    "managed-keys/pkcs11/{name}/test/encrypt",
    "managed-keys/pkcs11/{name}/test/sign",
    "metrics",
    "monitor",
    "nodes",
    "nodes/{+name}",
    "nodes/{+name}/restart-check",
    "nodes/{+name}/unseal-trial",
    "replication/dr/primary/clear-former-primary",
    "replication/dr/primary/demote",
    "replication/dr/secondary/disable",
    "replication/dr/secondary/generate-public-key",
    "replication/dr/secondary/merkle-check",
    "replication/dr/secondary/operation-token/accessors",
    "replication/dr/secondary/operation-token/delete",
    "replication/dr/secondary/operation-token/revoke",
    "replication/dr/secondary/promote",
    "replication/dr/secondary/recover",
    "replication/dr/secondary/reindex",
    "replication/dr/secondary/update-primary",
    "rotate/cluster-ca",
    "rotate/root",
    "rotate/seal",
    "rotate/seal/revert",
    "seal",
    "sealwrap/discard-backups",
    "sealwrap/keys",
    "sealwrap/report",
    "sealwrap/rewrap",
    "step-down",
    "storage/raft/autopilot/configuration",
    "storage/raft/autopilot/state",
    "storage/raft/backup/config",
    "storage/raft/backup/location",
    "storage/raft/backup/location/{name}",
    "storage/raft/backup/new-chain",
    "storage/raft/backup/status",
    "storage/raft/configuration",
    "storage/raft/demote",
    "storage/raft/feature-level",
    "storage/raft/promote",
    "storage/raft/remove-peer",
    "storage/raft/snapshot-auto/config",
    "storage/raft/snapshot-auto/config/{name}",
    "storage/raft/snapshot-auto/location",
    "storage/raft/snapshot-auto/location/{name}",
    "storage/raft/snapshot-auto/run/{name}",
    "storage/raft/snapshot-auto/status/{name}",
    "storage/raft/snapshot-verify",
    "storage/raft/verify",
    "version-history",
];

/// Patterns below `sys/` that replace unseal keys, which are not replicated. Their handlers decide
/// whether key shares suffice without a token.
const UNSEAL_REKEY_PATTERNS: &[&str] = &[
    "rekey/init",
    "rekey/update",
    "rekey/verify",
    "rotate/root/init",
    "rotate/root/update",
    "rotate/root/verify",
];

const DEMOTE: &str = "sys/replication/dr/primary/demote";
const GENERATE_PUBLIC_KEY: &str = "sys/replication/dr/secondary/generate-public-key";
const UPDATE_PRIMARY: &str = "sys/replication/dr/secondary/update-primary";

/// Which callers may use an endpoint on a secondary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecondaryAccess {
    Unauthenticated,
    Operator,
    Disabled,
}

/// Classifies an endpoint. `path` is the full path, so nothing in a child namespace is served.
pub(crate) fn endpoint_access(operation: Operation, path: &str) -> SecondaryAccess {
    let relative_path = path.strip_prefix("sys/");
    let Some(row) =
        relative_path.and_then(|relative_path| sys::TABLE.row(operation, relative_path).ok())
    else {
        return SecondaryAccess::Disabled;
    };
    let saves_snapshot = operation == Operation::Read && row.pattern == "storage/raft/snapshot";
    if row.placement == Placement::ThisNode || UNAUTHENTICATED_PATTERNS.contains(&row.pattern) {
        SecondaryAccess::Unauthenticated
    } else if saves_snapshot || OPERATOR_PATTERNS.contains(&row.pattern) {
        SecondaryAccess::Operator
    } else {
        SecondaryAccess::Disabled
    }
}

/// Like [`endpoint_access`], but a secondary with a Shamir seal also serves its own rekey.
pub(crate) fn endpoint_access_on(
    node: &dyn LocalNode,
    operation: Operation,
    path: &str,
) -> SecondaryAccess {
    let relative_path = path.strip_prefix("sys/");
    if relative_path.is_some_and(|path| UNSEAL_REKEY_PATTERNS.contains(&path))
        && !node.seal_status().recovery_seal
    {
        return SecondaryAccess::Unauthenticated;
    }
    endpoint_access(operation, path)
}

/// The error for an endpoint that a secondary does not serve.
pub(crate) fn disabled_error() -> ApiError {
    ApiError::bad_request(DISABLED_ON_SECONDARY)
}

/// Whether the cluster is a secondary according to this node's applied state.
pub(super) async fn is_dr_secondary(core: &Core, request: &ApiRequest) -> Result<bool, ApiError> {
    let barrier = core.storage().barrier();
    if barrier.dr_role().mode == DrMode::Disabled {
        return Ok(false);
    }
    // A primary's node that cannot decrypt a new keyring must still report metrics, step down and
    // seal.
    if let Err(error) = barrier.catch_up().await
        && (barrier.dr_role().is_secondary()
            || endpoint_access(request.operation, &request.path) == SecondaryAccess::Disabled)
    {
        return Err(error.into());
    }
    Ok(barrier.dr_role().is_secondary())
}

/// The reason to refuse the request before its token is looked up, if there is one.
pub(super) fn refusal(routed: &RoutedRequest<'_>) -> Option<ApiError> {
    let request = routed.request;
    if !routed.is_dr_secondary {
        None
    } else if endpoint_access_on(&**routed.node, request.operation, &request.path)
        == SecondaryAccess::Disabled
    {
        Some(disabled_error())
    } else if request.wrap_ttl.is_some() {
        Some(ApiError::BadRequest(format!(
            "{DISABLED_ON_SECONDARY}: responses cannot be wrapped"
        )))
    } else {
        None
    }
}

/// Whether `token` is a DR operation token according to the keyring that this node uses.
pub(crate) fn is_operation_token(node: &dyn LocalNode, token: &str) -> bool {
    node.dr().is_some_and(|dr| dr.is_operation_token(token))
}

/// The caller that `token` authenticates, if a secondary accepts it from `client`.
pub(crate) async fn authenticate_operator(
    node: &dyn LocalNode,
    core: &Core,
    token: &str,
    client: IpAddr,
) -> Result<Option<AuthenticatedCaller>, ApiError> {
    if is_operation_token(node, token) {
        let accessor = node.dr().and_then(|dr| dr.operation_token_accessor(token));
        return Ok(Some(AuthenticatedCaller::dr_operator(
            core.storage().barrier(),
            token,
            accessor.unwrap_or_default(),
        )));
    }
    if !token::is_batch(token) {
        return Ok(None);
    }
    let caller = core.authenticate_token(token, node.now_ms()).await?;
    Ok(caller.filter(|caller| {
        caller.cached_token.entry.is_batch && caller.cached_token.entry.allows_address(client)
    }))
}

/// Whether the request may use a service token. Scripts written for Vault send one to a demoted
/// primary at two endpoints, neither of which changes the cluster's role or returns its data.
pub(super) fn accepts_service_token(routed: &RoutedRequest<'_>) -> bool {
    [DEMOTE, GENERATE_PUBLIC_KEY].contains(&routed.request.path.as_str())
        && routed.node.dr().is_some_and(|dr| dr.is_demoted())
}

/// A caller who may use `update-primary` may also use `generate-public-key`, whose key the
/// activation token for `update-primary` needs, unless a policy has a rule for that path.
pub(super) fn implied_capabilities(
    routed: &RoutedRequest<'_>,
    caller: &AuthenticatedCaller,
) -> Option<Capabilities> {
    if !routed.is_dr_secondary || routed.request.path != GENERATE_PUBLIC_KEY {
        return None;
    }
    let policies = &caller.effective_policies;
    let granted_at = |path| {
        let path = policies.request_path(routed.namespace, path)?;
        Some(policies.acl.capabilities_for(&path, Operation::Write))
    };
    let is_implied = granted_at(GENERATE_PUBLIC_KEY)? == Capabilities::default()
        && granted_at(UPDATE_PRIMARY)?.contains(Capabilities::UPDATE);
    is_implied.then_some(Capabilities::UPDATE)
}

/// The error for a token that a secondary does not accept.
pub(super) fn not_an_operator_error() -> ApiError {
    let reason = "permission denied: a DR secondary accepts only a DR operation token or a valid \
                  batch token of its primary";
    ApiError::DeniedBecause(reason.to_owned())
}

/// Names the cause if `error` is that no audit device works. A secondary's operator can neither
/// list the devices nor change them.
pub(super) fn explain_audit_failure(routed: &RoutedRequest<'_>, error: ApiError) -> ApiError {
    if !routed.is_dr_secondary || error != ApiError::from(AuditError) {
        return error;
    }
    ApiError::Refused(format!(
        "{AuditError}: a DR secondary uses the audit devices of its primary; the server log names \
         the destination of each device that fails; make one of them accept records from the \
         nodes of this cluster, or add an audit stanza and send SIGHUP, then try again"
    ))
}

/// The capabilities that the policies grant, plus `sudo` where a secondary does not require it.
pub(super) fn effective_capabilities(
    routed: &RoutedRequest<'_>,
    granted: Capabilities,
) -> Capabilities {
    if routed.is_dr_secondary
        && routed
            .request
            .path
            .starts_with("sys/replication/dr/secondary/")
    {
        granted.union(Capabilities::SUDO)
    } else {
        granted
    }
}

#[cfg(test)]
mod tests {
    use strongroom_kit::AuthRequirement;

    use super::*;

    #[test]
    fn listed_patterns_exist_and_only_operator_patterns_require_capabilities() {
        for (patterns, is_open) in [
            (UNAUTHENTICATED_PATTERNS, true),
            (UNSEAL_REKEY_PATTERNS, true),
            (OPERATOR_PATTERNS, false),
        ] {
            for pattern in patterns {
                let rows = sys::TABLE.rows().filter(|row| row.pattern == *pattern);
                let open: Vec<_> = rows
                    .map(|row| {
                        !matches!(
                            row.auth,
                            AuthRequirement::Capability | AuthRequirement::Sudo
                        )
                    })
                    .collect();
                assert!(open.contains(&is_open), "{pattern}");
                assert!(!open.contains(&!is_open), "{pattern}");
            }
        }
    }
}

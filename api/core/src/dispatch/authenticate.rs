//! Stage 2, authenticate: identifies the caller by the request's token.
//!
//! On a DR secondary, an operator is a caller with a DR operation token or a batch token.

use strongroom_kit::AuthRequirement;

use super::{DispatchMode, route::RoutedRequest, secondary, token_use};
use crate::{
    message::error::{ApiError, invalid_token},
    state::token::{self, AuthenticatedCaller, TokenEntry},
};

/// A request whose token has been checked against this node's state.
pub(super) struct AuthenticatedRequest<'a> {
    pub(super) routed: &'a RoutedRequest<'a>,
    /// `Ok(None)`: the endpoint needs no token. `Err`: it needs one, and there is no valid one.
    caller: Result<Option<AuthenticatedCaller>, ApiError>,
}

impl AuthenticatedRequest<'_> {
    /// The caller, or why the request must be refused.
    pub(super) fn caller(&self) -> Result<Option<&AuthenticatedCaller>, &ApiError> {
        self.caller.as_ref().map(Option::as_ref)
    }
}

/// Checks the token as far as the endpoint requires one.
///
/// # Errors
/// Only if the lookup itself fails. A request with an invalid token continues, so that it is
/// audited.
pub(super) async fn authenticate<'a>(
    routed: &'a RoutedRequest<'a>,
) -> Result<AuthenticatedRequest<'a>, ApiError> {
    if let Some(refusal) = secondary::refusal(routed) {
        let caller = Err(refusal);
        return Ok(AuthenticatedRequest { routed, caller });
    }
    let caller = match (routed.mode, routed.auth_requirement()) {
        (DispatchMode::Reject(error), _) => Err(error.clone()),
        _ if routed.request.client.is_kmip() && routed.target.is_none() => {
            Err(routed.no_target_error())
        }
        (_, AuthRequirement::None) => Ok(None),
        (_, AuthRequirement::ValidIfPresent) if routed.request.token.is_none() => Ok(None),
        (_, AuthRequirement::Optional) => Ok(authenticate_token(routed).await?.ok()),
        (
            _,
            AuthRequirement::ValidIfPresent
            | AuthRequirement::AnyToken
            | AuthRequirement::Capability
            | AuthRequirement::Sudo,
        ) => authenticate_token(routed).await?.map(Some),
    };
    Ok(AuthenticatedRequest { routed, caller })
}

/// Looks up the caller. The inner error is the refusal for an endpoint that needs a token; the
/// outer one is a failed lookup.
async fn authenticate_token(
    routed: &RoutedRequest<'_>,
) -> Result<Result<AuthenticatedCaller, ApiError>, ApiError> {
    let RoutedRequest { core, request, .. } = routed;
    let Some(token) = &request.token else {
        return Ok(Err(ApiError::Denied));
    };
    if routed.is_dr_secondary {
        let operator =
            secondary::authenticate_operator(&**routed.node, core, token, request.client.ip());
        let operator = Box::pin(operator).await?;
        if operator.is_some() || !secondary::accepts_service_token(routed) {
            return Ok(operator.ok_or_else(secondary::not_an_operator_error));
        }
    }

    let tokens = core.tokens();
    let timer_guard = super::request_metrics::TOKEN_LOOKUP.start();
    let lookup = tokens.revalidate(core.storage(), token, request.cached_token.as_ref());
    let cached_token = lookup.await?;
    drop(timer_guard);
    let Some(mut cached_token) = cached_token else {
        return Ok(Err(invalid_token()));
    };

    if cached_token.entry.allows_address(request.client.ip()) {
        // An earlier attempt of this request may have consumed the token's last use, even under
        // another leader. The request may then still finish.
        if cached_token.entry.is_used_up() && Box::pin(token_use::is_use_committed(routed)).await? {
            cached_token = cached_token.before_use();
        }
        if let Some(effective_policies) = core
            .effective_policies(&cached_token, routed.now_ms)
            .await?
        {
            return Ok(Ok(AuthenticatedCaller {
                cached_token,
                effective_policies,
            }));
        }
    }
    Box::pin(unusable_token_error(routed, &cached_token.entry))
        .await
        .map(Err)
}

/// The error for a stored token that cannot be used. As in Vault, one that is only used from the
/// wrong address, or whose entity is disabled, is not reported as invalid: logging in again would
/// not help.
async fn unusable_token_error(
    routed: &RoutedRequest<'_>,
    entry: &TokenEntry,
) -> Result<ApiError, ApiError> {
    let is_valid = routed.mounts.exists_and_not_deleting(&entry.namespace)
        && !entry.is_invalidated_by(routed.mounts.import_state())
        && token::is_live(routed.core.storage(), entry, routed.now_ms).await?;
    Ok(if is_valid {
        ApiError::Denied
    } else {
        invalid_token()
    })
}

//! Stage 2, authenticate: who holds the request's token.

use strongroom_kit::Who;

use super::{Mode, route::Routed, secondary, token_use};
use crate::{
    message::error::{ApiError, invalid_token},
    state::token::{self, Caller, TokenEntry},
};

/// A request whose token has been checked against this node's state.
pub(super) struct Authenticated<'a> {
    pub(super) routed: &'a Routed<'a>,
    /// `Ok(None)`: the endpoint needs no token. `Err`: it needs one, and there is no valid one.
    caller: Result<Option<Caller>, ApiError>,
}

impl Authenticated<'_> {
    /// The caller, or why the request must be refused.
    pub(super) fn caller(&self) -> Result<Option<&Caller>, &ApiError> {
        self.caller.as_ref().map(Option::as_ref)
    }
}

/// # Errors
/// Only if storage cannot tell. An invalid token goes on to be audited.
pub(super) async fn authenticate<'a>(
    routed: &'a Routed<'a>,
) -> Result<Authenticated<'a>, ApiError> {
    if let Some(refusal) = secondary::refusal(routed) {
        let caller = Err(refusal);
        return Ok(Authenticated { routed, caller });
    }
    let caller = match (routed.mode, routed.who()) {
        (Mode::Reject(error), _) => Err(error.clone()),
        (_, Who::Anybody) => Ok(None),
        (_, Who::Visitor) if routed.api.token.is_none() => Ok(None),
        (_, Who::Either) => Ok(holder(routed).await?.ok()),
        (_, Who::Visitor | Who::Holder | Who::Capable | Who::Sudo) => {
            holder(routed).await?.map(Some)
        }
    };
    Ok(Authenticated { routed, caller })
}

/// The holder of the request's token, or the refusal if the endpoint needs one.
async fn holder(routed: &Routed<'_>) -> Result<Result<Caller, ApiError>, ApiError> {
    let Routed { core, api, .. } = routed;
    let Some(token) = &api.token else {
        return Ok(Err(ApiError::Denied));
    };
    if routed.on_secondary {
        let operator = secondary::operator(&**routed.node, core, token, api.client.ip());
        let operator = Box::pin(operator).await?;
        return Ok(operator.ok_or_else(secondary::not_an_operator));
    }
    let tokens = core.tokens();
    let timing = super::measure::TOKEN_LOOKUP.start();
    let known = tokens.look_again(core.storage(), token, api.caller.as_ref());
    let known = known.await?;
    drop(timing);
    let Some(mut known) = known else {
        return Ok(Err(invalid_token()));
    };
    if known.entry.is_for(api.client.ip()) {
        // The request that took the last use may still finish, also under another leader.
        if known.entry.is_used_up() && Box::pin(token_use::was_taken(routed)).await? {
            known = known.before_use();
        }
        if let Some(standing) = core.standing(&known, routed.now_ms).await? {
            return Ok(Ok(Caller { known, standing }));
        }
    }
    Box::pin(refusal(routed, &known.entry)).await.map(Err)
}

/// Why a stored token cannot be used. As in Vault, one that is only used from the wrong address, or whose entity is disabled, is not
/// called invalid: logging in again would not help.
async fn refusal(routed: &Routed<'_>, entry: &TokenEntry) -> Result<ApiError, ApiError> {
    let is_valid = routed.mounts.is_alive(&entry.namespace)
        && !entry.is_invalidated_by(&routed.mounts.import.1)
        && token::is_live(routed.core.storage(), entry, routed.now_ms).await?;
    Ok(if is_valid {
        ApiError::Denied
    } else {
        invalid_token()
    })
}

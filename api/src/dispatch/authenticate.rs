//! Authentication: who holds the token of a request.

use std::net::IpAddr;

use super::ApiRequest;
use crate::{
    message::error::ApiError,
    state::{core::Core, rights::Caller, token::Remembered},
};

/// The caller behind the request's token.
pub(super) async fn authenticate(
    core: &Core,
    api: &ApiRequest,
    now_ms: u64,
) -> Result<Caller, ApiError> {
    let token = api.token.as_ref().ok_or(ApiError::Denied)?;
    let known = api.caller.as_ref();
    caller(core, token, known, api.client.ip(), now_ms).await
}

/// The caller behind a token that is used from `address`; `known`: as it was known when the request came in.
pub(super) async fn caller(
    core: &Core,
    token: &str,
    known: Option<&Remembered>,
    address: IpAddr,
    now_ms: u64,
) -> Result<Caller, ApiError> {
    let known = core
        .tokens()
        .look_again(core.storage(), token, known)
        .await?;
    let known = known
        .filter(|known| known.entry.is_for(address))
        .ok_or(ApiError::Denied)?;
    core.caller(known, now_ms).await?.ok_or(ApiError::Denied)
}

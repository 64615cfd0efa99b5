//! `sys/replication/dr/secondary/operation-token/…`: lists and revokes DR operation tokens.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, KeyList, Placement, Response, Secret, list, time::format_timestamp,
    write,
};

use super::{changed, secondary::DrOperationTokenRequest};
use crate::sys::{Sys, SysContext};

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    let all = [
        list ("replication/dr/secondary/operation-token/accessors", list_tokens,  "Lists the accessors of the valid DR operation tokens"),
        write("replication/dr/secondary/operation-token/delete",    delete_token, "Invalidates the DR operation token that authorizes this request").not_idempotent(),
        write("replication/dr/secondary/operation-token/revoke",    revoke,       "Revokes one DR operation token by its accessor, or all of them").not_idempotent(),
    ];
    all.into_iter().map(|endpoint| endpoint.runs_on(Placement::Leader)).collect()
}

#[derive(Serialize, JsonSchema)]
struct OperationTokenInfo {
    /// When the token expires, in RFC 3339 format. Null below feature level 3, where it does not.
    expire_time: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct ListOperationTokensResponse {
    /// The accessors of the tokens.
    keys: Vec<String>,
    /// The details of each token, by accessor.
    key_info: BTreeMap<String, OperationTokenInfo>,
}

async fn list_tokens(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<ListOperationTokensResponse>, Failure> {
    let sys = cx.engine;
    let mut key_info = BTreeMap::new();
    for token in sys.dr()?.operation_tokens(sys.deadline).await? {
        let expire_time = token.expires_ms.and_then(format_timestamp);
        key_info.insert(token.accessor, OperationTokenInfo { expire_time });
    }
    let Data(KeyList { keys }) = KeyList::or_not_found(key_info.keys().cloned().collect())?;
    Ok(Data(ListOperationTokensResponse { keys, key_info }))
}

async fn delete_token(cx: SysContext<'_>, _: DrOperationTokenRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let token = sys.token.as_ref().map_or("", |token| token.as_str());
    if !sys.dr()?.is_operation_token(token) {
        return Err(Failure::bad_request(
            "the request's token is not a DR operation token of this cluster, so it cannot be deleted here",
        ));
    }
    sys.dr()?
        .delete_operation_token(token, sys.deadline)
        .await?;
    Ok(changed(sys, Vec::new()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RevokeOperationTokensRequest {
    /// A DR operation token, or a batch token of the primary. Defaults to the request's token.
    #[serde(rename = "dr_operation_token")]
    _token: Secret,
    /// The accessor of the token to revoke. Required unless `all` is set.
    accessor: String,
    /// Whether to revoke all DR operation tokens, including one that authorizes this request.
    all: bool,
}

async fn revoke(
    cx: SysContext<'_>,
    request: RevokeOperationTokensRequest,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    let accessor = Some(request.accessor.as_str()).filter(|accessor| !accessor.is_empty());
    if accessor.is_some() == request.all {
        return Err(Failure::bad_request("set either accessor or all=true"));
    }
    let count = sys
        .dr()?
        .revoke_operation_tokens(accessor, sys.deadline)
        .await?;
    let response = changed(sys, Vec::new());
    if count == 0 && accessor.is_some() {
        return Err(Failure::bad_request(
            "no DR operation token has this accessor",
        ));
    }
    Ok(response)
}

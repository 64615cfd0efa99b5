//! `sys/replication/dr/primary/…`.
//!
//! `SHARED` is the prefix (`re`) that these paths share with other endpoints. `COPIES_DATA` and the
//! like list Vault's operations with the same effect, which a policy must also allow if only a
//! wildcard matches the endpoint.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, Placement, Response, Seconds, Secret, encoding, write,
};
use strongroom_responses::envelope::WrapInfo;
use strongroom_responses::replication::ActivationTokenResponse;

use super::{COPIES_DATA, REMOVES_REPLICA, SHARED, STOPS_SERVING, changed};
use crate::{
    ports::replication::SecondaryTokenRequest,
    state::token,
    sys::{Sys, SysContext},
};

/// Seconds within which an activation token must be used, by default.
const DEFAULT_TTL: u64 = 30 * 60;
/// The maximum TTL of an activation token in seconds, which equals the default maximum of ordinary
/// tokens.
const MAX_TTL: u64 = 768 * 3600;
const ONLY_REMOTE_AUDIT: &str = "every audit device is a network socket: a secondary uses the same devices, and cannot be promoted while \
    it reaches none of them; also enable a file device";

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    let all = [
        write("replication/dr/primary/enable",           enable,          "Makes the cluster a DR primary")
            .vault_equivalents(SHARED, COPIES_DATA),
        write("replication/dr/primary/disable",          disable,         "Ends DR replication on a primary, and forgets its secondaries")
            .vault_equivalents(SHARED, REMOVES_REPLICA),
        write("replication/dr/primary/demote",           demote,          "Makes a DR primary a secondary, which stops serving clients at once")
            .vault_equivalents(SHARED, STOPS_SERVING),
        write("replication/dr/primary/resume",           resume,          "Makes a fenced DR primary serve clients, without waiting for its secondaries")
            .vault_equivalents(SHARED, STOPS_SERVING),
        write("replication/dr/primary/clear-former-primary", clear_former_primary, "Stops reporting this cluster's promotion to a former primary that is lost permanently")
            .vault_equivalents(SHARED, REMOVES_REPLICA),
        write("replication/dr/primary/secondary-token",  secondary_token, "Issues a single-use activation token, which grants a secondary a copy of all data").response_schema::<ActivationTokenResponse>()
            .vault_equivalents(SHARED, COPIES_DATA),
        write("replication/dr/primary/revoke-secondary", revoke,          "Disconnects a secondary, and invalidates its credentials or its activation token")
            .vault_equivalents(SHARED, REMOVES_REPLICA),
        write("replication/dr/primary/check-secondary",  check_secondary, "Tests that the leader reaches the cluster port of a secondary, as it must after a switchover")
            .vault_equivalents(SHARED, STOPS_SERVING),
    ];
    all.into_iter().map(|endpoint| endpoint.runs_on(Placement::Leader).sudo().not_idempotent()).collect()
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct EnableRequest {
    /// The address that secondaries connect to, such as that of a TCP load balancer in front of the
    /// cluster port. Defaults to the `cluster_addr` of every node.
    primary_cluster_addr: String,
}

async fn enable(cx: SysContext<'_>, request: EnableRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let mut warnings = Vec::new();
    if sys.core()?.audit().has_only_remote_devices() {
        warnings.push(ONLY_REMOTE_AUDIT.to_owned());
    }
    sys.dr()?
        .enable_primary(&request.primary_cluster_addr, sys.deadline)
        .await?;
    Ok(changed(sys, warnings))
}

async fn disable(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let sys = cx.engine;
    sys.dr()?.disable_primary(sys.deadline).await?;
    Ok(changed(sys, Vec::new()))
}

async fn demote(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let sys = cx.engine;
    sys.dr()?.demote(sys.deadline).await?;
    Ok(changed(sys, Vec::new()))
}

async fn resume(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let sys = cx.engine;
    sys.dr()?.resume(sys.deadline).await?;
    Ok(changed(sys, Vec::new()))
}

async fn clear_former_primary(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let sys = cx.engine;
    sys.dr()?.clear_former_primary(sys.deadline).await?;
    Ok(changed(sys, Vec::new()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["id"]))]
struct TokenRequest {
    /// A name for the secondary, by which it is shown and revoked.
    id: String,
    /// The time within which the activation token must be used, at most `768h`. Without
    /// `secondary_public_key`, a shorter `X-Vault-Wrap-TTL` lowers it.
    #[schemars(extend("default" = "30m"))]
    ttl: Seconds,
    /// The key from `sys/replication/dr/secondary/generate-public-key` on the secondary. With it,
    /// only that cluster can use the activation token, which is returned in `data.token` instead of
    /// `wrap_info.token`.
    secondary_public_key: String,
    /// Whether a primary with an HSM may send its data to a secondary that has no HSM, or that has
    /// a break-glass key.
    allow_without_hsm: bool,
}

async fn secondary_token(cx: SysContext<'_>, request: TokenRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let mut ttl = request.ttl.or(DEFAULT_TTL);
    let public_key = encoding::trimmed(&request.secondary_public_key);
    if ttl > MAX_TTL {
        return Err(Failure::bad_request("ttl must be at most 768h"));
    }
    if request.id.trim() != request.id {
        return Err(Failure::bad_request(
            "id must not begin or end with whitespace",
        ));
    }
    if public_key.is_empty() {
        if !request.secondary_public_key.is_empty() {
            return Err(Failure::bad_request(
                "secondary_public_key must not be blank",
            ));
        }
        // The activation token is returned in `wrap_info`, like a wrapping token, so it must obey
        // the wrapping TTL, which a policy may limit.
        ttl = ttl.min(sys.wrap_ttl.unwrap_or(ttl));
    }

    let wanted = SecondaryTokenRequest {
        id: request.id,
        ttl,
        public_key: public_key.to_owned(),
        allow_without_hsm: request.allow_without_hsm,
    };
    let token = Secret::from(sys.dr()?.secondary_token(wanted, sys.deadline).await?);
    sys.mark_changed_outside_command();

    if !public_key.is_empty() {
        return Response::from_data(&ActivationTokenResponse { token });
    }
    sys.set_wrap_info(WrapInfo {
        token,
        accessor: String::new(),
        ttl,
        creation_time: token::format_timestamp(cx.request.now_ms).unwrap_or_default(),
        creation_path: format!("sys/{}", cx.request.path),
        wrapped_accessor: String::new(),
    });
    Ok(Response::default())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["id"]))]
struct RevokeRequest {
    /// The name that the secondary's activation token was issued for.
    id: String,
}

async fn revoke(cx: SysContext<'_>, request: RevokeRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    sys.dr()?
        .revoke_secondary(&request.id, sys.deadline)
        .await?;
    Ok(changed(sys, Vec::new()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["id", "addresses"]))]
struct CheckSecondaryRequest {
    /// The name that the secondary's activation token was issued for.
    id: String,
    /// The secondary's cluster addresses, as `https://host:port` or `host:port`.
    addresses: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct CheckSecondaryResponse {
    /// The cause for each address at which no node of this secondary responded.
    unreachable: BTreeMap<String, String>,
}

async fn check_secondary(
    cx: SysContext<'_>,
    request: CheckSecondaryRequest,
) -> Result<Data<CheckSecondaryResponse>, Failure> {
    let sys = cx.engine;
    let unreachable = sys
        .dr()?
        .check_secondary(&request.id, &request.addresses, sys.deadline)
        .await?;
    Ok(Data(CheckSecondaryResponse { unreachable }))
}

//! `sys/replication/dr/secondary/…`.
//!
//! On a secondary the pipeline has already made `dr_operation_token` the request's token. The field
//! is declared here for the generated API reference.
//!
//! `SHARED` is the prefix (`re`) that these paths share with other endpoints. `REPLACES_DATA` and
//! the like list Vault's operations with the same effect, which a policy must also allow if only a
//! wildcard matches the endpoint.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Data, Endpoint, Failure, Placement, Response, Secret, UnsupportedField, encoding, write,
};
use strongroom_responses::replication::PublicKeyResponse;

use super::{REMOVES_REPLICA, REPLACES_DATA, SHARED, changed};
use crate::sys::{Sys, SysContext};

const PRIMARY_API_UNUSED_REASON: &str = "the secondary connects only to the cluster port of the primary, with the CA in the activation token";
const IGNORED_PRIMARY_API_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("primary_api_addr", PRIMARY_API_UNUSED_REASON),
    UnsupportedField::ignored("ca_file", PRIMARY_API_UNUSED_REASON),
    UnsupportedField::ignored("ca_path", PRIMARY_API_UNUSED_REASON),
];

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    let all = [
        write("replication/dr/secondary/generate-public-key",    public_key,     "Generates the key pair for this cluster's next activation, and returns the public key").sudo()
            .vault_equivalents(SHARED, REPLACES_DATA),
        write("replication/dr/secondary/enable",                 enable,         "Makes the cluster a DR secondary, which replaces all its data with the primary's").sudo().unsupported(IGNORED_PRIMARY_API_FIELDS)
            .vault_equivalents(SHARED, REPLACES_DATA),
        write("replication/dr/secondary/promote",                promote,        "Makes a DR secondary the primary")
            .vault_equivalents(SHARED, REPLACES_DATA),
        write("replication/dr/secondary/update-primary",         update_primary, "Gives a DR secondary another primary, or other addresses of its primary").unsupported(IGNORED_PRIMARY_API_FIELDS)
            .vault_equivalents(SHARED, REPLACES_DATA),
        write("replication/dr/secondary/disable",                disable,        "Ends DR replication on a secondary, which then serves the data that it has")
            .vault_equivalents(SHARED, REMOVES_REPLICA),
    ];
    all.into_iter().map(|endpoint| endpoint.runs_on(Placement::Leader).not_idempotent()).collect()
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct DrOperationTokenRequest {
    /// On a DR secondary, a DR operation token or a batch token of the primary. Defaults to the
    /// request's token.
    #[serde(rename = "dr_operation_token")]
    _token: Secret,
}

async fn public_key(
    cx: SysContext<'_>,
    _: DrOperationTokenRequest,
) -> Result<Data<PublicKeyResponse>, Failure> {
    let sys = cx.engine;
    let secondary_public_key = sys.dr()?.generate_public_key(sys.deadline).await?;
    sys.mark_changed_outside_command();
    Ok(Data(PublicKeyResponse {
        secondary_public_key,
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["token"]))]
struct EnableRequest {
    /// The activation token from `sys/replication/dr/primary/secondary-token` on the primary.
    token: Secret,
}

async fn enable(cx: SysContext<'_>, request: EnableRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let token = encoding::trimmed(request.token.reveal());
    sys.dr()?.enable_secondary(token, sys.deadline).await?;
    Ok(changed(sys, Vec::new()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PromoteRequest {
    /// A DR operation token, or a batch token of the primary. Defaults to the request's token.
    #[serde(rename = "dr_operation_token")]
    _token: Secret,
    /// The address that secondaries connect to after the promotion. Defaults to the `cluster_addr`
    /// of every node.
    primary_cluster_addr: String,
    /// Whether to promote without waiting for the primary's last writes, and even if another
    /// cluster has already been promoted.
    force: bool,
}

async fn promote(cx: SysContext<'_>, request: PromoteRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let audit_warning = sys.core()?.audit().coverage().warning();
    let warnings = sys
        .dr()?
        .promote(&request.primary_cluster_addr, request.force, sys.deadline)
        .await?;
    let response = changed(sys, warnings);
    Ok(match audit_warning {
        Some(warning) => response.with_header_warning(&warning),
        None => response,
    })
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UpdatePrimaryRequest {
    /// A DR operation token, or a batch token of the primary. Defaults to the request's token.
    #[serde(rename = "dr_operation_token")]
    _token: Secret,
    /// An activation token from the new primary. Required unless `update_primary_addrs` is set.
    token: Secret,
    /// The cluster addresses to connect to, as `https://host:port` or `host:port`.
    update_primary_addrs: Vec<String>,
    /// Whether to follow a primary at an earlier epoch, which undoes a promotion and discards the
    /// writes made after it. Also allows addresses at which the primary does not respond.
    force: bool,
}

async fn update_primary(
    cx: SysContext<'_>,
    request: UpdatePrimaryRequest,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    let token = encoding::trimmed(request.token.reveal());
    let dr = sys.dr()?;
    let addresses = &request.update_primary_addrs;
    if request.force {
        dr.force_update_primary(token, addresses, sys.deadline)
            .await?;
    } else {
        dr.update_primary(token, addresses, sys.deadline).await?;
    }
    Ok(changed(sys, Vec::new()))
}

async fn disable(cx: SysContext<'_>, _: DrOperationTokenRequest) -> Result<Response, Failure> {
    let sys = cx.engine;
    let warnings = sys.dr()?.disable_secondary(sys.deadline).await?;
    Ok(changed(sys, warnings))
}

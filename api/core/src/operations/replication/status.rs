//! The status of replication, which every node reports without a token, sealed or not.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, Placement, read};

use crate::{
    ports::replication::{DrMode, DrStatus},
    sys::{Sys, SysContext},
};

const DISABLED: &str = "disabled";
const KEY_DECRYPTION_TIMEOUT: Duration = Duration::from_secs(2);

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    let all = [
        read("replication/status",             both,        "Returns the status of DR and performance replication"),
        read("replication/dr/status",          dr,          "Returns the status of DR replication; only `mode` if it is disabled").response_schema::<EnabledResponse>(),
        read("replication/performance/status", performance, "Reports that performance replication is disabled"),
    ];
    all.into_iter().map(|endpoint| endpoint.unauthenticated().runs_on(Placement::ThisNode)).collect()
}

#[derive(Serialize, JsonSchema)]
struct ModeResponse {
    /// `disabled`, or `unknown` for DR replication on a sealed node.
    mode: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct EnabledResponse {
    #[serde(flatten)]
    status: DrStatus,
    /// An alias of `last_wal`, for compatibility with Vault.
    last_dr_wal: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum DrResponse {
    Enabled(Box<EnabledResponse>),
    Inactive(ModeResponse),
}

#[derive(Serialize, JsonSchema)]
struct StatusResponse {
    /// `disabled` if there is no replication, and `unknown` on a sealed node. Omitted if DR
    /// replication is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<&'static str>,
    /// The status of DR replication, as at `sys/replication/dr/status`.
    dr: DrResponse,
    /// The status of performance replication, which is always disabled.
    performance: ModeResponse,
}

async fn dr_response(sys: &Sys) -> DrResponse {
    // A node that has just received a full copy is still decrypting the keyring that came with it,
    // so `core_soon` waits briefly for that.
    let core = sys
        .node
        .core_soon(Instant::now() + KEY_DECRYPTION_TIMEOUT)
        .await;
    let status = match sys.node.dr() {
        _ if core.is_none() => None,
        Some(dr) => dr.status().await,
        None => Some(DrStatus::default()),
    };
    match status {
        Some(status) if status.mode != DrMode::Disabled => {
            DrResponse::Enabled(Box::new(EnabledResponse {
                last_dr_wal: status.last_wal,
                status,
            }))
        }
        Some(_) => DrResponse::Inactive(ModeResponse { mode: DISABLED }),
        None => DrResponse::Inactive(ModeResponse { mode: "unknown" }),
    }
}

/// Never fails: `vault debug` stops collecting everything at the first error from here.
async fn both(cx: SysContext<'_>, (): ()) -> Result<Data<StatusResponse>, Failure> {
    let dr = dr_response(cx.engine).await;
    let mode = match &dr {
        DrResponse::Enabled(_) => None,
        DrResponse::Inactive(inactive) => Some(inactive.mode),
    };
    Ok(Data(StatusResponse {
        mode,
        dr,
        performance: ModeResponse { mode: DISABLED },
    }))
}

async fn dr(cx: SysContext<'_>, (): ()) -> Result<Data<DrResponse>, Failure> {
    Ok(Data(dr_response(cx.engine).await))
}

async fn performance(_: SysContext<'_>, (): ()) -> Result<Data<ModeResponse>, Failure> {
    Ok(Data(ModeResponse { mode: DISABLED }))
}

//! The status of replication, which every node reports without a token, sealed or not.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, Placement, read};
use strongroom_responses::replication::{DrPeerResponse, DrStatusResponse};

use crate::{
    ports::replication::{DrMode, DrPeer, DrSealProtection, DrStatus},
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
    #[schemars(with = "DrStatus")]
    status: DrStatusResponse,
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

// Both conversions destructure without `..`, so a field that is added to only one type fails to
// compile.
impl From<DrStatus> for DrStatusResponse {
    fn from(status: DrStatus) -> Self {
        let DrStatus {
            mode,
            state,
            cluster_id,
            epoch,
            last_wal,
            last_remote_wal,
            primary_cluster_addr,
            known_secondaries,
            secondaries,
            secondary_id,
            connection_state,
            known_primary_cluster_addrs,
            primaries,
            promotable,
            drained,
            lag_ms,
            synced_records,
            superseded,
            former_primary_unconfirmed,
            last_error,
            seal_protection,
            last_verified,
            last_mismatch,
            verifying,
            verification_error,
            operation_tokens,
            fenced,
            problems,
            recommended_action,
            replaced_snapshots,
            rotations_postponed,
            lacks_audit_device,
        } = status;

        Self {
            mode: variant_name(mode),
            state: variant_name(state),
            cluster_id,
            epoch,
            last_wal,
            last_remote_wal,
            primary_cluster_addr,
            known_secondaries,
            secondaries: secondaries.into_iter().map(Into::into).collect(),
            secondary_id,
            connection_state,
            known_primary_cluster_addrs,
            primaries: primaries.into_iter().map(Into::into).collect(),
            promotable,
            drained,
            lag_ms,
            synced_records,
            superseded,
            former_primary_unconfirmed,
            last_error,
            seal_protection: protection_name(seal_protection),
            last_verified,
            last_mismatch,
            verifying,
            verification_error,
            operation_tokens,
            fenced,
            problems,
            recommended_action,
            replaced_snapshots,
            rotations_postponed,
            lacks_audit_device,
        }
    }
}

impl From<DrPeer> for DrPeerResponse {
    fn from(peer: DrPeer) -> Self {
        let DrPeer {
            node_id,
            api_address,
            cluster_address,
            connection_status,
            last_heartbeat,
            last_remote_wal,
            lag_ms,
            seal_protection,
            has_weaker_seal,
            lacks_audit_device,
            last_verified,
            recovery_keys_unconfirmed,
        } = peer;

        Self {
            node_id,
            api_address,
            cluster_address,
            connection_status: variant_name(connection_status),
            last_heartbeat,
            last_remote_wal,
            lag_ms,
            seal_protection: protection_name(seal_protection),
            has_weaker_seal,
            lacks_audit_device,
            last_verified,
            recovery_keys_unconfirmed,
        }
    }
}

/// The name that a unit variant has in JSON.
fn variant_name(variant: impl Serialize) -> String {
    let name = serde_json::to_value(variant).unwrap_or_default();
    name.as_str().unwrap_or_default().to_owned()
}

fn protection_name(protection: DrSealProtection) -> Option<String> {
    (protection != DrSealProtection::Unknown).then(|| variant_name(protection))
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
                status: status.into(),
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The schema of the response is that of [`DrStatus`], and the CLI decodes it as one.
    #[test]
    fn the_response_serializes_to_the_same_json_as_dr_status() {
        let peer = DrPeer {
            seal_protection: DrSealProtection::BreakGlass,
            has_weaker_seal: true,
            recovery_keys_unconfirmed: true,
            ..DrPeer::default()
        };
        let with_optional_fields = DrStatus {
            secondaries: vec![peer, DrPeer::default()],
            seal_protection: DrSealProtection::Hsm,
            problems: Some(Vec::new()),
            ..DrStatus::default()
        };
        for status in [DrStatus::default(), with_optional_fields] {
            assert_eq!(json!(DrStatusResponse::from(status.clone())), json!(status));
        }
    }
}

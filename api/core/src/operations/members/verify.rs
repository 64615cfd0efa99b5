//! `sys/storage/raft/verify`: verifies the storage of every node on demand.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Seconds, write};

use crate::{
    ports::integrity::ClusterIntegrityReport,
    sys::{Sys, SysContext},
};

/// The part of the request's time that is reserved for the response.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // Runs on any node, because it is needed most when the leader is damaged or missing.
        write("storage/raft/verify", verify_storage, "Verifies the checksums of all data on every node, and compares the digests of their states").read_only().with_side_effects().sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct VerifyStorageRequest {
    /// Whether each node limits its reads to its `scrub_rate`. By default, nodes read as fast as
    /// they can.
    throttle: bool,
    /// How long to wait for the nodes. Defaults to the listener's `max_request_duration`, which is
    /// also the maximum.
    timeout: Option<Seconds>,
}

async fn verify_storage(
    cx: SysContext<'_>,
    params: VerifyStorageRequest,
) -> Result<Data<ClusterIntegrityReport>, Failure> {
    let now = Instant::now();
    let remaining = cx.engine.deadline.saturating_duration_since(now);
    let max_timeout = remaining.saturating_sub(RESPONSE_MARGIN).max(remaining / 2);
    let timeout = match params.timeout {
        None | Some(Seconds(0)) => max_timeout,
        Some(Seconds(seconds)) => max_timeout.min(Duration::from_secs(seconds)),
    };
    let verification = cx
        .engine
        .node
        .cluster()
        .verify_storage(params.throttle, now + timeout);
    Ok(Data(verification.await?))
}

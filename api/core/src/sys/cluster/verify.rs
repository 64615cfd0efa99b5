//! `sys/storage/raft/verify`: has every node check its storage now.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Seconds, write};

use crate::{
    ports::integrity::Verification,
    sys::{At, Sys},
};

/// The part of the request's time that is reserved for the response.
const RESPONSE_TIME: Duration = Duration::from_secs(2);

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // On any node: it is needed most when the leader is damaged or missing.
        write("storage/raft/verify", verify, "Verifies the checksums of all data on every node, and compares the digests of their states").only_reads().with_effects().sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct VerifyRequest {
    /// Whether each node limits its reads to its `scrub_rate`. By default, nodes read as fast as they can.
    throttle: bool,
    /// How long to wait for the nodes. Defaults to the listener's `max_request_duration`, which is also the maximum.
    timeout: Option<Seconds>,
}

async fn verify(cx: At<'_>, request: VerifyRequest) -> Result<Data<Verification>, Failure> {
    let now = Instant::now();
    let remaining = cx.engine.deadline.saturating_duration_since(now);
    let longest = remaining.saturating_sub(RESPONSE_TIME).max(remaining / 2);
    let timeout = match request.timeout {
        None | Some(Seconds(0)) => longest,
        Some(Seconds(seconds)) => longest.min(Duration::from_secs(seconds)),
    };
    let verification = cx
        .engine
        .node
        .cluster()
        .verify_storage(request.throttle, now + timeout);
    Ok(Data(verification.await?))
}

//! Converts Raft's verification result for the API.

use std::time::Instant;

use strongroom_core::integrity::{ClusterIntegrityReport, NodeVerification};
use strongroom_raft::{Raft, VerifySpeed};

pub(super) async fn verify(
    raft: &Raft,
    throttle: bool,
    deadline: Instant,
) -> ClusterIntegrityReport {
    let speed = if throttle {
        VerifySpeed::Throttled
    } else {
        VerifySpeed::Full
    };
    let result = raft.verify(speed, deadline).await;
    let nodes = result.members.iter().map(|member| NodeVerification {
        node_id: member.name.clone(),
        voter: member.voter,
        status: member.status.as_str(),
        detail: member.detail.clone(),
        digest: member.digest.map(hex::encode),
        scrubbed_bytes: member.scrubbed_bytes,
    });
    ClusterIntegrityReport {
        healthy: result.is_healthy(),
        index: result.index,
        nodes: nodes.collect(),
    }
}

//! `merkle-check`: compares the data of a secondary with its primary's. The name is Vault's; there
//! is no Merkle tree.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, Placement, write};

use super::secondary::DrOperationTokenRequest;
use crate::{
    ports::{ClusterError, replication::DrVerificationResult},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    let all = [
        write("replication/merkle-check",              verify, "Compares the data of every DR secondary with this primary's; one that differs gets a full copy"),
        write("replication/dr/secondary/merkle-check", verify, "Compares this DR secondary's data with its primary's; if it differs, a full copy replaces it"),
    ];
    all.into_iter().map(|endpoint| endpoint.runs_on(Placement::Leader).not_idempotent()).collect()
}

/// The result of comparing a secondary's data with the primary's, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum MerkleCheckResult {
    Equal,
    InProgress,
    Different,
}

#[derive(Serialize, JsonSchema)]
struct MerkleCheckResponse {
    /// The worst result of any secondary. After `in-progress`, the comparison continues, and
    /// `sys/replication/dr/status` shows its result.
    result: MerkleCheckResult,
    /// The result of each secondary, by its ID.
    secondaries: BTreeMap<String, MerkleCheckResult>,
}

async fn verify(
    cx: SysContext<'_>,
    _: DrOperationTokenRequest,
) -> Result<Data<MerkleCheckResponse>, Failure> {
    let sys = cx.engine;
    let mut secondaries = BTreeMap::new();
    for (id, result) in sys.dr()?.verify(sys.deadline).await? {
        let result = match result {
            DrVerificationResult::Equal => MerkleCheckResult::Equal,
            DrVerificationResult::InProgress => MerkleCheckResult::InProgress,
            DrVerificationResult::Different => MerkleCheckResult::Different,
            DrVerificationResult::Failed(why) => {
                let message = format!("comparing the data of the secondary {id:?} failed: {why}");
                return Err(ClusterError::Unavailable(message).into());
            }
        };
        secondaries.insert(id, result);
    }
    let result = secondaries.values().copied().max();
    let result = result.ok_or_else(|| Failure::bad_request("there is no DR secondary"))?;
    Ok(Data(MerkleCheckResponse {
        result,
        secondaries,
    }))
}

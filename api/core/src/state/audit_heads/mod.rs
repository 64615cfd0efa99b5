//! The heads of the nodes' audit logs, as the cluster stores them.
//!
//! Each commit of a run is a value of its own, which is never changed. Nodes therefore write
//! without preconditions, a restore keeps the union of two states' heads, and a backup grows by a
//! few hundred bytes a minute. The heads are replicated, so a promoted DR site can verify the logs
//! of a primary that is lost.

mod thinning;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use strongroom_kit::{Feature, response::to_json_bytes, time::rfc3339};
use strongroom_responses::audit::{AuditHead, AuditHeadsResponse, AuditRun};

use self::thinning::HeadName;
use super::core::Core;
use crate::{
    audit::{AuditChains, ChainHead, RunProgress},
    message::error::ApiError,
    ports::{BarrierError, RequestId},
    storage::{Batch, Layer, MAX_LISTED, ReadSetGuard, Storage, StorageError},
};

pub(crate) const AUDIT_HEADS_FOLDER: &str = "sys/audit-heads";
/// With [`thinning::MAX_DELETIONS`], this keeps a command far below `max_entry_size`.
const MAX_RUNS_PER_COMMIT: usize = 32;

fn head_path(name: &HeadName) -> String {
    format!("{AUDIT_HEADS_FOLDER}/{name}")
}

async fn list_names(storage: &Storage) -> Result<Vec<HeadName>, StorageError> {
    let names = storage.list_up_to(AUDIT_HEADS_FOLDER, MAX_LISTED).await?;
    Ok(names.iter().filter_map(|it| HeadName::parse(it)).collect())
}

/// Whether the cluster can store heads now.
#[must_use]
pub fn can_store_heads(core: &Core) -> bool {
    let storage = core.storage();
    storage.feature_level() >= Feature::AuditHeads.level()
        && !storage.barrier().dr_role().is_secondary()
}

/// Stores the heads that have changed, and thins the old ones of all nodes in the same command.
/// Works on any node. Writes nothing if no head has changed, or unless [`can_store_heads`].
///
/// # Errors
/// When the cluster accepts no write until `deadline`. The heads then stay pending.
pub async fn commit_heads(
    core: &Core,
    chains: &AuditChains,
    deadline: Instant,
) -> Result<(), ApiError> {
    let _guard = chains.commit_lock.lock().await;
    if !chains.has_pending() || !can_store_heads(core) {
        return Ok(());
    }

    let mut batch = Batch::default();
    // Damaged names must not keep new heads from being stored.
    match list_names(core.storage()).await {
        Ok(names) => {
            let plan = thinning::plan(names, chains.now_ms());
            batch.deletes(plan.deleted.iter().map(head_path));
            if let Some(marker) = &plan.marker {
                batch.put(head_path(marker), Vec::new(), Layer::Barrier);
            }
        }
        Err(error) => tracing::debug!(%error, "listing the heads of the audit logs failed"),
    }

    let mut pending = chains.pending();
    pending.truncate(MAX_RUNS_PER_COMMIT);
    for run in &pending {
        let name = HeadName {
            run_id: run.run_id.clone(),
            sequence: run.sequence,
            time_ms: run.progress.last.time_ms,
        };
        let json = to_json_bytes(&run.progress)?.to_vec();
        batch.put(head_path(&name), json, Layer::Barrier);
    }
    // `guarded` storage sends its commands to the leader.
    let guard = Arc::new(ReadSetGuard::new(Vec::new()));
    let storage = core.storage().guarded(guard);
    storage
        .commit(batch, &RequestId::random(), deadline)
        .await?;
    chains.confirm(&pending);
    Ok(())
}

/// All stored heads.
pub(crate) async fn read_heads(storage: &Storage) -> Result<AuditHeadsResponse, StorageError> {
    let mut response = AuditHeadsResponse {
        is_dr_secondary: storage.barrier().dr_role().is_secondary(),
        ..AuditHeadsResponse::default()
    };
    let mut names = list_names(storage).await?;
    names.sort_unstable();

    let mut runs = Vec::new();
    for commits in names.chunk_by(|first, second| first.run_id == second.run_id) {
        let mut run = AuditRun::default();
        let mut heads = BTreeMap::new();
        for name in commits {
            tokio::task::coop::consume_budget().await;
            if name.is_marker() {
                response.discarded_until = rfc3339(name.time_ms);
                continue;
            }
            match read_progress(storage, name).await {
                Ok(Some(progress)) => {
                    run.node = progress.node;
                    run.device = progress.device + "/";
                    run.is_closed = progress.is_closed;
                    let all = [progress.start, progress.resumed, progress.last];
                    heads.extend(all.map(|head| (head.number, head)));
                }
                // It has just been thinned.
                Ok(None) => {}
                Err(StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)) => {
                    response.unreadable += 1;
                }
                Err(error) => return Err(error),
            }
        }
        if let Some(start_ms) = heads.values().next().map(|start| start.time_ms) {
            run.heads = heads.into_values().map(to_response).collect();
            runs.push((start_ms, run));
        }
    }
    runs.sort_by_key(|(start_ms, _)| *start_ms);
    response.runs = runs.into_iter().map(|(_, run)| run).collect();
    Ok(response)
}

async fn read_progress(
    storage: &Storage,
    name: &HeadName,
) -> Result<Option<RunProgress>, StorageError> {
    let entry = storage.get(&head_path(name), Layer::Barrier).await?;
    entry.map(|it| it.to_record("audit head")).transpose()
}

fn to_response(head: ChainHead) -> AuditHead {
    AuditHead {
        number: head.number,
        hash: head.hash,
        time: rfc3339(head.time_ms),
    }
}

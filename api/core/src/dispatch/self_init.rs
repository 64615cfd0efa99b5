//! What the requests of a self-initialization must not do. A failed one is discarded, and nobody
//! sees its responses.

use super::{node_local::is_node_local, route::RoutedRequest, unknown_fields};
use crate::message::error::ApiError;

/// Prefixes of the writes that change keys, members or the whole data.
const CLUSTER_OPERATIONS: [&str; 14] = [
    "sys/generate-root",
    "sys/import",
    "sys/rekey",
    "sys/replication",
    "sys/rotate",
    "sys/sealwrap/discard",
    "sys/sealwrap/rewrap",
    "sys/step-down",
    "sys/storage/raft/bootstrap",
    "sys/storage/raft/configuration",
    "sys/storage/raft/demote",
    "sys/storage/raft/promote",
    "sys/storage/raft/remove-peer",
    "sys/storage/raft/snapshot-auto/snapshot-load",
];

/// Also notes the credentials that the request supplies.
pub(super) fn refusal(routed: &RoutedRequest<'_>) -> Option<ApiError> {
    let request = routed.request;
    routed.core.self_initialization()?.note(&request.fields);
    let row = routed.target?.row?;
    let is_cluster_operation = request.operation.is_write()
        && !request.path.ends_with("/config")
        && CLUSTER_OPERATIONS
            .iter()
            .any(|prefix| request.path.starts_with(prefix));
    let reason = if row.changes_other_system && row.has_effects {
        "it changes another system, which could not be undone if a later request failed"
    } else if is_cluster_operation
        || is_node_local(request.operation, &request.path, &request.headers)
    {
        "it operates on the cluster's keys, nodes or snapshots"
    } else {
        // Nobody would see a warning, and a misspelled field may have been a restriction.
        let unknown = unknown_fields::find(row, &request.fields);
        return (!unknown.is_empty())
            .then(|| ApiError::BadRequest(format!("unknown fields: {}", unknown.join(", "))));
    };
    Some(ApiError::BadRequest(format!(
        "this request is not allowed during self-initialization: {reason}"
    )))
}

//! The requests that no other node can execute.

use http::HeaderMap;
use strongroom_kit::Operation;

use crate::{message::headers::CONSISTENCY, sys};

/// Prefixes of the reads below `sys/` that describe the node that receives them.
const NODE_LOCAL_READ_PREFIXES: [&str; 4] =
    ["config/state/", "host-info", "in-flight-req", "loggers"];

/// Whether only this node can execute the request, because it is about this node or is streamed.
pub(crate) fn is_node_local(operation: Operation, path: &str, headers: &HeaderMap) -> bool {
    let Some(path) = path.strip_prefix("sys/") else {
        return false;
    };
    let row = sys::TABLE.row(operation, path);
    row.is_ok_and(|row| row.is_never_forwarded())
        || NODE_LOCAL_READ_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
        || (path.starts_with("storage/raft/snapshot") && !path.contains("/snapshot-auto"))
        // With this header, one member queries another for that node's own report.
        || (path.starts_with("nodes/") && headers.contains_key(&CONSISTENCY))
}

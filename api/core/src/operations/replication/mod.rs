//! `sys/replication/…`: disaster recovery (DR) replication.
//!
//! The handlers call the node's `DrReplication`, which checks the cluster's DR mode (disabled,
//! primary or secondary) and the input, and commits each change itself. What a secondary serves,
//! and to whom, is decided in `dispatch/secondary.rs`. Operation tokens are generated in
//! `seal/shares/generate_root.rs`.

mod operation_tokens;
mod primary;
mod secondary;
mod status;
mod synchronous;
mod verification;

use strongroom_kit::{Endpoint, Failure, Operation, Response, UntypedParams, read, write};

use crate::sys::{Sys, SysContext};

// Vault Community has no replication, so a policy written for it has no `deny` rule for these
// endpoints. The lists below name Vault's operations with the same effects, which a policy must
// also allow if only a wildcard matches the endpoint.

/// The path prefix that `replication` shares with Vault's `rekey`, `remount` and others. A rule
/// such as `sys/re*`, whose wildcard starts no later than that, grants these endpoints only
/// together with the operations below.
const SHARED: &str = "re";
const COPIES_DATA: &[(Operation, &str)] = &[(Operation::Read, "storage/raft/snapshot")];
const REPLACES_DATA: &[(Operation, &str)] = &[
    (Operation::Write, "storage/raft/snapshot"),
    (Operation::Write, "storage/raft/snapshot-force"),
];
const REMOVES_REPLICA: &[(Operation, &str)] = &[(Operation::Write, "storage/raft/remove-peer")];
const STOPS_SERVING: &[(Operation, &str)] = &[(Operation::Write, "seal")];

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    const NO_INDEX: &str = "Returns an error: replication has no Merkle index";
    const NO_PERFORMANCE: &str = "Returns an error: there is no performance replication";
    let absent = [
        write("replication/reindex",                   reject_merkle_reindex,       NO_INDEX).sudo(),
        write("replication/recover",                   reject_merkle_reindex,       NO_INDEX),
        write("replication/dr/secondary/reindex",      reject_merkle_reindex,       NO_INDEX),
        write("replication/dr/secondary/recover",      reject_merkle_reindex,       NO_INDEX),
        read ("replication/performance/{+path}",       reject_performance_replication, NO_PERFORMANCE),
        write("replication/performance/{+path}",       reject_performance_replication, NO_PERFORMANCE).sudo(),
    ];
    let absent = absent.into_iter().map(Endpoint::undocumented).collect();
    let parts = [
        status::endpoints(), primary::endpoints(), secondary::endpoints(),
        operation_tokens::endpoints(), verification::endpoints(), synchronous::endpoints(), absent,
    ];
    parts.into_iter().flatten().collect()
}

/// The response to a change that the node has committed.
fn changed(sys: &Sys, warnings: Vec<String>) -> Response {
    sys.mark_changed_outside_command();
    Response {
        warnings,
        ..Response::default()
    }
}

async fn reject_merkle_reindex(_: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "replication has no Merkle index to rebuild: a secondary that cannot resume, or whose data differs, gets a full copy automatically; to compare the data, use merkle-check",
    ))
}

async fn reject_performance_replication(
    _: SysContext<'_>,
    _: UntypedParams,
) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "performance replication is not supported; for disaster recovery, see sys/replication/dr",
    ))
}

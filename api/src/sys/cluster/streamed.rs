//! Endpoints that have a pipeline of their own, because their answers are no JSON, or of any length. They stand here for help and
//! documentation; who may is decided there, by the same rules.

use strongroom_kit::{Any, Endpoint, Failure, read, write};

use crate::sys::{At, Sys};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read ("metrics",                     elsewhere, "Metrics of this node, for Prometheus or as JSON"),
        read ("storage/raft/snapshot",       elsewhere, "All data, encrypted, as a file"),
        write("storage/raft/snapshot",       elsewhere, "Replaces all data by those of a file"),
        write("storage/raft/snapshot-force", elsewhere, "Restores a snapshot without verifying its sealed checksums, and without the proof of members that cannot be asked"),
        write("storage/raft/snapshot-verify", elsewhere, "Runs all checks of a restore and changes nothing; with `?force=true`, those of a forced restore"),
    ]
}

async fn elsewhere(_: At<'_>, _: Any) -> Result<(), Failure> {
    Err(Failure::unsupported_path())
}

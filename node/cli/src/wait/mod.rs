//! `-wait`: repeats a request until its response shows that a job has finished.
//!
//! Invariants
//! - The request that starts a job is sent once, unless it is idempotent.
//! - Progress goes to standard error, so standard output is the same as without `-wait`.

mod conditions;
mod jobs;
mod polling;

pub(crate) use self::{
    conditions::{autopilot_settled, has_left, nodes_upgraded, storage_verified},
    jobs::BackgroundJob,
    polling::{JobState, WaitArgs, WaitProgress, is_temporary, poll},
};

//! Rotates credentials in other systems, on request and when they are due.
//!
//! An engine implements [`Rotator`] and [`CredentialChange`], calls [`RotatedCredential`] from its
//! handlers, and [`rotate_due`] from its periodic task. Each file uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `aws_root.rs`, `aws_key.rs` | IAM access keys, for the AWS engine and auth method |
//! | `root.rs` | the settings that schedule a mount's own credential |
//! | `failures.rs` | shows failed rotations to operators |
//! | `scheduler.rs` | the periodic task |
//! | `stale_check.rs` | finds the rotations that a restore has undone |
//! | `clock_check.rs` | corrects due times after a clock step |
//! | `attempt.rs` | one rotation: save, change, commit |
//! | `credential.rs` | a credential's lock and due time |
//! | `due_index.rs` | finds what is due |
//! | `rotator.rs` | the traits that engines implement |
//! | `records.rs` | the stored records |
//! | `schedule.rs`, `cron.rs` | periods, cron schedules and windows |
//!
//! Invariants
//! - Before the other system is changed, one command stores the planned change and makes the
//!   credential due. Whichever node leads after a crash therefore finishes the rotation.
//! - Only the leader rotates, and it holds the credential's lock until the outcome is committed.
//! - A change whose outcome is unknown is finished even outside the rotation window, because the
//!   stored credential may no longer work.

mod attempt;
pub mod aws_key;
pub mod aws_root;
mod clock_check;
mod credential;
mod cron;
mod due_index;
mod failures;
mod records;
mod root;
mod rotator;
mod schedule;
mod scheduler;
mod stale_check;
#[cfg(test)]
mod tests;

pub use self::{
    credential::{RotatedCredential, RotationLock},
    failures::failures_endpoint,
    records::{CredentialKind, RotationTiming},
    root::{
        CombinedFields, RootRotationStatus, RootRotationUpdate, UNSUPPORTED_ROOT_FIELDS,
        WithRootRotation, WithRootStatus, with_root_status,
    },
    rotator::{ChangeError, CredentialChange, Rotator},
    schedule::{RotationSchedule, ScheduleUpdate},
    scheduler::{POLL_INTERVAL, rotate_due},
    stale_check::{
        CredentialVerdict, StaleCredentialCheck, UnscheduledCredentialRepair, check_for_stale,
        repair_unscheduled, was_set_in_new_mount,
    },
};

//! Makes an import visible that nobody has activated: until then, expired credentials stay valid in other systems.

use std::time::{Duration, Instant};

use metrics::{describe_gauge, gauge};

use crate::state::import_state::Import;

const PAUSED: &str = "strongroom.import_paused";
const WARN_EVERY: Duration = Duration::from_secs(600);

/// The leader's gauge and warning.
#[derive(Default)]
pub(super) struct Reminder {
    /// The gauge's value, once it is set.
    is_paused: Option<bool>,
    warned: Option<Instant>,
}

impl Reminder {
    pub(super) fn follow(&mut self, import: &Import) {
        let is_paused = import.is_paused();
        if self.is_paused.replace(is_paused) != Some(is_paused) {
            describe_gauge!(PAUSED, "1 on the leader while an import is not activated");
            gauge!(PAUSED).set(u8::from(is_paused));
        }
        if !is_paused || import.is_incomplete() {
            self.warned = None;
        } else if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::warn!(
                "the import is not activated: leases are not revoked, credentials are not rotated and CRLs are not rebuilt on schedule until \
                 `strongroom operator import -activate` is run"
            );
        }
    }
}

/// Another node reports from now on.
impl Drop for Reminder {
    fn drop(&mut self) {
        if self.is_paused == Some(true) {
            gauge!(PAUSED).set(0);
        }
    }
}

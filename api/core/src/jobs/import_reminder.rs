//! Warns about an import or a paused restore that has not been activated: until then, expired
//! credentials stay valid in other systems.

use std::time::{Duration, Instant};

use metrics::{describe_gauge, gauge};

use crate::state::import_state::ImportState;

const IMPORT_PAUSED_METRIC: &str = "strongroom.import_paused";
const WARN_INTERVAL: Duration = Duration::from_secs(600);

/// The leader's gauge and warning.
#[derive(Default)]
pub(super) struct ImportReminder {
    /// The gauge's value, once it is set.
    is_paused: Option<bool>,
    last_warned_at: Option<Instant>,
}

impl ImportReminder {
    pub(super) fn update(&mut self, import: &ImportState) {
        let is_paused = import.is_unactivated();
        if self.is_paused.replace(is_paused) != Some(is_paused) {
            describe_gauge!(
                IMPORT_PAUSED_METRIC,
                "1 on the leader while an import or a paused restore is not activated"
            );
            gauge!(IMPORT_PAUSED_METRIC).set(u8::from(is_paused));
        }
        if !is_paused || import.is_incomplete() {
            self.last_warned_at = None;
        } else if self
            .last_warned_at
            .is_none_or(|warned_at| warned_at.elapsed() >= WARN_INTERVAL)
        {
            self.last_warned_at = Some(Instant::now());
            tracing::warn!(
                "{}: leases are not revoked, credentials are not rotated and CRLs are not rebuilt \
                 on schedule{} until `strongroom operator import -activate` is run",
                import.pause_reason(),
                match import.paused_restore {
                    Some(_) => ", and no backup is written,",
                    None => "",
                }
            );
        }
    }
}

/// Resets the gauge, because the next leader reports it from now on.
impl Drop for ImportReminder {
    fn drop(&mut self) {
        if self.is_paused == Some(true) {
            gauge!(IMPORT_PAUSED_METRIC).set(0);
        }
    }
}

//! How a mount's seal wrap has changed since it was enabled.

use serde::{Deserialize, Serialize};

use super::Mount;

/// How the seal wrap of a mount has changed since it was enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Changed {
    /// How often.
    pub(crate) count: u64,
    /// Not all values have followed the last change yet.
    pub(crate) converting: bool,
    /// By `disable_sealwrap`.
    pub(crate) suspended: bool,
}

impl Mount {
    /// Whether its seal wrap can be changed. The system reads its own mounts directly, and names each value's layer.
    pub(crate) fn may_change_seal_wrap(&self) -> bool {
        !matches!(self.kind.as_str(), "system" | "token" | "cubbyhole")
    }

    /// Turns seal wrap on or off.
    pub(crate) fn set_seal_wrap(&mut self, on: bool) {
        let before = self.data_layer();
        self.seal_wrap = on;
        if self.data_layer() != before {
            self.note_change(false);
        }
    }

    /// For clients, while `seal_wrap` is not the whole truth.
    pub(crate) fn seal_wrap_state(&self) -> Option<&'static str> {
        let changed = self.seal_wrap_changed?;
        changed
            .suspended
            .then_some("disabled")
            .or(changed.converting.then_some("converting"))
    }

    /// Nothing is unwrapped for a suspension: it may be one node's mistake.
    pub(crate) fn note_change(&mut self, suspended: bool) {
        let count = self
            .seal_wrap_changed
            .unwrap_or_default()
            .count
            .saturating_add(1);
        self.seal_wrap_changed = Some(Changed {
            count,
            converting: !suspended,
            suspended,
        });
    }
}

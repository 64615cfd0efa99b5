//! What a caller can choose about a run.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

/// Receives a line at each step of a run.
pub type Progress<'a> = &'a mut dyn FnMut(&str);

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Test the configured key and generate none, even with `generate_key`.
    pub use_existing_key: bool,
    /// The seal's `strict` setting: a weak key is refused.
    pub is_strict: bool,
    /// How long each throughput measurement lasts.
    pub sample_duration: Duration,
    /// Once this is set, the run finishes its current step, removes its keys and returns.
    pub stop: Arc<AtomicBool>,
    /// Names and values of settings that the recommended stanza keeps. `pin` must name a file or a
    /// variable. With `max_parallel`, the run never exceeds that of its configuration.
    pub kept_settings: Vec<(&'static str, String)>,
}

impl Options {
    pub(super) fn kept(&self, name: &str) -> Option<&str> {
        let (_, value) = self.kept_settings.iter().find(|kept| kept.0 == name)?;
        Some(value)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            use_existing_key: false,
            is_strict: false,
            sample_duration: Duration::from_millis(500),
            stop: Arc::default(),
            kept_settings: Vec::new(),
        }
    }
}

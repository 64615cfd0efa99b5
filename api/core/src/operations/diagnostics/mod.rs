//! Information about the host, logging and usage.

pub(super) mod configuration;
pub(super) mod counters;
pub(super) mod host;
pub(super) mod loggers;
pub(super) mod stubs;
pub mod usage;

//! Information about the host, logging and usage.

pub(super) mod host;
pub(super) mod loggers;
pub(crate) mod metrics;
pub(super) mod usage;

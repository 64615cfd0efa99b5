//! The threads that call a module loaded in this process: workers, connector and watcher.

mod connector;
mod gate;
mod job;
pub(crate) mod local;
pub(crate) mod metrics;
pub(crate) mod shared;
mod worker;

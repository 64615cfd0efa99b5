//! The threads that call a module loaded in this process: workers, the connector, which logs in and
//! reconnects, and the watcher, which replaces hung workers.

mod chunk_queue;
pub(crate) mod connector;
pub(crate) mod encryption_probe;
mod gate;
mod job;
pub(crate) mod local;
pub(crate) mod metrics;
pub(crate) mod shared;
mod worker;

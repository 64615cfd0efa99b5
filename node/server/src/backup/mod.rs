//! Copies of the data: snapshots on request and on a schedule, the continuous backup, and the seal keys that they need.

pub(crate) mod continuous;
pub(crate) mod retained;
pub mod save;
pub(crate) mod scheduled;

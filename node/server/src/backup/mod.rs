//! Copies of the data: snapshots on request and on a schedule, the continuous backup, and the seal
//! keys that they need.

pub(crate) mod continuous;
mod copies;
pub(crate) mod directories;
pub(crate) mod discard;
pub(crate) mod locations;
pub(crate) mod manual;
pub(crate) mod names;
mod record;
pub(crate) mod retained;
pub(crate) mod save;
pub(crate) mod scheduled;
pub(crate) mod shared_directory;
mod spool;
pub(crate) mod state;
mod volume;

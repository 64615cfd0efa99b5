//! The validated settings that the server uses.

mod cloud_seal;
mod listener;
mod log;
mod seal;
mod storage;

pub use self::{cloud_seal::*, listener::*, log::*, seal::*, storage::*};

//! The checked settings, as the server reads them.

mod cloud_seal;
mod listener;
mod log;
mod seal;
mod storage;

pub use self::{cloud_seal::*, listener::*, log::*, seal::*, storage::*};

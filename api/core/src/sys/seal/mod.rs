//! Initialization, sealing, health, the seal wrap mode, and the replacement of key shares.

pub(crate) mod shares;
pub(super) mod status;
pub(super) mod wrap_config;

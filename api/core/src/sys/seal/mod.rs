//! Initialization, unsealing, the seal wrap mode, and the replacement of key shares.

pub(super) mod init;
pub(crate) mod shares;
pub(super) mod status;
pub(super) mod wrap_config;

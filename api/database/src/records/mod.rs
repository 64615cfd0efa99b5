//! The records that the engine stores.

pub(crate) mod connection;
pub(crate) mod kind;
pub(crate) mod role;
pub(crate) mod static_role;

//! An import from Vault or OpenBao: its state, and how its items are stored.

pub(crate) mod credentials;
pub(crate) mod item;

//! The part of managed keys that runs inside the module.

pub(crate) mod aes;
pub(crate) mod key;
pub(crate) mod operation;
mod pair;

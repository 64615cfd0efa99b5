//! The PKCS#11 calls for managed keys, which run in a helper process.

pub(crate) mod aes;
pub(crate) mod key;
pub(crate) mod operation;
mod pair;

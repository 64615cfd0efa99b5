//! From a configuration to a logged-in token.

pub mod guard;
mod guard_file;
pub(crate) mod library;
pub(crate) mod rejected;
pub(crate) mod session;
pub(crate) mod token;

//! The Vault HTTP API of Strongroom: the core, with all secrets engines, auth methods and the
//! console.
//!
//! Input: HTTP requests, and an implementation of the traits in [`ports`]. Output: Vault-compatible
//! responses.

mod builtin;
mod console;

pub use strongroom_core::*;

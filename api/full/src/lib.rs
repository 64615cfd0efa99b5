//! The Vault HTTP API of Strongroom: the core, with all secrets engines, auth methods and the console.
//!
//! In: HTTP requests, and an implementation of the traits in [`ports`]. Out: Vault's responses.

mod builtin;
mod console;

pub use strongroom_core::*;

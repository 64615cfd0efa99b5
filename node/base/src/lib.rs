//! Internal: utilities that all crates of the node share.

pub mod clock;
pub mod environment;
pub mod files;
pub mod limited_input;
pub mod process;

pub use strongroom_kit::errors;

/// Version reported to clients and peers.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

//! The snapshot file that operators keep: written by a node, read by a node or by the command line.

pub mod archive;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod needs;
pub mod rows;

/// The core key of the seal configuration, readable before unseal. Renaming it makes every existing
/// cluster unreadable.
pub const SEAL_CONFIG: &str = "core/seal-config";

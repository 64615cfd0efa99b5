//! The snapshot file that operators keep: written by a node, read by a node or by the command line.

pub mod archive;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod needs;
pub mod rows;

/// The storage path of the seal configuration. It is stored in plaintext, to be readable before
/// unseal. Renaming it makes every existing cluster unreadable.
pub const SEAL_CONFIG: &str = "core/seal-config";

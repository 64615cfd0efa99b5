//! The snapshot file that operators keep: written by a node, read by a node or by the command line.

pub(crate) mod archive;
#[cfg(test)]
mod fuzz;
pub(crate) mod needs;
pub(crate) mod rows;

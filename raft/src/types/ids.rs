//! Newtypes for numbers that stand next to another `u64`, so that swapping the two does not
//! compile.
//!
//! The public interface, openraft's types and prost messages use plain `u64`. So does code that
//! handles only one kind of number.

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogIndex(pub(crate) u64);

/// A node's number in the Raft log; not the operator's `node_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RaftId(pub(crate) u64);

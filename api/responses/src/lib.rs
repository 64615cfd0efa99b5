//! Internal: the responses that the console reads. An endpoint writes the same type that the page
//! decodes, so a field cannot be renamed for only one of them.
//!
//! Invariants
//! - A response may come from a node of another version. A missing field has its default, and an
//!   unknown field or name does not fail the decoding.
//! - A secret is borrowed, or zeroized when it is dropped.

pub mod access;
pub mod cluster;
pub mod engines;
pub mod envelope;
pub mod pki;
pub mod recovery;
pub mod seal;
pub mod transit;

//! Internal: the responses that the console reads. An endpoint writes the same type that the page
//! decodes, so a field cannot be renamed for only one of them.
//!
//! Invariants
//! - A response may come from a node of another version. A missing field has its default, and an
//!   unknown field or enum variant does not fail the decoding. [`replication`] has the exception.
//! - A secret is borrowed, or zeroized when it is dropped.
//!
//! In the OpenAPI document, `#[schemars(!default)]` keeps fields required although they have
//! defaults, and `#[schemars(description = "")]` omits a doc comment.

pub mod access;
pub mod audit;
pub mod check;
pub mod cluster;
pub mod conditions;
pub mod control_groups;
pub mod engines;
pub mod envelope;
pub mod events;
pub mod key_holders;
pub mod keys;
pub mod leases;
pub mod nodes;
pub mod phrases;
pub mod pki;
pub mod quotas;
pub mod recovery;
pub mod replication;
pub mod seal;
pub mod seal_report;
pub mod transit;
pub mod who_can;

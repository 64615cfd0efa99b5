//! Combines a node's seals behind one handle, which hides their kinds. A seal key has one part in
//! each seal.
//!
//! `backend` is one seal, and the place where a new kind of seal is added. The handle's methods are
//! in `open` (finding keys, health), `wrapping` and `direct` (using keys), `proof` (a seal that
//! responds with a wrong key), `change` and `establish` (new keys), `capabilities`, `reload`
//! (replacing seals), `cold` (a snapshot's keys), `configured` (the keys that the stanzas name),
//! `attributes`, `duplicates`, `verify`, `shared_key` (unseal and recovery keys) and `break_glass`.

mod attributes;
mod backend;
mod break_glass;
mod capabilities;
mod change;
mod cold;
mod configured;
mod direct;
mod duplicates;
mod establish;
mod handle;
mod measure;
mod open;
mod proof;
mod race;
mod reload;
pub mod shared_key;
#[cfg(test)]
mod software_tests;
mod spare;
#[cfg(test)]
mod tests;
mod verify;
mod wrapping;

pub(crate) use self::spare::SpareDek;
pub use self::{
    backend::{NamedSeal, Seal},
    cold::SealKeyFailure,
    establish::{KeyAttempt, KeyPolicy},
    handle::Hsm,
};

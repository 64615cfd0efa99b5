//! Several seals as one. A seal key has a part in each, and one handle hides which kinds they are.
//!
//! `backend` is one seal, and the place where a new kind of seal is added. The handle's methods are in `open` (finding keys, health),
//! `wrapping` and `direct` (using them), `proof` (a wrong one), `change` (new ones), `reload` (other seals),
//! `cold` (a snapshot's keys) and `break_glass`.

mod attributes;
mod backend;
mod break_glass;
mod change;
mod cold;
mod configured;
mod direct;
mod handle;
mod measure;
mod open;
mod proof;
mod race;
mod reload;
pub mod shared_key;
#[cfg(test)]
mod software_tests;
#[cfg(test)]
mod tests;
mod wrapping;

pub use self::{
    backend::{NamedSeal, Seal},
    cold::SealKeyFailure,
    handle::Hsm,
};

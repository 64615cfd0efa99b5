//! Tests against SoftHSM. `node/bin/Cargo.toml` declares their binary.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
#![allow(clippy::disallowed_methods, reason = "tests of the ciphers")]

mod adoption;
mod busy;
mod common;
mod direct;
mod establish;
mod faults;
mod health;
mod isolation;
mod keys;
mod pin_change;
mod profiles;
mod proof;
mod qualify;
mod quirks;
mod report;
mod restore;
mod scenario;

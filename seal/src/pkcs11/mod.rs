//! Seal keys and managed keys in an HSM: one supervisor owns the PKCS#11 module, callers wait with
//! a deadline.
//!
//! ```text
//! callers ──► bounded queue ──► worker threads, one session each ──► PKCS#11 module
//!                 ▲ rejected at once unless health is Ok     ▲ gate: no call inside while C_Finalize runs
//!             health ◄── connector thread: connect, log in, prove the keys, reconnect with backoff
//!                    ◄── watcher thread: abandons calls that do not return
//! ```
//!
//! Invariants
//! - PKCS#11 calls have no timeout, so none runs on a caller's thread, and every call through this
//!   module has a deadline.
//! - A rejected PIN is not tried again, even after a restart, until an operator resets the PIN
//!   guard or the seal has logged in with another PIN. Every login is recorded on disk before it
//!   begins ([`login::guard`]).
//! - The cluster's keys are identified by a canary, never by a label alone
//!   ([`config`](crate::config)), and must decrypt it again while they are in use
//!   ([`keys::proof`]).
//! - An HSM outage is not fatal to the node: calls fail immediately, and succeed again when the HSM
//!   recovers.

mod busy;
pub(crate) mod config;
mod direct_limiter;
pub(crate) mod foreign;
pub mod helper;
pub(crate) mod keys;
pub(crate) mod login;
pub mod managed;
pub(crate) mod module;
pub mod qualify;
mod supervisor;

//! Seal keys and managed keys in an HSM: one supervisor owns the PKCS#11 module, callers wait with a deadline.
//!
//! ```text
//! callers ──► bounded queue ──► worker threads, one session each ──► PKCS#11 module
//!                 ▲ refused at once unless health is Ok      ▲ gate: no call inside while C_Finalize runs
//!             health ◄── connector thread: connect, log in, prove the keys, reconnect with back-off
//!                    ◄── watcher thread: gives up calls that do not return
//! ```
//!
//! Invariants
//! - No PKCS#11 call has a time-out, so none runs on a thread that a caller waits for: every call here has a deadline.
//! - A refused PIN is tried once, also across restarts, and no login begins that is not on disk ([`login::guard`]).
//! - The cluster's keys are known by a canary, never by a label alone ([`config`](crate::config)), and are proved again while they are
//!   used ([`keys::proof`]).
//! - The HSM being away is no error of the node: calls fail at once, and work again when it is back.

pub(crate) mod config;
mod direct_limiter;
pub mod helper;
pub(crate) mod keys;
pub(crate) mod login;
pub mod managed;
pub(crate) mod module;
mod supervisor;

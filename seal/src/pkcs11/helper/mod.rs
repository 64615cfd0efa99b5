//! Runs the PKCS#11 module in a helper process, so that a module that crashes, hangs or leaks takes
//! down only that process and not the node.
//!
//! ```text
//! node:   callers ─► client ─► socket pair (wire) ─► helper: server ─► queue, workers, connector, PIN guard ─► module
//!                    supervisor ◄─ responses, and a status four times a second
//! ```
//!
//! Invariants
//! - The PIN is sent over the socket, never in command-line arguments.
//! - A replacement helper receives the records of the cluster's pinned keys before it connects. No
//!   request reaches the HSM until the active key has decrypted its canary.
//! - A module has one helper at a time, which exits when the socket closes.
//! - A responsive helper is not killed during a login until the PIN guard's retry delay has passed:
//!   that login's outcome would be unknown, and after two such logins an operator must reset the
//!   guard.
//!
//! This isolates faults, but is not a sandbox: the helper runs as the node's user, and sees
//! everything that the HSM decrypts.

pub(super) mod client;
mod server;
mod supervisor;
mod wire;

pub use self::server::serve;
pub use super::config::HsmHelperConfig;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::helper::*;

//! The PKCS#11 module in a process of its own: one that crashes, hangs or leaks costs that process, and not the node.
//!
//! ```text
//! node:   callers ─► client ─► socket pair (wire) ─► helper: server ─► queue, workers, connector, PIN guard ─► module
//!                    supervisor ◄─ answers, and a status four times a second
//! ```
//!
//! Invariants
//! - The PIN goes over the socket, never into arguments.
//! - A new helper is told the cluster's keys before it connects: no request reaches the HSM until their canaries have opened.
//! - There is one helper at a time, and it ends with the socket.
//! - A helper that answers is not killed in a login before the PIN guard's pause is over: two logins without an outcome take an operator.
//!
//! This contains faults, it is no sandbox: the helper has the node's user, and sees what the HSM opens.

pub(super) mod client;
mod server;
mod supervisor;
mod wire;

pub use self::server::serve;
pub use super::config::HsmHelperConfig;

//! Listeners, TLS, and forwarding to the leader.

mod accept;
mod activity;
mod client_stream;
pub(crate) mod cluster_ciphers;
pub(crate) mod cluster_tls;
mod connection;
mod connection_memory;
pub(crate) mod forward;
pub(crate) mod forwarded;
mod handshake;
mod handshake_failures;
pub(crate) mod kmip;
pub(crate) mod listen;
pub(crate) mod listener_tls;
pub(crate) mod member_call;
mod prefixed_stream;
pub(crate) mod proxy;
pub(crate) mod tls_expiry;
pub(crate) mod unix;

//! Listeners, TLS, and forwarding to the leader.

mod activity;
mod client_stream;
pub(crate) mod cluster_tls;
mod connection;
pub(crate) mod forward;
pub(crate) mod forwarded;
pub(crate) mod listen;
pub(crate) mod member_call;
mod prefixed_stream;
pub(crate) mod proxy;
pub(crate) mod unix;

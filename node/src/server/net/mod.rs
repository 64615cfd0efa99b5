//! Listeners, TLS, and forwarding to the leader.

pub(crate) mod cluster_tls;
pub(crate) mod forward;
pub(crate) mod listen;
pub(crate) mod member_call;
pub(crate) mod proxy;
pub(crate) mod unix;

//! Internal: the HTTP client for the CLI, the transit seal and cluster joins. It adds deadlines,
//! redirects and retries to reqwest.
//!
//! It takes a method, URL, headers and body, and returns the whole response, up to a size limit.
//! `transfer.rs` streams larger bodies.

pub mod address;
mod client;
mod error;
mod limits;
mod proxy;
mod tls;
mod transfer;
mod transport;

pub use self::{
    client::{HttpClient, HttpClientSettings, send_once},
    error::HttpClientError,
    proxy::OutboundProxies,
    tls::{ClientTlsError, ClientTlsSettings, PemSource, describe_handshake_error},
    transport::UNIX_SOCKET_URL,
};

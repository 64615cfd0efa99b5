//! Internal: the HTTP client of the command line, the transit seal and joining. It adds deadlines, redirects and retries to reqwest.
//!
//! In: method, URL, headers, body. Out: the whole response, bounded.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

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
    tls::{ClientTlsError, ClientTlsSettings, PemSource},
    transport::UNIX_SOCKET_URL,
};

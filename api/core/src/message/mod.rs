//! The parts of requests and responses that every layer above storage uses: errors, the response
//! envelope, headers.

pub(crate) mod client;
pub mod error;
pub(crate) mod fields;
pub(crate) mod headers;
pub(crate) mod hsm_outage;
pub(crate) mod in_flight;
pub(crate) mod memory;
pub(crate) mod path;
pub(crate) mod pgp;
pub(crate) mod rate_limit_decision;
pub(crate) mod request_state;
pub mod response;
pub(crate) mod upload;

/// The version that clients see: that of the compatible Vault API, by which they enable features,
/// with Strongroom's own as build metadata.
pub const VERSION: &str = concat!("1.20.0+strongroom.", env!("CARGO_PKG_VERSION"));

//! The fields that pages read from the responses of fixed endpoints, for
//! [`ApiResponse::parse_data`](super::api::ApiResponse::parse_data). The API's own types document
//! them.
//!
//! Invariants
//! - A missing field has its default, because the response may come from a node of an older
//!   version. `api/tests/api/console_responses.rs` checks the names where the endpoint declares a
//!   response schema.
//! - A secret is borrowed from the response, never copied.

pub(crate) mod cluster;
mod nullable;
pub(crate) mod recovery;
pub(crate) mod seal;

//! Internal: the server's own credentials at AWS, Azure and Google Cloud, for auth methods, seals,
//! backup buckets and the discovery of nodes (`auto_join`).
#![allow(missing_docs, reason = "an internal crate")]

pub mod access_token;
pub mod aws;
pub mod azure;
mod compat;
pub mod google;
pub mod source;
#[cfg(test)]
mod testing;

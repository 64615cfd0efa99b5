//! The secrets engines of Strongroom, which handle the requests below a mount. Each is a table of
//! endpoints, and reaches the server only through the kit.
//!
//! `recorded/`, beside `src/`, holds the tests' data from other implementations: requests with
//! OpenBao's responses for KV and the cubbyhole, and keys and outputs for SSH and transit.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

mod cubbyhole;
mod kv_v1;
mod kv_v2;
mod names;
mod rabbitmq;
#[cfg(test)]
mod recorded;
mod snapshots;
mod ssh;
mod tables;
mod totp;
mod transit;

pub use strongroom_identity as identity;
pub use strongroom_pki::{CRL_STATE_FOLDER, advance_restored_crl};

pub use self::{
    kv_v2::{KV_INTERNAL, KV_METADATA, kv_upgrade},
    tables::{kinds, table},
};

/// Stores data that `strongroom operator import` cannot set through an endpoint. No request handler
/// uses it.
pub mod import {
    pub use crate::{
        kv_v2::import::{KvActor, KvHistory, KvVersion, kv_history, kv_v1_secret, kv_version_data},
        ssh::import::ssh_issuer,
        transit::transit_wrapping_key,
    };
}

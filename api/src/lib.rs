//! The Vault HTTP API of Strongroom: decoding, authentication, mounts, engines and `sys`.
//!
//! In: HTTP requests and the ports that `node` implements. Out: Vault's answers.
//!
//! Invariants
//! - This crate knows neither `raft` nor `seal`; everything it needs of them is a trait in [`ports`].
//! - Plaintext exists only between decoding a request and encrypting for storage, or between decrypting and answering.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

pub mod alarm;
pub mod audit;
pub mod autopilot;
pub mod core;
mod dispatch;
pub mod engines;
pub mod format0;
pub mod http;
pub mod integrity;
mod leases;
pub mod mounts;
pub mod namespaces;
mod pgp;
pub mod places;
pub mod policy;
pub mod ports;
mod quotas;
pub mod reference;
pub mod request_id;
pub mod restore;
pub mod rewrap;
mod rights;
pub mod rotation;
pub mod seal_keys;
pub mod seal_wrap;
pub mod storage;
mod sweep;
mod sys;
pub mod token;
pub mod upgrade;

pub use strongroom_kit::{duration, made::augment_entropy};
use zeroize::Zeroizing;

use self::ports::{Barrier, BarrierError, SealWrap, StoredBatch};
pub use self::{
    http::{
        Certificates, Connection, ForwardedFor, HttpSettings, Limits, MetricsAccess, NOT_LEADER,
        Payload, RequestBody, Service, drain, is_among,
    },
    sweep::Broom,
    sys::{shares::SharesSuffice, snapshot_auto},
};

/// The version that clients see: that of the Vault API that this one is like, which they switch features by, and ours behind it.
pub const VERSION: &str = concat!("1.20.0+strongroom.", env!("CARGO_PKG_VERSION"));

/// Why the first entries of a cluster could not be made.
#[derive(Debug, thiserror::Error)]
pub enum FirstEntriesError {
    /// See [`BarrierError`].
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// The root token.
    #[error(transparent)]
    Token(#[from] strongroom_kit::Failure),
}

/// What a new cluster's state starts with (mounts and the root token), encrypted; and the root token, once: `root_token`, or a random one.
pub async fn initial_writes(
    barrier: &dyn Barrier,
    wrap: &dyn SealWrap,
    now_ms: u64,
    root_token: Option<&str>,
) -> Result<(StoredBatch, Zeroizing<String>), FirstEntriesError> {
    let mut batch = storage::Batch::default();
    mounts::initial(&mut batch);
    rights::changed(&mut batch);
    let root_token = token::new_root(barrier, now_ms, root_token, &mut batch)?;
    let id = request_id::RequestId::random();
    let encrypted = storage::encrypt(barrier, wrap, batch, &id).await?;
    Ok((encrypted.batch, root_token))
}

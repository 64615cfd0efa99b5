//! The state that a new cluster starts with.

use zeroize::Zeroizing;

use crate::{
    ports::{Barrier, BarrierError, RequestId, SealWrap, StoredBatch},
    state::{
        effective_policies,
        key_holders::{KeyHolders, Verifier},
        mounts, token,
    },
    storage::{self, Batch},
};

/// Why the initial state of a cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum InitialWritesError {
    /// See [`BarrierError`].
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// Creating the root token failed.
    #[error(transparent)]
    Token(#[from] strongroom_kit::Failure),
}

/// The key shares of a new cluster.
pub struct InitialShares<'a> {
    /// See [`crate::ports::ShareDigests::key_digest`].
    pub key_digest: [u8; 32],
    /// The shares of that key.
    pub shares: &'a [Zeroizing<Vec<u8>>],
    /// Their holders' names: one for each share, or none.
    pub key_holders: &'a [String],
}

impl InitialShares<'_> {
    /// Adds the encrypted record of the key holders to `writes`.
    pub async fn enroll(
        &self,
        barrier: &dyn Barrier,
        seal_wrap: &dyn SealWrap,
        now_ms: u64,
        writes: &mut StoredBatch,
    ) -> Result<(), storage::StorageError> {
        let key = Verifier::of_key(barrier, &self.key_digest);
        let shares = Verifier::of_shares(barrier, self.shares);
        let mut batch = Batch::default();
        KeyHolders::issued(key, shares, self.key_holders, now_ms).put(&mut batch)?;
        let encrypted = storage::encrypt(barrier, seal_wrap, batch, &RequestId::random()).await?;
        writes.puts.extend(encrypted.batch.puts);
        Ok(())
    }
}

/// Returns the encrypted initial state of a cluster (its mounts and its root token), and the root
/// token, which cannot be read again. That is `root_token` if it is given, and otherwise random.
pub async fn initial_writes(
    barrier: &dyn Barrier,
    seal_wrap: &dyn SealWrap,
    now_ms: u64,
    root_token: Option<&str>,
) -> Result<(StoredBatch, Zeroizing<String>), InitialWritesError> {
    let mut batch = Batch::default();
    mounts::put_initial_mounts(&mut batch);
    effective_policies::bump_version(&mut batch);
    let root_token = token::create_root_token(barrier, now_ms, root_token, &mut batch)?;
    let id = RequestId::random();
    let encrypted = storage::encrypt(barrier, seal_wrap, batch, &id).await?;
    Ok((encrypted.batch, root_token))
}

//! The state that a new cluster starts with.

use zeroize::Zeroizing;

use crate::{
    ports::{Barrier, BarrierError, RequestId, SealWrap, StoredBatch},
    state::{effective_policies, mounts, token},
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

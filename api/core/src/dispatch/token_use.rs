//! Counts the uses of a token with `num_uses`.
//!
//! Invariant: no effect without a use. Where a handler's only effect is its transaction, the use is in the same command. Otherwise the use is
//! committed first, under an ID derived from the request's, so that a retry does not take a second one.

use std::{
    iter,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use strongroom_kit::Who;

use super::{
    Mode,
    route::{Routed, Target},
};
use crate::{
    message::error::{ApiError, invalid_token},
    ports::{Remembered, RequestId, StoreError},
    state::token::{self, Caller, TokenEntry},
    storage::{Batch, Layer, Storage, StorageError},
};

/// IDs under which a use is tried while other requests change the token.
const ATTEMPTS: usize = 32;
/// For committing a use: the deadline of a snapshot is a day away.
const USE_TIMEOUT: Duration = Duration::from_secs(15);
/// For removing a token that is used up. If that fails, the expiry sweep removes it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// What a request costs its token.
pub(super) enum TokenUse<'a> {
    Free,
    /// One use, in the request's command.
    Pending(&'a Caller),
    /// One use, which is committed. The caller's entry is as it was before, with the log index of the use.
    Taken(Box<Caller>),
}

/// Whether the request costs a use. Requests that clients send by themselves to find their way are free, and so is a replay.
pub(super) fn counts(routed: &Routed<'_>, caller: Option<&Caller>) -> bool {
    caller.is_some_and(|caller| caller.known.entry.num_uses > 0)
        && !matches!(routed.mode, Mode::Replay(_))
        && match routed.who() {
            Who::Capable | Who::Sudo => true,
            Who::Holder | Who::Either => routed.api.operation.is_write(),
            Who::Anybody | Who::Visitor => false,
        }
}

impl<'a> TokenUse<'a> {
    /// For a request that has no other effect than its command.
    pub(super) fn in_command(routed: &Routed<'_>, caller: Option<&'a Caller>) -> Self {
        let counted = caller.filter(|_| counts(routed, caller));
        counted.map_or(Self::Free, Self::Pending)
    }

    /// Commits the use now if the handler has effects outside its transaction. Only after the request is audited.
    pub(super) async fn begin(
        routed: &Routed<'_>,
        caller: Option<&'a Caller>,
        target: Target<'_>,
    ) -> Result<Self, ApiError> {
        match Self::in_command(routed, caller) {
            Self::Pending(caller) if target.row.is_some_and(|row| row.has_effects) => {
                let known = Box::pin(take(routed)).await?;
                let standing = Arc::clone(&caller.standing);
                Ok(Self::Taken(Box::new(Caller { known, standing })))
            }
            other @ (Self::Free | Self::Pending(_) | Self::Taken(_)) => Ok(other),
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending(_))
    }

    /// The caller as the handler must see it after [`TokenUse::begin`] has changed its token.
    pub(super) fn taken(&self) -> Option<&Caller> {
        match self {
            Self::Taken(caller) => Some(caller),
            Self::Free | Self::Pending(_) => None,
        }
    }

    /// Adds a pending use to the request's command. `renewed`: the ID and new entry of a token that the request changes.
    pub(super) async fn add_to(
        &self,
        storage: &Storage,
        renewed: Option<(String, Box<TokenEntry>)>,
        batch: &mut Batch,
    ) -> Result<(), ApiError> {
        let Self::Pending(Caller { known, .. }) = self else {
            return Ok(());
        };
        let own = renewed.filter(|(id, _)| *id == *known.id);
        let entry = own.as_ref().map_or(&*known.entry, |(_, entry)| entry);
        token::uses::spend(storage, known, entry, batch).await
    }

    /// Whether the last use was taken, so that the token is still to be removed.
    pub(super) fn is_last(&self) -> bool {
        self.taken().is_some_and(|it| it.known.entry.num_uses == 1)
    }

    /// Removes the token after its last use. `remembered`: the response, if no other command has it.
    pub(super) async fn remove_token(&self, routed: &Routed<'_>, remembered: &[u8]) {
        let Some(Caller { known, .. }) = self.taken() else {
            return;
        };
        let removed = async {
            let (storage, mut batch) = (anywhere(routed), Batch::default());
            token::end(&storage, &known.id, &known.entry, &mut batch).await?;
            let id = match remembered {
                [] => RequestId::random(),
                _ => routed.api.request_id.clone(),
            };
            let deadline = Instant::now() + REMOVAL_TIMEOUT;
            let layer = routed
                .target
                .map_or(Layer::Barrier, |target| target.mount.data_layer());
            storage
                .commit_response(batch, &id, remembered, layer, deadline)
                .await?;
            Ok::<_, ApiError>(())
        };
        if let Err(error) = removed.await {
            tracing::debug!(%error, "failed to delete a used-up token; the expiry sweep will delete it");
        }
    }
}

/// Storage that commits from any node: a snapshot or `sys/seal` is executed where it arrives.
pub(super) fn anywhere(routed: &Routed<'_>) -> Storage {
    routed.core.storage().guarded(Arc::default())
}

/// The IDs of the request's use. They do not change when the request is decided again, and a use does not count as its change.
fn ids(routed: &Routed<'_>) -> impl Iterator<Item = RequestId> + use<> {
    let api = routed.api;
    let first = api.label.id.get();
    let first = first.map(|id| RequestId::new(*id, api.request_id.seen_at()).step("use"));
    iter::successors(first, |id| Some(id.again())).take(ATTEMPTS)
}

/// Whether an earlier attempt at this request has committed its use.
pub(super) async fn was_taken(routed: &Routed<'_>) -> Result<bool, ApiError> {
    if routed.api.label.has_used_token.load(Ordering::Relaxed) {
        return Ok(true);
    }
    for id in ids(routed) {
        match routed.core.storage().outcome(&id).await? {
            Some(Remembered::Applied { index, .. }) if routed.api.has_sent(index) => {
                return Ok(true);
            }
            Some(Remembered::Applied { .. } | Remembered::CheckFailed) => {}
            None => break,
        }
    }
    Ok(false)
}

/// Commits one use, and returns the token as it was before.
async fn take(routed: &Routed<'_>) -> Result<token::Remembered, ApiError> {
    let Routed { core, api, .. } = *routed;
    let storage = anywhere(routed);
    let current = async || {
        let token = api.token.as_ref().ok_or(ApiError::Denied)?;
        let found = core.tokens().lookup(core.storage(), token).await?;
        found.ok_or_else(invalid_token)
    };
    let has_used_token = &api.label.has_used_token;
    if was_taken(routed).await? {
        has_used_token.store(true, Ordering::Relaxed);
        return Ok(current().await?.before_use());
    }
    let deadline = api.deadline.min(Instant::now() + USE_TIMEOUT);
    let turn = tokio::time::timeout_at(deadline.into(), core.use_turn()).await;
    let _turn = turn.map_err(|_| StoreError::Busy)?;
    for id in ids(routed) {
        if storage.outcome(&id).await?.is_some() {
            continue;
        }
        let known = current().await?;
        if known.entry.is_expired(routed.now_ms) {
            return Err(invalid_token());
        }
        let mut batch = Batch::default();
        token::uses::reserve(storage.barrier(), &known, routed.now_ms, &mut batch)?;
        match storage.commit_with(batch, &id, &[], deadline).await {
            Ok((mod_index, first)) if first.is_none() || api.has_sent(mod_index) => {
                has_used_token.store(true, Ordering::Relaxed);
                return Ok(token::Remembered { mod_index, ..known });
            }
            Ok(_) | Err(StorageError::Store(StoreError::CheckFailed)) => {
                storage.linearize(deadline).await?;
                storage.barrier().catch_up().await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(StoreError::Busy.into())
}

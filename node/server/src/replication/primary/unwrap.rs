//! Removes the seal wrap from the changes that a primary sends, even after the loss of its seal.
//!
//! Changes are sent in order, so one value that cannot be unwrapped holds back all later writes. The
//! node that has wrapped the value, which need not be the leader, still has its data key.
//!
//! Invariant: no data key leaves its node. A member returns only barrier ciphertext.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use strongroom_raft::KeyEffect;
use strongroom_seal::wrap;

use crate::{
    net::member_call::MemberCall,
    replication::{
        protocol::{
            error::{ReplicationError, internal},
            rows::Layers,
            wire::{Row, RowForm},
        },
        shared::{state::Replication, transition::active_core},
    },
};

pub(crate) const CALL: MemberCall<Vec<WrappedValue>, UnwrappedValues> =
    MemberCall::new("dr-unwrap");
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A value's position among the effects, its path, and its envelope in base64.
type WrappedValue = (usize, String, String);
/// Barrier ciphertext in base64, by position.
type UnwrappedValues = BTreeMap<usize, String>;

/// The rows to send for `effects`, in order.
pub(super) async fn changes(
    dr: &Replication,
    layers: Layers<'_>,
    effects: Vec<KeyEffect>,
) -> Result<Vec<Row>, ReplicationError> {
    match layers.unwrap_effects(effects.clone()).await {
        Err(ReplicationError::Unwrap { .. }) => {
            Box::pin(with_retained_keys(dr, layers, effects)).await
        }
        result => result,
    }
}

async fn with_retained_keys(
    dr: &Replication,
    layers: Layers<'_>,
    effects: Vec<KeyEffect>,
) -> Result<Vec<Row>, ReplicationError> {
    let mut wrapped = Vec::new();
    for (position, effect) in effects.iter().enumerate() {
        if let KeyEffect::Put { key, value } = effect
            && wrap::wrapped_by(value).is_some()
        {
            wrapped.push((position, layers.path(key)?, BASE64_STANDARD.encode(value)));
        }
    }
    let mut unwrapped = unwrap_on_members(dr, &wrapped).await?;

    let mut rows = Vec::new();
    for (position, effect) in effects.into_iter().enumerate() {
        rows.push(match (effect, unwrapped.remove(&position)) {
            (KeyEffect::Put { key, .. }, Some(value)) => Row {
                key,
                value: Bytes::from(BASE64_STANDARD.decode(value).map_err(internal)?),
                form: RowForm::SealWrapped.into(),
            },
            (effect, _) => layers.open(effect).await?,
        });
    }
    Ok(rows)
}

/// Returns what this node and the members that respond can unwrap.
async fn unwrap_on_members(
    dr: &Replication,
    wrapped: &[WrappedValue],
) -> Result<UnwrappedValues, ReplicationError> {
    let mut unwrapped = respond(dr, wrapped)?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    let members = dr.cluster.raft.status().members;
    let mut calls =
        FuturesUnordered::from_iter(dr.cluster.ask_others(members, &CALL, wrapped, deadline));
    while unwrapped.len() < wrapped.len()
        && let Some((_, response)) = calls.next().await
    {
        unwrapped.extend(response.unwrap_or_default());
    }
    Ok(unwrapped)
}

/// Handles [`CALL`]: unwraps the values whose data keys this node has retained.
pub(crate) fn respond(
    dr: &Replication,
    wrapped: &[WrappedValue],
) -> Result<UnwrappedValues, ReplicationError> {
    let active = active_core(&dr.serving)?;
    let mut unwrapped = UnwrappedValues::new();
    for (position, path, envelope) in wrapped {
        let envelope = BASE64_STANDARD.decode(envelope).map_err(internal)?;
        #[expect(clippy::disallowed_methods, reason = "the seal may be lost")]
        if let Some(value) = active.keys.seal_wrapper.unwrap_retained(path, &envelope) {
            unwrapped.insert(*position, BASE64_STANDARD.encode(value));
        }
    }
    Ok(unwrapped)
}

//! Translates stored values between two seals: the primary removes its seal wrap, and the secondary
//! adds the same kind of seal wrap with its own seal.
//!
//! Invariant: names and barrier ciphertext stay as they are, and no value gets a weaker layer than
//! it had.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use strongroom_core::{
    layers::{LayerRule, add_layer, open_layer},
    ports::BarrierError,
    storage::{LOCAL_PATHS, Layer, PARTLY_WRAPPED},
};
use strongroom_raft::{Checkpoint, KeyEffect, Op};
use strongroom_seal::{
    barrier::{Barrier, core_key},
    wrap::{self, SealWrapper},
};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{
    error::{ProtocolError, ReplicationError, internal},
    wire::{BATCH_BYTES, Row, RowForm},
};
use crate::keys::adapters::SealWrapPort;

const CONCURRENT_HSM_CALLS: usize = 16;

/// Recognizes the stored keys that are not replicated, without decrypting names.
pub(crate) struct UnreplicatedPrefixes(Vec<Vec<u8>>);

impl UnreplicatedPrefixes {
    pub(crate) fn new(barrier: &Barrier) -> Result<Self, ReplicationError> {
        let mut prefixes = vec![core_key("")];
        for path in LOCAL_PATHS {
            prefixes.push(barrier.key(path).map_err(internal)?);
            prefixes.push(barrier.prefix(path).map_err(internal)?);
        }
        Ok(Self(prefixes))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Whether a value could not be unwrapped because it is damaged, or its seal key is gone.
pub(crate) fn is_unreadable(error: &ReplicationError) -> bool {
    !matches!(error, ReplicationError::Unwrap { is_permanent, .. } if !is_permanent)
}

/// The barrier, which encrypts names, and the seal wrap, which `open` removes and `wrap` adds.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'k> {
    pub(crate) barrier: &'k Barrier,
    pub(crate) wrapper: &'k Arc<SealWrapper>,
}

impl Layers<'_> {
    pub(crate) fn path(self, key: &[u8]) -> Result<String, ReplicationError> {
        let path = self.barrier.path(key).map_err(internal)?;
        path.ok_or(ReplicationError::CoreParameter)
    }

    /// The rows to send for `effects`, in order.
    pub(crate) async fn unwrap_effects(
        self,
        effects: Vec<KeyEffect>,
    ) -> Result<Vec<Row>, ReplicationError> {
        let each: Vec<_> = effects
            .into_iter()
            .map(|effect| self.open(effect))
            .collect();
        stream::iter(each)
            .buffered(CONCURRENT_HSM_CALLS)
            .try_collect()
            .await
    }

    pub(crate) async fn open(self, effect: KeyEffect) -> Result<Row, ReplicationError> {
        let (key, form, value) = match effect {
            KeyEffect::Delete { key } => (key, RowForm::Deleted, Bytes::new()),
            KeyEffect::Put { key, value } if wrap::wrapped_by(&value).is_none() => {
                (key, RowForm::Barrier, value)
            }
            KeyEffect::Put { key, value } => {
                let (form, value) = Box::pin(self.unwrap(&self.path(&key)?, value)).await?;
                (key, form, value)
            }
        };
        Ok(Row {
            key,
            value,
            form: form.into(),
        })
    }

    async fn unwrap(self, path: &str, stored: Bytes) -> Result<(RowForm, Bytes), ReplicationError> {
        let seal_wrap = SealWrapPort::new(Arc::clone(self.wrapper));
        let opened = open_layer(&seal_wrap, path, stored.clone(), LayerRule::Any).await;
        let (layer, ciphertext) = opened.map_err(|cause| ReplicationError::Unwrap {
            is_permanent: cause == BarrierError::Damaged || self.wrapper.lacks_key_for(&stored),
            cause,
        })?;
        let form = match layer {
            Layer::Barrier => RowForm::Barrier,
            Layer::SealWrapped => RowForm::SealWrapped,
            Layer::HsmSealed => RowForm::HsmSealed,
            Layer::Direct { .. } => RowForm::Direct,
        };
        Ok((form, ciphertext))
    }

    /// What to store for `rows`, in order. `seal_key`: the version of the active seal key.
    pub(crate) async fn wrap_all(
        self,
        rows: Vec<Row>,
        seal_key: u32,
    ) -> Result<Vec<KeyEffect>, ReplicationError> {
        let seal_wrap = SealWrapPort::new(Arc::new(self.wrapper.waiting_for_all_seals()));
        let each: Vec<_> = rows
            .into_iter()
            .map(|row| self.wrap(&seal_wrap, row, seal_key))
            .collect();
        stream::iter(each)
            .buffered(CONCURRENT_HSM_CALLS)
            .try_collect()
            .await
    }

    async fn wrap(
        self,
        seal_wrap: &SealWrapPort,
        row: Row,
        seal_key: u32,
    ) -> Result<KeyEffect, ReplicationError> {
        let Row { key, value, form } = row;
        let form = RowForm::try_from(form).map_err(|_| ProtocolError::UnknownLayer)?;
        let layer = match form {
            RowForm::Deleted => return Ok(KeyEffect::Delete { key }),
            RowForm::Barrier => return Ok(KeyEffect::Put { key, value }),
            RowForm::SealWrapped => Layer::SealWrapped,
            RowForm::HsmSealed => Layer::HsmSealed,
            RowForm::Direct => Layer::Direct { cached: false },
        };
        let wrapped = add_layer(seal_wrap, &self.path(&key)?, &value, layer).await;
        let value = wrapped.map_err(ReplicationError::Wrap)?;
        if wrap::wrapped_by(&value).is_some_and(|version| version < seal_key) {
            return Err(ReplicationError::OldSealKey);
        }
        Ok(KeyEffect::Put {
            key,
            value: value.into(),
        })
    }

    /// Returns the operation that stores a marker: some values are wrapped by only some of several
    /// seals, so a later rewrap must add the others.
    pub(crate) fn partial_wrap_marker_op(self) -> Result<Op, ReplicationError> {
        #[expect(clippy::disallowed_methods, reason = "the marker is empty")]
        let marker = self.barrier.encrypt(PARTLY_WRAPPED, &[], 0);
        Ok(Op::Put {
            key: self.barrier.key(PARTLY_WRAPPED).map_err(internal)?.into(),
            value: marker.map_err(internal)?.into(),
        })
    }
}

/// Reads the replicated values of `checkpoint` in the order of their keys, one batch ahead of the
/// receiver. The batches are complete only if the task succeeds. It ends when the receiver is
/// dropped.
pub(crate) fn read_batches(
    checkpoint: Checkpoint,
    local: Arc<UnreplicatedPrefixes>,
) -> (mpsc::Receiver<Vec<KeyEffect>>, JoinHandle<io::Result<()>>) {
    let (sender, batches) = mpsc::channel(1);
    let task = tokio::task::spawn_blocking(move || {
        let send = |batch| {
            sender
                .blocking_send(batch)
                .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        for row in checkpoint.rows()? {
            let (key, _, value) = row?;
            if local.contains(&key) {
                continue;
            }
            let effect = KeyEffect::Put {
                key: Bytes::from(key),
                value: value.into(),
            };
            if !batch.is_empty() && bytes + size_of(&effect) > BATCH_BYTES {
                bytes = 0;
                send(std::mem::take(&mut batch))?;
            }
            bytes += size_of(&effect);
            batch.push(effect);
        }
        send(batch)
    });
    (batches, task)
}

pub(crate) fn key_of(effect: &KeyEffect) -> &[u8] {
    let (KeyEffect::Put { key, .. } | KeyEffect::Delete { key }) = effect;
    key
}

/// The approximate number of bytes that `effect` adds to a command.
pub(crate) fn size_of(effect: &KeyEffect) -> usize {
    const FRAMING: usize = 16;
    match effect {
        KeyEffect::Put { key, value } => key.len() + value.len() + FRAMING,
        KeyEffect::Delete { key } => key.len() + FRAMING,
    }
}

pub(crate) fn is_partial(effect: &KeyEffect) -> bool {
    matches!(effect, KeyEffect::Put { value, .. } if wrap::is_partial(value))
}

pub(crate) fn into_op(effect: KeyEffect) -> Op {
    match effect {
        KeyEffect::Put { key, value } => Op::Put { key, value },
        KeyEffect::Delete { key } => Op::Delete { key },
    }
}

#[cfg(test)]
mod tests {
    use strongroom_seal::keyring::Keyring;

    use super::*;

    #[test]
    fn core_parameters_and_local_paths_are_recognized_by_their_stored_keys() {
        let barrier = Barrier::new(Keyring::generate(0, b"", b"").unwrap());
        let local = UnreplicatedPrefixes::new(&barrier).unwrap();
        assert!(local.contains(&core_key("core/keyring")));
        for (path, is_local) in [
            ("sys/rewrap", true),
            ("sys/seal-keys/3", true),
            ("core/backup/location/x", true),
            ("sys/rewrap2", false),
            ("sys/token/id/x", false),
            ("core/mounts/x", false),
        ] {
            assert_eq!(
                local.contains(&barrier.key(path).unwrap()),
                is_local,
                "{path}"
            );
        }
    }
}

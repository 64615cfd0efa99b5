//! Reads and conditionally changes the *core parameters* of the replicated state: the seal
//! configuration, the wrapped keys, and the intent (a record of the seal key that a rotation is
//! about to create). Their names are not encrypted. Unlike other core parameters, the configuration
//! and the intent are stored in plaintext.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{ClusterError, StoreError},
    request_id::RequestId,
    storage::StorageError,
};
use strongroom_raft::{Command, KeyPrecondition, Op, Raft, StateError};
use strongroom_seal::{
    barrier::core_key,
    config::{SealConfig, SealConfigError, SealKey},
};

use super::{
    adapters,
    bundle::{BundlePosition, KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_INTENT, SealBundle},
};

/// The limit for committing one change.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// [`format_chain`] for `map_err`, in functions whose error type is `String`.
pub(crate) fn error_text(error: impl std::error::Error + 'static) -> String {
    format_chain(&error)
}

/// Why the core parameters could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CoreParameterError {
    #[error(transparent)]
    Read(#[from] StateError),
    #[error("{0} is missing from storage")]
    Missing(&'static str),
    #[error(transparent)]
    Config(#[from] SealConfigError),
    #[error(transparent)]
    Intent(#[from] serde_json::Error),
    #[error(transparent)]
    Commit(#[from] StoreError),
}

impl From<CoreParameterError> for StoreError {
    fn from(error: CoreParameterError) -> Self {
        if let CoreParameterError::Commit(error) = error {
            return error;
        }
        Self::Fatal(format_chain(&error))
    }
}

impl From<CoreParameterError> for StorageError {
    fn from(error: CoreParameterError) -> Self {
        Self::Store(error.into())
    }
}

impl From<CoreParameterError> for ClusterError {
    fn from(error: CoreParameterError) -> Self {
        Self::Unavailable(format_chain(&error))
    }
}

/// The core parameters that exist, each with the log index of its write. No restore happened
/// between the reads.
pub(crate) struct CoreParameters {
    restores: u64,
    values: HashMap<&'static str, (u64, Bytes)>,
}

/// A change of core parameters. It applies only if those in `checks` are unchanged since they were
/// read.
pub(crate) struct CoreParameterChange {
    pub(crate) checks: Vec<&'static str>,
    pub(crate) puts: Vec<(&'static str, Vec<u8>)>,
    pub(crate) deletes: Vec<&'static str>,
}

impl CoreParameters {
    pub(crate) fn read(raft: &Raft) -> Result<Self, CoreParameterError> {
        let state = raft.state();
        let restores = state.restores();
        let mut values = HashMap::new();
        for name in [SEAL_CONFIG, SEAL_INTENT, ROOT_KEY, RECOVERY_KEY, KEYRING] {
            let stored = state.get_at(restores, &core_key(name))?;
            values.extend(stored.map(|stored| (name, stored)));
        }
        Ok(Self { restores, values })
    }

    pub(crate) fn require(&self, name: &'static str) -> Result<&[u8], CoreParameterError> {
        let stored = self.values.get(name);
        let (_, value) = stored.ok_or(CoreParameterError::Missing(name))?;
        Ok(value)
    }

    pub(crate) fn config(&self) -> Result<SealConfig, CoreParameterError> {
        Ok(SealConfig::from_json(self.require(SEAL_CONFIG)?)?)
    }

    pub(crate) fn intent(&self) -> Result<Option<SealKey>, CoreParameterError> {
        let stored = self.values.get(SEAL_INTENT);
        let intent = stored.map(|(_, json)| serde_json::from_slice(json));
        Ok(intent.transpose()?)
    }

    pub(crate) fn bundle(&self) -> Result<SealBundle, CoreParameterError> {
        let root_key = self.require(ROOT_KEY)?;
        let keyring = self.require(KEYRING)?;
        let position = BundlePosition {
            restores: self.restores,
            ..BundlePosition::default()
        };
        Ok(SealBundle::new(position, self.config()?, root_key, keyring))
    }

    /// Commits `config`, on condition that the seal configuration is unchanged since it was read.
    pub(crate) async fn put_config(
        &self,
        raft: &Raft,
        config: &SealConfig,
    ) -> Result<(), CoreParameterError> {
        let change = CoreParameterChange {
            checks: vec![SEAL_CONFIG],
            puts: vec![(SEAL_CONFIG, config.to_json()?)],
            deletes: Vec::new(),
        };
        self.commit(raft, change, &RequestId::random(), COMMIT_TIMEOUT)
            .await
    }

    /// Converts `change` to Raft operations.
    pub(crate) fn to_raft_ops(&self, change: CoreParameterChange) -> Vec<Op> {
        let key = |name| Bytes::from(core_key(name));
        let checks = change.checks.into_iter().map(|name| Op::Check {
            key: key(name),
            expect: match self.values.get(name) {
                Some((index, _)) => KeyPrecondition::ModIndex(*index),
                None => KeyPrecondition::Absent,
            },
        });
        let puts = change.puts.into_iter().map(|(name, value)| Op::Put {
            key: key(name),
            value: value.into(),
        });
        let deletes = change
            .deletes
            .into_iter()
            .map(|name| Op::Delete { key: key(name) });
        checks.chain(puts).chain(deletes).collect()
    }

    pub(crate) async fn commit(
        &self,
        raft: &Raft,
        change: CoreParameterChange,
        id: &RequestId,
        timeout: Duration,
    ) -> Result<(), CoreParameterError> {
        let command = Command {
            request_id: id.bytes(),
            seen_at: id.first_seen_index(),
            restores: self.restores,
            ops: self.to_raft_ops(change),
            ..Command::default()
        };
        let applied = raft
            .propose_maintenance(command, Instant::now() + timeout)
            .await;
        adapters::to_committed(applied.map_err(adapters::propose_error)?)?;
        Ok(())
    }
}

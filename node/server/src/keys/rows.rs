//! The core parameters in the replicated state (seal configuration and wrapped keys), and conditional changes of them.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::chain;
use strongroom_core::request_id::RequestId;
use strongroom_raft::{Command, Expect, Op, Raft};
use strongroom_seal::{
    barrier::core_key,
    config::{SealConfig, SealKey},
};

use super::{
    bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_INTENT, SealBundle},
    wire,
};

/// For one step through the log.
pub(crate) const STEP: Duration = Duration::from_secs(30);

pub(crate) fn failed(error: impl std::error::Error + 'static) -> String {
    chain(&error)
}

/// The core parameters that there are, each with the log index of its write, all of one moment.
pub(crate) struct Rows {
    restores: u64,
    found: HashMap<&'static str, (u64, Bytes)>,
}

/// What is done to core parameters, if those in `checks` are as they were read.
pub(crate) struct Change {
    pub(crate) checks: Vec<&'static str>,
    pub(crate) puts: Vec<(&'static str, Vec<u8>)>,
    pub(crate) deletes: Vec<&'static str>,
}

impl Rows {
    pub(crate) fn read(raft: &Raft) -> Result<Self, String> {
        let state = raft.state();
        let restores = state.restores();
        let mut found = HashMap::new();
        for name in [SEAL_CONFIG, SEAL_INTENT, ROOT_KEY, RECOVERY_KEY, KEYRING] {
            let stored = state.get_at(restores, &core_key(name)).map_err(failed)?;
            found.extend(stored.map(|stored| (name, stored)));
        }
        Ok(Self { restores, found })
    }

    pub(crate) fn part(&self, name: &'static str) -> Result<&[u8], String> {
        let found = self.found.get(name);
        let (_, value) = found.ok_or_else(|| format!("{name} is missing from storage"))?;
        Ok(value)
    }

    pub(crate) fn config(&self) -> Result<SealConfig, String> {
        SealConfig::from_json(self.part(SEAL_CONFIG)?).map_err(failed)
    }

    pub(crate) fn intent(&self) -> Result<Option<SealKey>, String> {
        let found = self.found.get(SEAL_INTENT);
        let intent = found.map(|(_, json)| serde_json::from_slice(json));
        intent.transpose().map_err(failed)
    }

    pub(crate) fn bundle(&self) -> Result<SealBundle, String> {
        let (root_key, keyring) = (self.part(ROOT_KEY)?, self.part(KEYRING)?);
        Ok(SealBundle::new(
            (0, self.restores),
            0,
            self.config()?,
            root_key,
            keyring,
        ))
    }

    pub(crate) async fn put_config(&self, raft: &Raft, config: &SealConfig) -> Result<(), String> {
        let change = Change {
            checks: vec![SEAL_CONFIG],
            puts: vec![(SEAL_CONFIG, config.to_json().map_err(failed)?)],
            deletes: Vec::new(),
        };
        self.commit(raft, change, &RequestId::random(), STEP).await
    }

    /// The operations of `change`.
    pub(crate) fn ops(&self, change: Change) -> Vec<Op> {
        let key = |name| Bytes::from(core_key(name));
        let checks = change.checks.into_iter().map(|name| Op::Check {
            key: key(name),
            expect: match self.found.get(name) {
                Some((index, _)) => Expect::ModIndex(*index),
                None => Expect::Absent,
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
        change: Change,
        id: &RequestId,
        patience: Duration,
    ) -> Result<(), String> {
        let command = Command {
            request_id: id.bytes(),
            seen_at: id.seen_at(),
            restores: self.restores,
            ops: self.ops(change),
            ..Command::default()
        };
        let applied = raft
            .propose_maintenance(command, Instant::now() + patience)
            .await;
        let applied = applied.map_err(|error| failed(wire::propose_error(error)))?;
        wire::committed(applied).map_err(failed)?;
        Ok(())
    }
}

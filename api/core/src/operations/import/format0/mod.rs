//! Converts the encrypted records of format 0, the stored format before version 0.1.0, to feature
//! level 1. No request runs this code.
//!
//! In: every encrypted record of a state of format 0. Out: the few records to write and to delete;
//! all others are valid as they are.
//!
//! | Format 0 | Level 1 |
//! |---|---|
//! | the root token is in `sys/token/id`, seal-wrapped | it is in `sys/token/root`, encrypted directly by the HSM |
//! | `auth/token/` is not stored, its identifiers are derived | it is a mount, with the same identifiers |
//! | a `generic` mount is KV version 1 whatever its options say | its option `version` selects the engine |
//! | no `sys/rights-version`, the version that invalidates cached ACLs | every cluster has one |
//!
//! Invariants
//! - Every record is decrypted once. One that is damaged or unknown is an error.
//! - No error holds a secret's name or value.

use std::collections::BTreeMap;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::format0::*;
use crate::{
    operations::backup::snapshot_auto::{SnapshotSchedule, SnapshotScheduleStatus},
    ports::{Barrier, BarrierError, RequestId, SealWrap, StoredBatch},
    state::{
        autopilot::AutopilotConfig,
        effective_policies,
        mounts::{self, Mount},
        namespaces,
        token::{self, ROOT_POLICY, TokenEntry, TokenOrigin},
    },
    storage::{self, Batch, Layer, LayerRule, layer},
};

/// The mount types of format 0.
const MOUNT_TYPES: [&str; 5] = ["kv", "generic", "cubbyhole", "system", "identity"];

/// Why records cannot be converted. A record is named by its path, cut off before any secret's
/// name.
#[derive(Debug, thiserror::Error)]
pub enum Format0RecordError {
    /// The record, or its name, does not decrypt.
    #[error("the record {0} cannot be decrypted")]
    Decrypt(String, #[source] BarrierError),
    /// Format 0 has no such record.
    #[error("the record {0} is unknown in format 0")]
    Unknown(String),
    /// The record decrypts, but is not what format 0 stores there.
    #[error("the record {0} is malformed")]
    Malformed(String),
    /// Format 0 always has exactly one token.
    #[error("the data holds {0} root tokens instead of one")]
    RootTokens(usize),
    /// A mount with seal wrap holds a value without it.
    #[error("the seal-wrapped mount `{0}` holds a secret that is not seal-wrapped")]
    NotWrapped(String),
    /// The new records could not be encrypted.
    #[error("encrypting the converted records failed")]
    Encrypt(#[source] BarrierError),
}

/// Prefixes of stored keys. Every later format has a key with one of them, and format 0 has none.
///
/// # Errors
/// When `barrier` cannot encrypt a name.
pub fn later_key_prefixes(barrier: &dyn Barrier) -> Result<[Vec<u8>; 2], BarrierError> {
    // The second prefix is needed because 0.1.0 restored snapshots of format 0 unconverted, and
    // such a cluster is usable after `generate-root`.
    Ok([
        barrier.key("sys/rights-version")?,
        barrier.prefix("sys/token/root")?,
    ])
}

/// The result of a conversion.
#[derive(Debug)]
pub struct Format0Conversion {
    /// The records to write and to delete.
    pub changes: StoredBatch,
    /// Number of key/value mounts.
    pub mounts: usize,
    /// Number of secrets in them and in the cubbyhole.
    pub secrets: u64,
}

/// A token entry of format 0.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Format0RootToken {
    version: u32,
    accessor: String,
    policies: Vec<String>,
    creation_time: u64,
    creation_ttl: u64,
    display_name: String,
    path: String,
    num_uses: u64,
    orphan: bool,
}

/// The values stored under one mount's UUID.
#[derive(Default)]
struct MountContents {
    secrets: u64,
    has_value_without_seal_wrap: bool,
}

/// Converts the records of a format 0 state, which it takes one by one, in any order.
pub struct Format0Converter<'a> {
    barrier: &'a dyn Barrier,
    seal_wrap: &'a dyn SealWrap,
    batch: Batch,
    root_tokens: usize,
    mounts: Vec<Mount>,
    contents: BTreeMap<String, MountContents>,
}

impl<'a> Format0Converter<'a> {
    /// A converter that uses the keys of the data to convert.
    #[must_use]
    pub fn new(barrier: &'a dyn Barrier, seal_wrap: &'a dyn SealWrap) -> Self {
        Self {
            barrier,
            seal_wrap,
            batch: Batch::default(),
            root_tokens: 0,
            mounts: Vec::new(),
            contents: BTreeMap::new(),
        }
    }

    /// Verifies one record other than the wrapped keys and the seal configuration.
    ///
    /// # Errors
    /// `Decrypt`, `Unknown` or `Malformed`.
    pub async fn add(&mut self, key: &[u8], stored: &[u8]) -> Result<(), Format0RecordError> {
        let path = self.barrier.path(key).map_err(|source| {
            Format0RecordError::Decrypt(format!("with the stored key {}", hex::encode(key)), source)
        })?;
        let path =
            path.ok_or_else(|| Format0RecordError::Unknown(format!("`{}`", key.escape_ascii())))?;

        let row = (path.as_str(), stored.to_vec().into());
        let row = layer::decrypt_row(self.barrier, self.seal_wrap, row, LayerRule::AnyOfMounts);
        let decrypt_error = |source| Format0RecordError::Decrypt(redacted_path(&path), source);
        let (layer, value) = row.await.map_err(decrypt_error)?;

        let segments: Vec<&str> = path.split('/').collect();
        match (segments.as_slice(), layer) {
            (["logical", uuid, _, ..], Layer::Barrier | Layer::SealWrapped) => {
                let contents = self.contents.entry((*uuid).to_owned()).or_default();
                contents.secrets += 1;
                contents.has_value_without_seal_wrap |= layer == Layer::Barrier;
            }
            (["sys", "token", "id", id], Layer::SealWrapped) => {
                self.add_root_token(&path, id, &value)?
            }
            (["core", "mounts", _], Layer::Barrier) => self.add_mount(&path, &value)?,
            (["core", "raft", "autopilot"], Layer::Barrier) => {
                _ = parse::<AutopilotConfig>(&path, &value)?
            }
            (["core", "snapshot-auto", "config", ..], Layer::Barrier) => {
                parse::<SnapshotSchedule>(&path, &value)?;
            }
            (["core", "snapshot-auto", "status", ..], Layer::Barrier) => {
                parse::<SnapshotScheduleStatus>(&path, &value)?;
            }
            // Only its `mod_index` matters, so it is rewritten with an empty value.
            (["core", "mounts-version"], Layer::Barrier) => {
                self.batch.put(&path, Vec::new(), Layer::Barrier);
            }
            (["sys", "token", "accessor", _], Layer::Barrier) => {}
            _ => return Err(Format0RecordError::Unknown(redacted_path(&path))),
        }
        Ok(())
    }

    fn add_root_token(
        &mut self,
        path: &str,
        id: &str,
        value: &[u8],
    ) -> Result<(), Format0RecordError> {
        let old: Format0RootToken = parse(path, value)?;
        let is_unlimited = old.creation_ttl == 0 && old.num_uses == 0 && old.orphan;
        if old.version != 1 || old.policies != [ROOT_POLICY] || !is_unlimited {
            return Err(Format0RecordError::Malformed(redacted_path(path)));
        }
        let entry = serde_json::from_value::<TokenEntry>(json!({
            "version": 1,
            "accessor": old.accessor,
            "policies": old.policies,
            "path": old.path,
            "display_name": old.display_name,
            "issued_ms": old.creation_time.saturating_mul(1000),
        }));
        let entry = entry.map_err(|_| Format0RecordError::Malformed(redacted_path(path)))?;
        let origin = TokenOrigin::Operator;
        #[expect(clippy::disallowed_methods, reason = "an operator converts offline")]
        token::put(self.barrier, id, &entry, origin, &mut self.batch)
            .map_err(|_| Format0RecordError::Malformed(redacted_path(path)))?;
        self.batch.delete(path);
        self.root_tokens += 1;
        Ok(())
    }

    fn add_mount(&mut self, path: &str, value: &[u8]) -> Result<(), Format0RecordError> {
        let mut mount: Mount = parse(path, value)?;
        if !MOUNT_TYPES.contains(&mount.kind.as_str()) || mount.is_kv_v2() {
            let name = format!("`{path}`, a mount of type `{}`,", mount.kind);
            return Err(Format0RecordError::Unknown(name));
        }
        let options = mount.options.as_mut();
        if let Some(version) = options.and_then(|options| options.get_mut("version"))
            && version == "2"
        {
            "1".clone_into(version);
            mounts::put(&mut self.batch, &mount);
        }
        self.mounts.push(mount);
        Ok(())
    }

    /// Checks the records against each other, and encrypts the new ones.
    ///
    /// # Errors
    /// `RootTokens`, `NotWrapped` or `Encrypt`.
    pub async fn finish(mut self) -> Result<Format0Conversion, Format0RecordError> {
        if self.root_tokens != 1 {
            return Err(Format0RecordError::RootTokens(self.root_tokens));
        }

        let mut kv_mounts = 0;
        let mut secrets = 0;
        for mount in self.mounts.iter().filter(|mount| !mount.tainted) {
            let contents = self.contents.remove(&mount.uuid).unwrap_or_default();
            if mount.seal_wrap && contents.has_value_without_seal_wrap {
                return Err(Format0RecordError::NotWrapped(mount.path.clone()));
            }
            kv_mounts += usize::from(matches!(mount.kind.as_str(), "kv" | "generic"));
            secrets += contents.secrets;
        }

        let [.., mut token_mount] = mounts::built_in_mounts(&namespaces::ROOT);
        token_mount.assign_identifiers(&self.barrier.hmac("mount", b"auth/token/"));
        mounts::put(&mut self.batch, &token_mount);
        effective_policies::bump_version(&mut self.batch);

        let id = RequestId::random();
        let encrypted = storage::encrypt(self.barrier, self.seal_wrap, self.batch, &id).await;
        Ok(Format0Conversion {
            changes: encrypted.map_err(Format0RecordError::Encrypt)?.batch,
            mounts: kv_mounts,
            secrets,
        })
    }
}

/// Decodes a record. The parser's message is dropped, because it may quote the plaintext.
fn parse<T: DeserializeOwned>(path: &str, value: &[u8]) -> Result<T, Format0RecordError> {
    strongroom_kit::record::decode(value)
        .map_err(|_| Format0RecordError::Malformed(redacted_path(path)))
}

/// The first two segments of `path`, which identify the kind of record or its mount.
fn redacted_path(path: &str) -> String {
    match path.match_indices('/').nth(1) {
        Some((offset, _)) => format!("`{}/…`", path.get(..offset).unwrap_or_default()),
        None => format!("`{path}`"),
    }
}

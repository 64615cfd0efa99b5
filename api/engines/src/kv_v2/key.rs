//! The stored metadata of a secret, and the operations that keep it consistent with the data of its
//! versions.
//!
//! The metadata (in Vault, the *key metadata* or *key*) is rewritten with every version, so it is
//! stored as a protocol buffer, which takes a fifth of the size of JSON. The JSON that earlier
//! builds of Strongroom stored is still read: it begins with `{`, which no encoded
//! [`KvKeyMetadataProto`] does.
//!
//! A *slot* is the numbered storage entry that holds the data of one version: see `versions.rs`.

use std::{collections::VecDeque, sync::Arc};

use prost::Message;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Failure, Seconds, Storable, StorageWrite, StoredRecord, ZeroizingVec, fields::StringMap,
    response, time::rfc3339,
};
use strongroom_responses::engines::KvVersionResponse;

use super::{
    KvConfig, SEAL_WRAPPED, is_secret_path,
    versions::{self, KvVersionRecord, KvVersionsProto},
};

/// Number of versions to keep if neither the mount nor the secret sets `max_versions`.
const DEFAULT_MAX_VERSIONS: u64 = 10;

/// The metadata of a secret. Times are milliseconds since the Unix epoch.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct KvKeyMetadata {
    /// Number of the latest version. 0 if none has been written.
    pub(super) current_version: u64,
    /// Number of the oldest retained version. As in Vault, it is 0 until the secret reaches its
    /// maximum number of versions.
    pub(super) oldest_version: u64,
    /// The retained versions, oldest first. The last one is `current_version`.
    #[serde(deserialize_with = "versions::deserialize_versions")]
    pub(super) versions: VecDeque<KvVersionRecord>,
    pub(super) settings: KvSecretSettings,
    /// Counts the changes of `settings`.
    pub(super) settings_version: u64,
    pub(super) created: u64,
    pub(super) updated: u64,
    /// The secret's data, if it is still *left* where KV version 1 stored it, at the secret's own
    /// path. [`Self::save`] moves it to slot 1.
    #[serde(skip)]
    left: Option<ZeroizingVec>,
}

/// The settings of a secret that clients write through `metadata/`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KvSecretSettings {
    pub(super) max_versions: u32,
    pub(super) cas_required: bool,
    pub(super) metadata_cas_required: bool,
    pub(super) delete_version_after: Seconds,
    pub(super) custom_metadata: StringMap,
}

/// The stored form of [`KvKeyMetadata`].
#[derive(Message)]
struct KvKeyMetadataProto {
    #[prost(uint64, tag = "1")]
    current_version: u64,
    #[prost(uint64, tag = "2")]
    oldest_version: u64,
    #[prost(message, required, tag = "3")]
    versions: KvVersionsProto,
    /// [`KvSecretSettings`] as JSON. Empty for the default settings.
    #[prost(bytes = "vec", tag = "4")]
    settings: Vec<u8>,
    #[prost(uint64, tag = "5")]
    settings_version: u64,
    #[prost(uint64, tag = "6")]
    created: u64,
    #[prost(uint64, tag = "7")]
    updated: u64,
}

impl Storable for KvKeyMetadata {
    const FOLDER: &str = "./keys";
    const WRAPPED: bool = false;

    fn encode(&self) -> Result<ZeroizingVec, Failure> {
        let settings = if self.settings == KvSecretSettings::default() {
            Vec::new()
        } else {
            response::to_json_bytes(&self.settings)?.to_vec()
        };
        let proto = KvKeyMetadataProto {
            current_version: self.current_version,
            oldest_version: self.oldest_version,
            versions: KvVersionsProto::from_versions(&self.versions),
            settings,
            settings_version: self.settings_version,
            created: self.created,
            updated: self.updated,
        };
        Ok(ZeroizingVec::new(proto.encode_to_vec()))
    }

    fn decode(stored: &[u8]) -> Option<Self> {
        if *stored.first()? == b'{' {
            return strongroom_kit::record::decode(stored).ok();
        }

        let mut proto = KvKeyMetadataProto {
            versions: KvVersionsProto::with_capacity(DEFAULT_MAX_VERSIONS as usize),
            ..KvKeyMetadataProto::default()
        };
        proto.merge(stored).ok()?;
        // prost drops unknown fields, so a shorter encoding means that the record has some.
        if proto.encoded_len() < stored.len() {
            return None;
        }

        Some(Self {
            current_version: proto.current_version,
            oldest_version: proto.oldest_version,
            versions: proto.versions.into_versions()?,
            settings: match proto.settings.as_slice() {
                [] => KvSecretSettings::default(),
                json => strongroom_kit::record::decode(json).ok()?,
            },
            settings_version: proto.settings_version,
            created: proto.created,
            updated: proto.updated,
            left: None,
        })
    }

    fn memory(&self, stored_len: usize) -> usize {
        // A large record consists mostly of custom metadata.
        size_of::<Self>() + self.versions.capacity() * size_of::<KvVersionRecord>() + 3 * stored_len
    }
}

/// The time at which the mount was upgraded from KV version 1 to 2, in milliseconds since the Unix
/// epoch.
#[derive(Serialize, Deserialize)]
pub(super) struct KvUpgradeTime(u64);

impl StoredRecord for KvUpgradeTime {
    const FOLDER: &str = "./upgraded";
}

impl KvUpgradeTime {
    pub(super) fn to_storage_write(now_ms: u64) -> StorageWrite {
        StorageWrite {
            path: <Self as StoredRecord>::FOLDER.to_owned(),
            value: Some(ZeroizingVec::new(now_ms.to_string().into_bytes())),
            wrapped: <Self as StoredRecord>::WRAPPED,
        }
    }
}

/// Returns the storage path of a secret's slot. The slot number follows the last dot, so the paths
/// of different slots never collide.
pub(super) fn version_data_path(path: &str, slot: u64) -> String {
    ["./versions/", path, ".", &slot.to_string()].concat()
}

/// A version of a secret, with its data and the secret's metadata.
pub(super) struct KvLoadedVersion {
    pub(super) metadata: Arc<KvKeyMetadata>,
    pub(super) version_response: KvVersionResponse,
    /// `None` if the version is deleted or destroyed.
    pub(super) data: Option<ZeroizingVec>,
}

impl KvKeyMetadata {
    pub(super) async fn find(cx: Cx<'_>, path: &str) -> Result<Option<Self>, Failure> {
        if !is_secret_path(path) {
            return Ok(None);
        }
        if let Some(metadata) = cx.store.get::<Self>(path).await? {
            return Ok(Some(metadata));
        }
        Self::from_v1_secret(cx, path).await
    }

    /// Whether [`KvKeyMetadata::find`] would find a secret at `path`.
    pub(super) async fn exists(cx: Cx<'_>, path: &str) -> Result<bool, Failure> {
        Ok(is_secret_path(path)
            && (cx.store.contains::<Self>(path).await?
                || cx.store.exists(path, SEAL_WRAPPED).await?))
    }

    /// Like [`KvKeyMetadata::find`], but returns a shared value from the cache, for requests that
    /// only read.
    async fn find_cached(cx: Cx<'_>, path: &str) -> Result<Option<Arc<Self>>, Failure> {
        if !is_secret_path(path) {
            return Ok(None);
        }
        match cx.store.get_cached(path).await? {
            Some(metadata) => Ok(Some(metadata)),
            None => Ok(Box::pin(Self::from_v1_secret(cx, path))
                .await?
                .map(Arc::new)),
        }
    }

    /// Builds metadata for a secret that KV version 1 stored at `path`, if there is one.
    async fn from_v1_secret(cx: Cx<'_>, path: &str) -> Result<Option<Self>, Failure> {
        let Some(v1_data) = cx.store.read(path, SEAL_WRAPPED).await? else {
            return Ok(None);
        };
        let upgraded = cx.store.get::<KvUpgradeTime>("").await?;
        let created = upgraded.map_or(0, |KvUpgradeTime(upgraded_ms)| upgraded_ms);
        Ok(Some(Self {
            current_version: 1,
            oldest_version: 1,
            versions: VecDeque::from([KvVersionRecord::new(created, None)]),
            created,
            updated: created,
            left: Some(v1_data),
            ..Self::default()
        }))
    }

    /// Returns the version number of the first element of `versions`.
    fn first_version_number(&self) -> u64 {
        let next = self.current_version.saturating_add(1);
        next.saturating_sub(self.versions.len() as u64)
    }

    /// Returns the retained versions with their numbers, oldest first.
    pub(super) fn versions(&self) -> impl Iterator<Item = (u64, &KvVersionRecord)> {
        (self.first_version_number()..=u64::MAX).zip(&self.versions)
    }

    fn version_index(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.first_version_number())?).ok()
    }

    pub(super) fn find_version(&self, number: u64) -> Option<&KvVersionRecord> {
        self.versions.get(self.version_index(number)?)
    }

    pub(super) fn find_version_mut(&mut self, number: u64) -> Option<&mut KvVersionRecord> {
        self.versions.get_mut(self.version_index(number)?)
    }

    /// Loads version `number`, or the latest if `number` is 0 or negative. Fails with 404 if the
    /// version never existed or was pruned, and with a write conflict ([`Failure::Overtaken`]) if
    /// its data is missing three times in a row.
    pub(super) async fn load_version(
        cx: Cx<'_>,
        path: &str,
        number: i64,
    ) -> Result<KvLoadedVersion, Failure> {
        // A concurrent write may remove or replace the data after the metadata was read. Reading
        // the metadata again shows that change.
        for _ in 0..3 {
            let metadata = Self::find_cached(cx, path)
                .await?
                .ok_or(Failure::NotFound)?;

            let number = match u64::try_from(number) {
                Ok(0) | Err(_) => metadata.current_version,
                Ok(number) => number,
            };
            let version = metadata.find_version(number).ok_or(Failure::NotFound)?;
            let version_response = metadata.version_response(number, version);
            if version.is_deleted_or_destroyed(cx.request.now_ms) {
                let data = None;
                return Ok(KvLoadedVersion {
                    metadata,
                    version_response,
                    data,
                });
            }

            let data = match &metadata.left {
                Some(v1_data) => Some(v1_data.clone()),
                None => {
                    let data_path = version_data_path(path, version.slot(number));
                    let stored = cx.store.read(&data_path, SEAL_WRAPPED).await?;
                    stored.and_then(|stored| version.decode_slot(number, stored))
                }
            };
            if data.is_some() {
                return Ok(KvLoadedVersion {
                    metadata,
                    version_response,
                    data,
                });
            }
        }
        Err(Failure::Overtaken)
    }

    /// Adds a version, prunes the versions that exceed `max_versions`, and saves the metadata.
    pub(super) fn add_version(
        mut self,
        cx: Cx<'_>,
        config: &KvConfig,
        path: &str,
        data: ZeroizingVec,
    ) -> Result<KvVersionResponse, Failure> {
        let now_ms = cx.request.now_ms;
        let number = self.current_version + 1;
        self.updated = now_ms;
        if self.created == 0 {
            self.created = now_ms;
        }

        // As in Vault, the larger of the two limits applies.
        let max_versions = match self.settings.max_versions.max(config.max_versions) {
            0 => DEFAULT_MAX_VERSIONS,
            max_versions => max_versions.into(),
        };

        // The new version reuses the slot of the first pruned version.
        let mut free_slot = None;
        if number - self.oldest_version >= max_versions {
            self.oldest_version = number - max_versions + 1;
            for pruned_number in self.first_version_number()..self.oldest_version {
                match self.versions.pop_front() {
                    Some(version) if free_slot.is_none() => {
                        free_slot = Some(version.slot(pruned_number))
                    }
                    Some(version) if !version.destroyed => {
                        Self::remove_version_data(cx, path, pruned_number, &version)
                    }
                    Some(_) | None => {}
                }
            }
        }

        let mut version = KvVersionRecord::new(now_ms, free_slot);
        version.deletion = config.deletion_time_ms(now_ms, self.settings.delete_version_after);
        let version_response = self.version_response(number, &version);
        let data_path = version_data_path(path, version.slot(number));
        let stored = version.encode_slot(number, data);
        cx.store.write(data_path, Some(stored), SEAL_WRAPPED);

        self.versions.push_back(version);
        self.current_version = number;
        self.save(cx, path)?;
        Ok(version_response)
    }

    /// Removes the data of a version.
    pub(super) fn remove_version_data(
        cx: Cx<'_>,
        path: &str,
        number: u64,
        version: &KvVersionRecord,
    ) {
        let data_path = version_data_path(path, version.slot(number));
        cx.store.write(data_path, None, SEAL_WRAPPED);
    }

    /// Stores the metadata. Data that KV version 1 stored is moved to slot 1, or removed if that
    /// version is pruned or destroyed.
    pub(super) fn save(&mut self, cx: Cx<'_>, path: &str) -> Result<(), Failure> {
        if let Some(v1_data) = self.left.take() {
            cx.store.write(path.to_owned(), None, SEAL_WRAPPED);
            if self.find_version(1).is_some_and(|first| !first.destroyed) {
                cx.store
                    .write(version_data_path(path, 1), Some(v1_data), SEAL_WRAPPED);
            }
        }
        cx.store.put(path, self)
    }

    /// Removes the secret's metadata and the data of all its versions.
    pub(super) fn remove(&self, cx: Cx<'_>, path: &str) {
        if self.left.is_some() {
            cx.store.write(path.to_owned(), None, SEAL_WRAPPED);
            return;
        }
        for (number, version) in self.versions() {
            if !version.destroyed {
                Self::remove_version_data(cx, path, number, version);
            }
        }
        cx.store.remove::<Self>(path);
    }

    fn version_response(&self, number: u64, version: &KvVersionRecord) -> KvVersionResponse {
        KvVersionResponse {
            created_time: rfc3339(version.created),
            custom_metadata: self.settings.custom_metadata(),
            deletion_time: version.deletion.map(rfc3339).unwrap_or_default(),
            destroyed: version.destroyed,
            version: number,
        }
    }
}

impl KvSecretSettings {
    /// Returns the custom metadata for a response, which has `null` instead of an empty map.
    pub(super) fn custom_metadata(&self) -> Option<StringMap> {
        if self.custom_metadata.is_empty() {
            None
        } else {
            Some(self.custom_metadata.clone())
        }
    }
}

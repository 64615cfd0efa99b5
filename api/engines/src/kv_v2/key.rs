//! What is stored of a secret.
//!
//! A key is written again with every version, so it is stored as a protocol buffer: a fifth of what it takes as JSON. Earlier builds have
//! stored JSON, which is still read; it begins with `{`, and no [`KeyProto`] does.

use std::{collections::VecDeque, sync::Arc};

use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_identity::time::rfc3339 as time;
use strongroom_kit::{Cx, Failure, Kept, Seconds, Storable, Text, Write, answer, fields::Texts};

use super::{
    Config, WRAPPED, is_secret,
    versions::{self, Version, VersionsProto},
};

/// Versions kept if nobody says how many.
const MAX_VERSIONS: u64 = 10;

/// All that is known of a secret but its data. Times are milliseconds since the Unix epoch.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    /// 0: none was written yet.
    pub(super) current_version: u64,
    /// As in Vault 0 until there are as many as are kept.
    pub(super) oldest_version: u64,
    /// Up to the current one.
    #[serde(deserialize_with = "versions::read")]
    pub(super) versions: VecDeque<Version>,
    pub(super) settings: Settings,
    /// Counts the changes of `settings`.
    pub(super) settings_version: u64,
    pub(super) created: u64,
    pub(super) updated: u64,
    /// The data that version 1 of the engine has left at the secret's path.
    #[serde(skip)]
    left: Option<Text>,
}

/// What its users say of a secret.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    pub(super) max_versions: u32,
    pub(super) cas_required: bool,
    pub(super) metadata_cas_required: bool,
    pub(super) delete_version_after: Seconds,
    pub(super) custom_metadata: Texts,
}

/// A [`Key`] as it is stored.
#[derive(Message)]
struct KeyProto {
    #[prost(uint64, tag = "1")]
    current_version: u64,
    #[prost(uint64, tag = "2")]
    oldest_version: u64,
    #[prost(message, required, tag = "3")]
    versions: VersionsProto,
    /// JSON; empty if they are the default.
    #[prost(bytes = "vec", tag = "4")]
    settings: Vec<u8>,
    #[prost(uint64, tag = "5")]
    settings_version: u64,
    #[prost(uint64, tag = "6")]
    created: u64,
    #[prost(uint64, tag = "7")]
    updated: u64,
}

impl Storable for Key {
    const FOLDER: &str = "./keys";
    const WRAPPED: bool = false;

    fn encode(&self) -> Result<Text, Failure> {
        let settings = if self.settings == Settings::default() {
            Vec::new()
        } else {
            answer::text(&self.settings)?.to_vec()
        };
        let proto = KeyProto {
            current_version: self.current_version,
            oldest_version: self.oldest_version,
            versions: VersionsProto::of(&self.versions),
            settings,
            settings_version: self.settings_version,
            created: self.created,
            updated: self.updated,
        };
        Ok(Text::new(proto.encode_to_vec()))
    }

    fn decode(stored: &[u8]) -> Option<Self> {
        if *stored.first()? == b'{' {
            return strongroom_kit::record::decode(stored).ok();
        }
        let mut proto = KeyProto {
            versions: VersionsProto::with_capacity(MAX_VERSIONS as usize),
            ..KeyProto::default()
        };
        proto.merge(stored).ok()?;
        // prost drops the fields that it does not know.
        if proto.encoded_len() < stored.len() {
            return None;
        }
        Some(Self {
            current_version: proto.current_version,
            oldest_version: proto.oldest_version,
            versions: proto.versions.versions()?,
            settings: match proto.settings.as_slice() {
                [] => Settings::default(),
                json => strongroom_kit::record::decode(json).ok()?,
            },
            settings_version: proto.settings_version,
            created: proto.created,
            updated: proto.updated,
            left: None,
        })
    }

    fn memory(&self, stored_len: usize) -> usize {
        // Most of a long one is custom metadata.
        size_of::<Self>() + self.versions.capacity() * size_of::<Version>() + 3 * stored_len
    }
}

/// When a mount of version 1 became one of version 2.
#[derive(Serialize, Deserialize)]
pub(super) struct Upgraded(u64);

impl Kept for Upgraded {
    const FOLDER: &str = "./upgraded";
}

impl Upgraded {
    pub(super) fn write(now_ms: u64) -> Write {
        Write {
            path: <Self as Kept>::FOLDER.to_owned(),
            value: Some(Text::new(now_ms.to_string().into_bytes())),
            wrapped: <Self as Kept>::WRAPPED,
        }
    }
}

/// Where a slot of a secret is. Its number is what follows the last dot, so that no two slots meet.
pub(super) fn place(path: &str, slot: u64) -> String {
    ["./versions/", path, ".", &slot.to_string()].concat()
}

/// A version that was asked for.
pub(super) struct Found {
    pub(super) key: Arc<Key>,
    pub(super) info: VersionInfo,
    /// `None`: it was deleted.
    pub(super) data: Option<Text>,
}

impl Key {
    pub(super) async fn find(cx: Cx<'_>, path: &str) -> Result<Option<Self>, Failure> {
        if !is_secret(path) {
            return Ok(None);
        }
        if let Some(key) = cx.store.get::<Self>(path).await? {
            return Ok(Some(key));
        }
        Self::of_version_1(cx, path).await
    }

    /// Whether [`Key::find`] would find one.
    pub(super) async fn exists(cx: Cx<'_>, path: &str) -> Result<bool, Failure> {
        Ok(is_secret(path)
            && (cx.store.contains::<Self>(path).await? || cx.store.has(path, WRAPPED).await?))
    }

    /// As [`Key::find`], for readers.
    async fn shared(cx: Cx<'_>, path: &str) -> Result<Option<Arc<Self>>, Failure> {
        if !is_secret(path) {
            return Ok(None);
        }
        match cx.store.shared(path).await? {
            Some(key) => Ok(Some(key)),
            None => Ok(Box::pin(Self::of_version_1(cx, path)).await?.map(Arc::new)),
        }
    }

    /// A key for what version 1 of the engine has left at `path`.
    async fn of_version_1(cx: Cx<'_>, path: &str) -> Result<Option<Self>, Failure> {
        let Some(left) = cx.store.read(path, WRAPPED).await? else {
            return Ok(None);
        };
        let upgraded = cx.store.get::<Upgraded>("").await?;
        let created = upgraded.map_or(0, |Upgraded(at)| at);
        Ok(Some(Self {
            current_version: 1,
            oldest_version: 1,
            versions: VecDeque::from([Version::new(created, None, None)]),
            created,
            updated: created,
            left: Some(left),
            ..Self::default()
        }))
    }

    /// Number of the first of `versions`.
    fn first(&self) -> u64 {
        let next = self.current_version.saturating_add(1);
        next.saturating_sub(self.versions.len() as u64)
    }

    /// The versions that are kept, with their numbers.
    pub(super) fn versions(&self) -> impl Iterator<Item = (u64, &Version)> {
        (self.first()..=u64::MAX).zip(&self.versions)
    }

    fn position(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.first())?).ok()
    }

    pub(super) fn get(&self, number: u64) -> Option<&Version> {
        self.versions.get(self.position(number)?)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Version> {
        self.versions.get_mut(self.position(number)?)
    }

    /// A version, by default the latest; 404 if there never was one, or it is too old.
    pub(super) async fn version(cx: Cx<'_>, path: &str, number: i64) -> Result<Found, Failure> {
        // A write may remove or replace the data after the key was read, and then the key says so.
        for _ in 0..3 {
            let key = Self::shared(cx, path).await?.ok_or(Failure::NotFound)?;
            let number = match u64::try_from(number) {
                Ok(0) | Err(_) => key.current_version,
                Ok(number) => number,
            };
            let version = key.get(number).ok_or(Failure::NotFound)?;
            let info = key.info(number, version);
            if version.is_gone(cx.request.now_ms) {
                let data = None;
                return Ok(Found { key, info, data });
            }
            let data = match &key.left {
                Some(left) => Some(left.clone()),
                None => {
                    let place = place(path, version.slot(number));
                    let stored = cx.store.read(&place, WRAPPED).await?;
                    stored.and_then(|stored| version.data(number, stored))
                }
            };
            if data.is_some() {
                return Ok(Found { key, info, data });
            }
        }
        Err(Failure::Overtaken)
    }

    /// Adds a version, and removes those that are too many now.
    pub(super) fn add(
        mut self,
        cx: Cx<'_>,
        config: &Config,
        path: &str,
        data: Text,
    ) -> Result<VersionInfo, Failure> {
        let now_ms = cx.request.now_ms;
        let number = self.current_version + 1;
        self.updated = now_ms;
        if self.created == 0 {
            self.created = now_ms;
        }
        // As in Vault the larger number counts.
        let kept = match self.settings.max_versions.max(config.max_versions) {
            0 => MAX_VERSIONS,
            kept => kept.into(),
        };
        let mut free = None;
        if number - self.oldest_version >= kept {
            self.oldest_version = number - kept + 1;
            for old in self.first()..self.oldest_version {
                match self.versions.pop_front() {
                    Some(version) if free.is_none() => free = Some(version.slot(old)),
                    Some(version) if !version.destroyed => Self::forget(cx, path, old, &version),
                    Some(_) | None => {}
                }
            }
        }
        let deletion = config.deletion(now_ms, self.settings.delete_version_after);
        let version = Version::new(now_ms, deletion, free);
        let info = self.info(number, &version);
        let place = place(path, version.slot(number));
        let stored = version.stored(number, data);
        cx.store.write(place, Some(stored), WRAPPED);
        self.versions.push_back(version);
        self.current_version = number;
        self.save(cx, path)?;
        Ok(info)
    }

    /// Removes the data of a version.
    pub(super) fn forget(cx: Cx<'_>, path: &str, number: u64, version: &Version) {
        let place = place(path, version.slot(number));
        cx.store.write(place, None, WRAPPED);
    }

    pub(super) fn save(&mut self, cx: Cx<'_>, path: &str) -> Result<(), Failure> {
        if let Some(left) = self.left.take() {
            cx.store.write(path.to_owned(), None, WRAPPED);
            if self.get(1).is_some_and(|first| !first.destroyed) {
                cx.store.write(place(path, 1), Some(left), WRAPPED);
            }
        }
        cx.store.put(path, self)
    }

    /// Removes all there is of the secret.
    pub(super) fn remove(&self, cx: Cx<'_>, path: &str) {
        if self.left.is_some() {
            cx.store.write(path.to_owned(), None, WRAPPED);
            return;
        }
        for (number, version) in self.versions() {
            if !version.destroyed {
                Self::forget(cx, path, number, version);
            }
        }
        cx.store.remove::<Self>(path);
    }

    fn info(&self, number: u64, version: &Version) -> VersionInfo {
        VersionInfo {
            created_time: time(version.created),
            custom_metadata: self.settings.custom_metadata(),
            deletion_time: version.deletion.map(time).unwrap_or_default(),
            destroyed: version.destroyed,
            version: number,
        }
    }
}

impl Settings {
    /// As answers have them.
    pub(super) fn custom_metadata(&self) -> Option<Texts> {
        Some(&self.custom_metadata)
            .filter(|texts| !texts.is_empty())
            .cloned()
    }
}

/// Metadata of a version.
#[derive(Serialize, JsonSchema)]
pub(super) struct VersionInfo {
    /// Creation time of the version, in RFC 3339 format.
    created_time: String,
    /// User-defined metadata of the secret. `null` if there is none.
    custom_metadata: Option<Texts>,
    /// Time at which the version was or will be soft-deleted, in RFC 3339 format. Empty if no deletion is scheduled.
    deletion_time: String,
    /// Whether the data of the version was permanently destroyed.
    destroyed: bool,
    /// Version number.
    version: u64,
}

//! What is stored of a secret.

use std::{collections::BTreeMap, mem, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Seconds, Text, Write, fields::Texts};

use super::{Config, WRAPPED, is_secret};
use crate::time;

/// Versions kept if nobody says how many.
const MAX_VERSIONS: u64 = 10;

/// All that is known of a secret but its data. Times are milliseconds since the Unix epoch.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    /// 0: none was written yet.
    pub(super) current_version: u64,
    /// As in Vault 0 until there are as many as are kept.
    pub(super) oldest_version: u64,
    pub(super) versions: BTreeMap<u64, Version>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) settings: Settings,
    /// Counts the changes of `settings`.
    #[serde(skip_serializing_if = "is_default")]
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

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Version {
    pub(super) created: u64,
    /// When it was or will be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deletion: Option<u64>,
    /// Somebody has deleted it: it is gone on nodes with another idea of the time too.
    #[serde(skip_serializing_if = "is_default")]
    deleted: bool,
    /// Its data are gone for ever.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) destroyed: bool,
}

/// Not stored then: a key is written again with every version.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Version {
    /// Whether it is not to be read.
    fn is_gone(&self, now_ms: u64) -> bool {
        let is_late = self.deletion.is_some_and(|deletion| deletion <= now_ms);
        self.destroyed || self.deleted || is_late
    }

    pub(super) fn delete(&mut self, now_ms: u64) {
        if !self.is_gone(now_ms) {
            self.deletion = Some(now_ms);
            self.deleted = true;
        }
    }

    /// `deletion`: when it is deleted next.
    pub(super) fn undelete(&mut self, deletion: Option<u64>) {
        self.deletion = deletion;
        self.deleted = false;
    }
}

impl Kept for Key {
    const FOLDER: &str = "./keys";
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
            path: Self::FOLDER.to_owned(),
            value: Some(Text::new(now_ms.to_string().into_bytes())),
            wrapped: Self::WRAPPED,
        }
    }
}

/// Where the data of a version are. The number is what follows the last dot, so that no two versions meet.
fn place(path: &str, number: u64) -> String {
    ["./versions/", path, ".", &number.to_string()].concat()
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
        let version = Version {
            created,
            ..Version::default()
        };
        Ok(Some(Self {
            current_version: 1,
            oldest_version: 1,
            versions: BTreeMap::from([(1, version)]),
            created,
            updated: created,
            left: Some(left),
            ..Self::default()
        }))
    }

    /// A version, by default the latest; 404 if there never was one, or it is too old.
    pub(super) async fn version(cx: Cx<'_>, path: &str, number: i64) -> Result<Found, Failure> {
        // A write may remove the data after the key was read, and then the key says so.
        for _ in 0..3 {
            let key = Self::shared(cx, path).await?.ok_or(Failure::NotFound)?;
            let number = match u64::try_from(number) {
                Ok(0) | Err(_) => key.current_version,
                Ok(number) => number,
            };
            let version = key.versions.get(&number).ok_or(Failure::NotFound)?;
            let info = key.info(number, version);
            if version.is_gone(cx.request.now_ms) {
                let data = None;
                return Ok(Found { key, info, data });
            }
            let data = match &key.left {
                Some(left) => Some(left.clone()),
                None => cx.store.read(&place(path, number), WRAPPED).await?,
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
        self.current_version += 1;
        let number = self.current_version;
        self.updated = now_ms;
        if self.created == 0 {
            self.created = now_ms;
        }
        let version = Version {
            created: now_ms,
            deletion: config.deletion(now_ms, self.settings.delete_version_after),
            ..Version::default()
        };
        let info = self.info(number, &version);
        self.versions.insert(number, version);
        // As in Vault the larger number counts.
        let kept = match self.settings.max_versions.max(config.max_versions) {
            0 => MAX_VERSIONS,
            kept => kept.into(),
        };
        if number - self.oldest_version >= kept {
            self.oldest_version = number - kept + 1;
            let kept = self.versions.split_off(&self.oldest_version);
            for (number, version) in mem::replace(&mut self.versions, kept) {
                if !version.destroyed {
                    Self::forget(cx, path, number);
                }
            }
        }
        cx.store.write(place(path, number), Some(data), WRAPPED);
        self.save(cx, path)?;
        Ok(info)
    }

    /// Removes the data of a version.
    pub(super) fn forget(cx: Cx<'_>, path: &str, number: u64) {
        cx.store.write(place(path, number), None, WRAPPED);
    }

    pub(super) fn save(&mut self, cx: Cx<'_>, path: &str) -> Result<(), Failure> {
        if let Some(left) = self.left.take() {
            cx.store.write(path.to_owned(), None, WRAPPED);
            if self.versions.get(&1).is_some_and(|first| !first.destroyed) {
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
        for (number, version) in &self.versions {
            if !version.destroyed {
                Self::forget(cx, path, *number);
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

/// What is known of a version.
#[derive(Serialize, JsonSchema)]
pub(super) struct VersionInfo {
    /// When it was written.
    created_time: String,
    /// What its users say of the secret.
    custom_metadata: Option<Texts>,
    /// When it was or will be deleted; empty: never.
    deletion_time: String,
    /// Whether its data are gone for ever.
    destroyed: bool,
    /// Its number.
    version: u64,
}

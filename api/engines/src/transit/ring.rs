//! A named key as it is stored, and what one request needs of it.
//!
//! Invariants
//! - The secrets of each version are a value of their own, behind the HSM's layer; the settings say which versions there are.
//! - No version is written without the settings: `recent.rs` relies on that.
//! - A key is rotated when it is time and it is used: no clock has to be watched, and every node sees the same.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Seconds, Secret, Transaction, encoding, fips, made};

use super::{
    bytes,
    crypto::Bytes,
    kind::{Family, Kind, ML_DSA},
    material::{self, Derivation, EcdsaPairs, Material},
    recent::Recent,
    rsa_encryption::Padding,
};

/// Configuration of the mount.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// Makes encryption with a missing key fail, instead of creating the key.
    pub(super) disable_upsert: bool,
}

impl Kept for Settings {
    const FOLDER: &str = "config/keys";
}

/// Key cache configuration, which is stored for compatibility with Vault and has no effect.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Cache {
    /// Number of keys to cache: 0, or at least 10. Stored for compatibility with Vault, and has no effect.
    pub(super) size: i64,
}

impl Kept for Cache {
    const FOLDER: &str = "config/cache";
}

/// A named key without its secrets. Versions count from 1.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    pub(super) kind: Kind,
    /// Bytes, of an HMAC key.
    pub(super) key_size: u32,
    pub(super) derived: bool,
    pub(super) derivation: Derivation,
    pub(super) convergent: bool,
    /// Whether its latest version comes from elsewhere.
    pub(super) imported: bool,
    /// Whether there may be versions made here beside imported ones.
    pub(super) allow_rotation: bool,
    pub(super) exportable: bool,
    pub(super) allow_plaintext_backup: bool,
    pub(super) deletion_allowed: bool,
    pub(super) soft_deleted: bool,
    /// 0: never.
    pub(super) auto_rotate_period: Seconds,
    /// Older ones are gone; 0: none is.
    pub(super) min_available_version: u32,
    pub(super) min_decryption_version: u32,
    /// 0: the latest, unless a request wants another.
    pub(super) min_encryption_version: u32,
    /// When each version was made, in milliseconds.
    pub(super) made: BTreeMap<u32, u64>,
    /// For the type `managed_key`: the id of each version's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) managed: BTreeMap<u32, String>,
    /// It was created as `ml-dsa` with a `parameter_set`, and reads back so: Terraform would replace a key whose type differs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_parameter_set: bool,
}

impl Kept for Key {
    const FOLDER: &str = "policy";
}

/// The secrets of one version, in base64, and what belongs to them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Version {
    /// Empty: only the public key is known.
    pub(super) key: Secret,
    /// What HMACs are made by, unless the key is for nothing else.
    pub(super) hmac_key: Secret,
    /// `SubjectPublicKeyInfo`, if that is all there is.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) public: String,
    /// For the public key, in PEM; the leaf first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) certificates: Vec<String>,
}

/// The same, ready for use.
struct Loaded {
    key: Bytes,
    hmac_key: Bytes,
    public: Bytes,
    certificates: Vec<String>,
    pairs: EcdsaPairs,
}

static RECENT: Recent<Key, Loaded> = Recent::new();

impl Kept for Version {
    const FOLDER: &str = "archive";
    const WRAPPED: bool = true;
}

pub(super) const NO_CONTEXT: &str = "missing 'context': this key is derived, so every request must give the context to derive it for";

fn place(name: &str, version: u32) -> String {
    format!("{name}/{version}")
}

impl Key {
    /// Its type as it was requested.
    pub(super) fn type_name(&self) -> &'static str {
        if self.has_parameter_set {
            ML_DSA
        } else {
            self.kind.name()
        }
    }

    /// What goes with the type `ml-dsa`.
    pub(super) fn parameter_set(&self) -> Option<&'static str> {
        self.kind.parameter_set().filter(|_| self.has_parameter_set)
    }

    pub(super) fn latest(&self) -> u32 {
        self.made.keys().next_back().copied().unwrap_or_default()
    }

    /// The `fips` build adds no version to a key that is not approved.
    pub(super) fn check_approved(&self) -> Result<(), Failure> {
        if !self.kind.is_approved() {
            fips::refuse(&format!("the key type {}", self.kind.name()))?;
        }
        if self.convergent {
            fips::refuse("convergent encryption")?;
        }
        Ok(())
    }

    /// Makes its next version. Stores both.
    pub(super) async fn rotate(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let size = usize::try_from(self.key_size).unwrap_or_default();
        let key = material::make(self.kind, size).await?;
        self.imported = false;
        self.add(cx, name, encoded(&key), String::new())
    }

    /// Adds a version of this secret, or of this public key. Stores both.
    pub(super) fn add(
        &mut self,
        cx: Cx<'_>,
        name: &str,
        key: Secret,
        public: String,
    ) -> Result<(), Failure> {
        self.check_approved()?;
        let version = Version {
            key,
            hmac_key: encoded(&made::bytes(32)?),
            public,
            certificates: Vec::new(),
        };
        let number = self.latest().saturating_add(1);
        self.made.insert(number, cx.request.now_ms);
        self.min_decryption_version = self.min_decryption_version.max(1);
        self.store_with(cx.store, name, [(number, &version)])
    }

    /// Removes a version's secrets.
    pub(super) fn forget(&mut self, store: &Transaction<'_>, name: &str, version: u32) {
        self.made.remove(&version);
        self.managed.remove(&version);
        store.remove::<Version>(&place(name, version));
    }

    /// A version's secrets.
    pub(super) async fn secrets(
        store: &Transaction<'_>,
        name: &str,
        version: u32,
    ) -> Result<Version, Failure> {
        let stored = store.get::<Version>(&place(name, version)).await?;
        stored.ok_or_else(missing)
    }

    /// Stores the key, and these versions of it by their numbers.
    pub(super) fn store_with<'v>(
        &self,
        store: &Transaction<'_>,
        name: &str,
        versions: impl IntoIterator<Item = (u32, &'v Version)>,
    ) -> Result<(), Failure> {
        for (number, version) in versions {
            store.put(&place(name, number), version)?;
        }
        store.put(name, self)
    }

    /// The version to encrypt or sign with; 0: nobody said which.
    pub(super) fn newest(&self, wanted: i64, what: &str) -> Result<u32, Failure> {
        let refused = |why: &str| {
            let text = format!("requested version for {what} is {why}");
            Err(Failure::BadRequest(text))
        };
        match u32::try_from(wanted) {
            Ok(0) => Ok(self.latest()),
            Ok(version) if version > self.latest() => refused("higher than the latest key version"),
            Ok(version) if version < self.min_encryption_version => {
                refused("less than the minimum encryption key version")
            }
            Ok(version) => Ok(version),
            Err(_) if wanted < 0 => refused("negative"),
            Err(_) => refused("higher than the latest key version"),
        }
    }

    /// `vault:vN:…` as a version that may be used, and what follows.
    pub(super) fn parse<'t>(&self, text: &'t str, what: &str) -> Result<(u32, &'t str), Failure> {
        let invalid = |why: &str| Failure::BadRequest(format!("invalid {what}: {why}"));
        let rest = encoding::trimmed(text).strip_prefix("vault:v");
        let rest = rest.ok_or_else(|| invalid("no prefix"))?;
        let parts = rest.split_once(':');
        let (number, body) = parts.ok_or_else(|| invalid("wrong number of fields"))?;
        let number: u32 = number
            .parse()
            .map_err(|_| invalid("version number could not be decoded"))?;
        // What Vault wrote before it counted from 1.
        let number = number.max(1);
        if number > self.latest() {
            return Err(invalid("version is too new"));
        }
        if number < self.min_decryption_version {
            return Err(Failure::bad(
                "ciphertext or signature version is disallowed by policy (too old)",
            ));
        }
        Ok((number, body))
    }
}

pub(super) fn encoded(bytes: &[u8]) -> Secret {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    BASE64_STANDARD.encode(bytes).into()
}

/// The automatic rotation of an RSA key, by its name and the time of its latest version. Meanwhile, other requests use that version
/// instead of each generating a key of their own.
struct Rotation((String, u64));

static ROTATIONS: Mutex<BTreeSet<(String, u64)>> = Mutex::new(BTreeSet::new());

impl Rotation {
    /// `None` if it is in progress already.
    fn begin(name: &str, made: u64) -> Option<Self> {
        let id = (name.to_owned(), made);
        let mut rotations = ROTATIONS.lock().unwrap_or_else(PoisonError::into_inner);
        rotations.insert(id.clone()).then(|| Self(id))
    }
}

impl Drop for Rotation {
    fn drop(&mut self) {
        let mut rotations = ROTATIONS.lock().unwrap_or_else(PoisonError::into_inner);
        rotations.remove(&self.0);
    }
}

/// A named key and those of its versions that a request needs.
#[derive(Clone)]
pub(super) struct Ring {
    pub(super) key: Arc<Key>,
    /// Whether later requests get this very `key`, and the mount allows caching: only then are its versions kept.
    is_shared: bool,
    versions: BTreeMap<u32, Arc<Loaded>>,
}

impl Ring {
    /// `None`: there is no such key.
    pub(super) async fn of(cx: Cx<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(key) = cx.store.shared::<Key>(name).await? else {
            return Ok(None);
        };
        if key.soft_deleted {
            return Err(Failure::bad("refusing to use soft-deleted key"));
        }
        Ok(Some(Self {
            key,
            is_shared: cx.store.may_cache_secrets(),
            versions: BTreeMap::new(),
        }))
    }

    /// The same for who makes something new by it: a key whose time has come is rotated first.
    pub(super) async fn fresh(cx: Cx<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(mut ring) = Self::of(cx, name).await? else {
            return Ok(None);
        };
        let key = &ring.key;
        let made = key.made.values().next_back().copied().unwrap_or_default();
        let period = key.auto_rotate_period.0.saturating_mul(1000);
        let is_allowed = (!key.imported || key.allow_rotation) && !cx.store.is_rehearsal();
        let is_due = period > 0 && cx.request.now_ms >= made.saturating_add(period);
        // A key that this build may not rotate stays usable.
        if is_due && is_allowed && key.check_approved().is_ok() {
            let rotation = key.kind.is_rsa().then(|| Rotation::begin(name, made));
            if matches!(rotation, Some(None)) {
                return Ok(Some(ring));
            }
            Box::pin(Arc::make_mut(&mut ring.key).rotate(cx, name)).await?;
        }
        Ok(Some(ring))
    }

    /// Reads those versions, each once; numbers that there are not are passed over.
    pub(super) async fn load(
        &mut self,
        cx: Cx<'_>,
        name: &str,
        wanted: Vec<u32>,
    ) -> Result<(), Failure> {
        for number in wanted {
            if !self.key.made.contains_key(&number) || self.versions.contains_key(&number) {
                continue;
            }
            let is_kept = self.is_shared && matches!(self.key.kind.family(), Family::Ec(_));
            if is_kept && let Some(loaded) = RECENT.get(&self.key, number) {
                self.versions.insert(number, loaded);
                continue;
            }
            let stored = Key::secrets(cx.store, name, number).await?;
            let loaded = Arc::new(Loaded {
                key: bytes(stored.key.reveal())?,
                hmac_key: bytes(stored.hmac_key.reveal())?,
                public: bytes(&stored.public)?,
                certificates: stored.certificates,
                pairs: EcdsaPairs::default(),
            });
            if is_kept {
                RECENT.keep(&self.key, number, &loaded);
            }
            self.versions.insert(number, loaded);
        }
        Ok(())
    }

    /// A version that was loaded, for this context.
    pub(super) fn material<'m>(
        &'m self,
        number: u32,
        context: &'m [u8],
    ) -> Result<Material<'m>, Failure> {
        if self.key.derived && context.is_empty() {
            return Err(Failure::bad(NO_CONTEXT));
        }
        Ok(Material {
            context: self.key.derived.then_some(context),
            convergent: self.key.convergent,
            ..self.whole(number)?
        })
    }

    /// A version that was loaded, as it is: what others are derived from, if that is what it is for.
    pub(super) fn whole(&self, number: u32) -> Result<Material<'_>, Failure> {
        let loaded = self.versions.get(&number).ok_or_else(missing)?;
        Ok(Material {
            kind: self.key.kind,
            key: &loaded.key,
            public: &loaded.public,
            pairs: Some(&loaded.pairs),
            context: None,
            derivation: self.key.derivation,
            convergent: false,
            padding: Padding::default(),
        })
    }

    /// The certificates of a version that was loaded, in PEM.
    pub(super) fn certificates(&self, number: u32) -> Result<&[String], Failure> {
        let loaded = self.versions.get(&number).ok_or_else(missing)?;
        Ok(&loaded.certificates)
    }

    /// What a version makes HMACs by.
    pub(super) fn hmac_key(&self, number: u32) -> Result<&[u8], Failure> {
        self.key.refuse_managed()?;
        let Loaded { key, hmac_key, .. } = &**self.versions.get(&number).ok_or_else(missing)?;
        let is_whole = self.key.kind == Kind::Hmac;
        Ok(if is_whole { key } else { hmac_key })
    }
}

fn missing() -> Failure {
    Failure::Internal("a version of a transit key is missing".to_owned())
}

impl From<Key> for Ring {
    fn from(key: Key) -> Self {
        Self {
            key: Arc::new(key),
            is_shared: false,
            versions: BTreeMap::new(),
        }
    }
}

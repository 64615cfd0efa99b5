//! The stored form of a named key, and the versions of it that a request loads.
//!
//! Invariants
//! - The secrets of each version are a separate record, marked for seal wrap. The key's metadata
//!   lists the versions.
//! - A version is never written without the metadata; `version_cache.rs` relies on that.
//! - There is no timer for automatic rotation. A key whose rotation is due is rotated by the next
//!   request that encrypts, signs or generates an HMAC with it; decrypting and verifying do not
//!   rotate it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Failure, Seconds, Secret, StoredRecord, Transaction, encoding, fips, random, store::Rotated,
};

use super::{
    crypto::ZeroizingBytes,
    decode_base64,
    key_type::{ML_DSA, TransitKeyFamily, TransitKeyType},
    material::{self, ParsedEcdsaKeyPairs, TransitKdf, TransitKeyMaterial},
    rsa_encryption::RsaEncryptionPadding,
    version_cache::KeyVersionCache,
};

/// Configuration of the mount.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitKeysConfig {
    /// Makes encryption with a missing key fail, instead of creating the key.
    pub(super) disable_upsert: bool,
}

impl StoredRecord for TransitKeysConfig {
    const FOLDER: &str = "config/keys";
}

/// Key cache configuration, which is stored for compatibility with Vault and has no effect.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitCacheConfig {
    /// Number of keys to cache: 0, or at least 10. Stored for compatibility with Vault, and has no
    /// effect.
    pub(super) size: i64,
}

impl StoredRecord for TransitCacheConfig {
    const FOLDER: &str = "config/cache";
}

/// A named key without its secrets. Versions are numbered from 1.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TransitKeyMetadata {
    pub(super) kind: TransitKeyType,
    /// Size of an HMAC key, in bytes.
    pub(super) key_size: u32,
    /// Whether each operation uses a key that is derived, by `derivation`, from the version's
    /// secret and the request's context.
    pub(super) derived: bool,
    pub(super) derivation: TransitKdf,
    /// Whether the same plaintext and context yield the same ciphertext.
    pub(super) convergent: bool,
    /// Whether the latest version was imported, or derived by ECDH.
    pub(super) imported: bool,
    /// Whether an imported key may be rotated, which generates a version on this server.
    pub(super) allow_rotation: bool,
    pub(super) exportable: bool,
    pub(super) allow_plaintext_backup: bool,
    pub(super) deletion_allowed: bool,
    pub(super) soft_deleted: bool,
    /// 0 disables automatic rotation.
    pub(super) auto_rotate_period: Seconds,
    /// Versions below this one were trimmed. 0 if the key was never trimmed.
    pub(super) min_available_version: u32,
    pub(super) min_decryption_version: u32,
    /// Oldest version that a request may select for encryption or signing. 0 sets no minimum.
    pub(super) min_encryption_version: u32,
    /// The available versions, each with its creation time in milliseconds since the Unix epoch.
    #[serde(rename = "made")]
    pub(super) version_creation_ms: BTreeMap<u32, u64>,
    /// For the type `managed_key`: the ID of each version's managed key.
    #[serde(rename = "managed", skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) managed_key_ids: BTreeMap<u32, String>,
    /// The key was created as `ml-dsa` with a `parameter_set`, and is reported that way, because
    /// Terraform would replace a key whose type differs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_parameter_set: bool,
}

impl StoredRecord for TransitKeyMetadata {
    // As in Vault, which calls a transit key a policy.
    const FOLDER: &str = "policy";
}

/// One stored version of a key. Key material is in base64.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TransitVersionRecord {
    /// The secret or private key. Empty if the version has only a public key.
    pub(super) key: Secret,
    /// The key for HMACs. Keys of type `hmac` use `key` instead.
    pub(super) hmac_key: Secret,
    /// `SubjectPublicKeyInfo`, if the version has no private key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) public: String,
    /// The certificate chain of the public key, in PEM, leaf first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) certificates: Vec<String>,
}

/// A [`TransitVersionRecord`] with its key material decoded.
struct DecodedTransitVersion {
    key: ZeroizingBytes,
    hmac_key: ZeroizingBytes,
    public_key_der: ZeroizingBytes,
    certificates: Vec<String>,
    parsed_ecdsa_keys: ParsedEcdsaKeyPairs,
}

static ECDSA_VERSION_CACHE: KeyVersionCache<TransitKeyMetadata, DecodedTransitVersion> =
    KeyVersionCache::new();

impl StoredRecord for TransitVersionRecord {
    const FOLDER: &str = "archive";
    const WRAPPED: bool = true;
}

pub(super) const MISSING_CONTEXT_MESSAGE: &str = "missing 'context': this key is derived, so \
    every request must give the context to derive it for";

fn version_path(name: &str, version: u32) -> String {
    format!("{name}/{version}")
}

impl TransitKeyMetadata {
    /// Fails if the key is soft-deleted.
    pub(super) fn check_not_soft_deleted(&self) -> Result<(), Failure> {
        if self.soft_deleted {
            return Err(Failure::bad_request("refusing to use soft-deleted key"));
        }
        Ok(())
    }

    /// Returns the type name with which the key was created.
    pub(super) fn type_name(&self) -> &'static str {
        if self.has_parameter_set {
            ML_DSA
        } else {
            self.kind.name()
        }
    }

    /// Returns the parameter set of a key that was created with the type name `ml-dsa`.
    pub(super) fn parameter_set(&self) -> Option<&'static str> {
        if self.has_parameter_set {
            self.kind.parameter_set()
        } else {
            None
        }
    }

    pub(super) fn latest_version(&self) -> u32 {
        self.version_creation_ms
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    /// In the `fips` build, rejects a key that is not approved, so that no version is added to it.
    pub(super) fn check_fips_approved(&self) -> Result<(), Failure> {
        if !self.kind.is_fips_approved() {
            fips::reject_unapproved(&format!("the key type {}", self.kind.name()))?;
        }
        if self.convergent {
            fips::reject_unapproved("convergent encryption")?;
        }
        Ok(())
    }

    /// Generates the next version, and stores it with the metadata.
    pub(super) async fn rotate(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let size = usize::try_from(self.key_size).unwrap_or_default();
        let key = material::generate_key(self.kind, size).await?;
        self.imported = false;
        self.add_version(cx, name, encode_base64(&key), String::new())
    }

    /// Adds a version with this secret or, if that is empty, this public key. Stores it with the
    /// metadata.
    pub(super) fn add_version(
        &mut self,
        cx: Cx<'_>,
        name: &str,
        key: Secret,
        public: String,
    ) -> Result<(), Failure> {
        self.check_fips_approved()?;
        let version = TransitVersionRecord {
            key,
            hmac_key: encode_base64(&random::bytes(32)?),
            public,
            certificates: Vec::new(),
        };
        let number = self.latest_version().saturating_add(1);
        self.version_creation_ms.insert(number, cx.request.now_ms);
        self.min_decryption_version = self.min_decryption_version.max(1);
        self.store_with_versions(cx.store, name, [(number, &version)])
    }

    /// Removes a version's record, and its entries in `self`. The caller stores or removes the
    /// metadata.
    pub(super) fn remove_version(&mut self, store: &Transaction<'_>, name: &str, version: u32) {
        self.version_creation_ms.remove(&version);
        self.managed_key_ids.remove(&version);
        store.remove::<TransitVersionRecord>(&version_path(name, version));
    }

    /// Loads the record of a version, which must exist.
    pub(super) async fn load_version(
        store: &Transaction<'_>,
        name: &str,
        version: u32,
    ) -> Result<TransitVersionRecord, Failure> {
        let stored = store
            .get::<TransitVersionRecord>(&version_path(name, version))
            .await?;
        stored.ok_or_else(missing_version_error)
    }

    /// Stores the metadata and the given versions, which are paired with their numbers.
    pub(super) fn store_with_versions<'v>(
        &self,
        store: &Transaction<'_>,
        name: &str,
        versions: impl IntoIterator<Item = (u32, &'v TransitVersionRecord)>,
    ) -> Result<(), Failure> {
        for (number, version) in versions {
            store.put(&version_path(name, number), version)?;
        }
        store.put(name, self)
    }

    /// Returns the version to encrypt or sign with. A `requested` version of 0 selects the latest.
    pub(super) fn resolve_version(&self, requested: i64, operation: &str) -> Result<u32, Failure> {
        let reject = |reason: &str| {
            let text = format!("requested version for {operation} is {reason}");
            Err(Failure::BadRequest(text))
        };
        match u32::try_from(requested) {
            Ok(0) => Ok(self.latest_version()),
            Ok(version) if version > self.latest_version() => {
                reject("higher than the latest key version")
            }
            Ok(version) if version < self.min_encryption_version => {
                reject("less than the minimum encryption key version")
            }
            Ok(version) => Ok(version),
            Err(_) if requested < 0 => reject("negative"),
            Err(_) => reject("higher than the latest key version"),
        }
    }

    /// Splits `vault:vN:…` into the version and the rest, and checks that the version may decrypt
    /// or verify. `value_name` names the value in errors.
    pub(super) fn split_version_prefix<'t>(
        &self,
        text: &'t str,
        value_name: &str,
    ) -> Result<(u32, &'t str), Failure> {
        let invalid = |reason: &str| Failure::BadRequest(format!("invalid {value_name}: {reason}"));
        let rest = encoding::trimmed(text).strip_prefix("vault:v");
        let rest = rest.ok_or_else(|| invalid("no prefix"))?;
        let parts = rest.split_once(':');
        let (version, body) = parts.ok_or_else(|| invalid("wrong number of fields"))?;
        let version: u32 = version
            .parse()
            .map_err(|_| invalid("version number could not be decoded"))?;

        // Early Vault releases wrote version 0 for what is now version 1.
        let version = version.max(1);
        if version > self.latest_version() {
            return Err(invalid("version is too new"));
        }
        if version < self.min_decryption_version {
            return Err(Failure::bad_request(
                "ciphertext or signature version is disallowed by policy (too old)",
            ));
        }
        Ok((version, body))
    }
}

pub(super) fn encode_base64(bytes: &[u8]) -> Secret {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    BASE64_STANDARD.encode(bytes).into()
}

/// Identifies an automatic rotation by the key's name and the creation time of its latest version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RsaRotationId {
    key_name: String,
    created_ms: u64,
}

/// Marks the automatic rotation of an RSA key as in flight on this node. Meanwhile, other requests
/// use the latest version instead of each generating a key of their own.
struct RsaRotationGuard(RsaRotationId);

static RSA_ROTATIONS_IN_FLIGHT: Mutex<BTreeSet<RsaRotationId>> = Mutex::new(BTreeSet::new());

impl RsaRotationGuard {
    /// Returns `None` if this rotation is already in flight.
    fn try_begin(name: &str, created_ms: u64) -> Option<Self> {
        let id = RsaRotationId {
            key_name: name.to_owned(),
            created_ms,
        };
        let mut rotations = RSA_ROTATIONS_IN_FLIGHT.lock();
        if rotations.insert(id.clone()) {
            Some(Self(id))
        } else {
            None
        }
    }
}

impl Drop for RsaRotationGuard {
    fn drop(&mut self) {
        let mut rotations = RSA_ROTATIONS_IN_FLIGHT.lock();
        rotations.remove(&self.0);
    }
}

/// A named key with the versions that a request has loaded.
#[derive(Clone)]
pub(super) struct LoadedTransitKey {
    pub(super) metadata: Arc<TransitKeyMetadata>,
    /// Whether versions may be cached: later requests share this same `metadata` allocation, and
    /// the mount allows caching.
    is_cacheable: bool,
    versions: BTreeMap<u32, Arc<DecodedTransitVersion>>,
}

impl LoadedTransitKey {
    /// Loads a key without any versions. Returns `None` if it does not exist, and fails if it is
    /// soft-deleted.
    pub(super) async fn find(cx: Cx<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(key) = cx.store.get_cached::<TransitKeyMetadata>(name).await? else {
            return Ok(None);
        };
        key.check_not_soft_deleted()?;
        Ok(Some(Self {
            metadata: key,
            is_cacheable: cx.store.may_cache_secrets(),
            versions: BTreeMap::new(),
        }))
    }

    /// Like [`Self::find`], but first rotates a key whose rotation is due. For operations that
    /// produce a ciphertext, signature or HMAC.
    pub(super) async fn find_and_auto_rotate(
        cx: Cx<'_>,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let Some(mut loaded_key) = Self::find(cx, name).await? else {
            return Ok(None);
        };

        let key = &loaded_key.metadata;
        let created_ms = key
            .version_creation_ms
            .values()
            .next_back()
            .copied()
            .unwrap_or_default();
        let period_ms = key.auto_rotate_period.0.saturating_mul(1000);
        // `is_import_rehearsal`: an import from Vault or OpenBao, or a paused restore, is not yet
        // activated. The cluster that the data came from may still be in use and would lack the new
        // key version, which would be lost if this copy is discarded.
        let may_rotate = (!key.imported || key.allow_rotation) && !cx.store.is_import_rehearsal();
        let is_due = period_ms > 0 && cx.request.now_ms >= created_ms.saturating_add(period_ms);

        // A key that the `fips` build may not rotate stays usable.
        if is_due
            && may_rotate
            && key.check_fips_approved().is_ok()
            && cx.store.rotation_hold().await.is_none()
        {
            let _guard = if key.kind.is_rsa() {
                let Some(guard) = RsaRotationGuard::try_begin(name, created_ms) else {
                    return Ok(Some(loaded_key));
                };
                Some(guard)
            } else {
                None
            };
            Box::pin(Arc::make_mut(&mut loaded_key.metadata).rotate(cx, name)).await?;
            cx.store.report_rotation(Rotated::Key, name);
        }
        Ok(Some(loaded_key))
    }

    /// Loads the requested versions, each once. Versions that do not exist are skipped.
    pub(super) async fn load_versions(
        &mut self,
        cx: Cx<'_>,
        name: &str,
        requested: Vec<u32>,
    ) -> Result<(), Failure> {
        for version in requested {
            if !self.metadata.version_creation_ms.contains_key(&version)
                || self.versions.contains_key(&version)
            {
                continue;
            }

            let uses_cache =
                self.is_cacheable && matches!(self.metadata.kind.family(), TransitKeyFamily::Ec(_));
            if uses_cache && let Some(decoded) = ECDSA_VERSION_CACHE.get(&self.metadata, version) {
                self.versions.insert(version, decoded);
                continue;
            }

            let stored = TransitKeyMetadata::load_version(cx.store, name, version).await?;
            let decoded = Arc::new(DecodedTransitVersion {
                key: decode_base64(stored.key.reveal())?,
                hmac_key: decode_base64(stored.hmac_key.reveal())?,
                public_key_der: decode_base64(&stored.public)?,
                certificates: stored.certificates,
                parsed_ecdsa_keys: ParsedEcdsaKeyPairs::default(),
            });
            if uses_cache {
                ECDSA_VERSION_CACHE.insert(&self.metadata, version, &decoded);
            }
            self.versions.insert(version, decoded);
        }
        Ok(())
    }

    /// Returns the material of a loaded version, set up to derive a key for `context` if the key is
    /// derived.
    pub(super) fn material_for_context<'m>(
        &'m self,
        version: u32,
        context: &'m [u8],
    ) -> Result<TransitKeyMaterial<'m>, Failure> {
        if self.metadata.derived && context.is_empty() {
            return Err(Failure::bad_request(MISSING_CONTEXT_MESSAGE));
        }
        Ok(TransitKeyMaterial {
            context: self.metadata.derived.then_some(context),
            convergent: self.metadata.convergent,
            ..self.underived_material(version)?
        })
    }

    /// Returns the material of a loaded version without derivation. For a derived key, this is the
    /// secret from which keys are derived.
    pub(super) fn underived_material(
        &self,
        version: u32,
    ) -> Result<TransitKeyMaterial<'_>, Failure> {
        let decoded = self
            .versions
            .get(&version)
            .ok_or_else(missing_version_error)?;
        Ok(TransitKeyMaterial {
            kind: self.metadata.kind,
            secret: &decoded.key,
            public_key: &decoded.public_key_der,
            parsed_ecdsa_keys: Some(&decoded.parsed_ecdsa_keys),
            context: None,
            derivation: self.metadata.derivation,
            convergent: false,
            padding: RsaEncryptionPadding::default(),
        })
    }

    /// Returns the certificate chain of a loaded version, in PEM.
    pub(super) fn certificates(&self, version: u32) -> Result<&[String], Failure> {
        let decoded = self
            .versions
            .get(&version)
            .ok_or_else(missing_version_error)?;
        Ok(&decoded.certificates)
    }

    /// Returns the key with which a loaded version computes HMACs.
    pub(super) fn hmac_key(&self, version: u32) -> Result<&[u8], Failure> {
        self.metadata.check_not_managed()?;
        let DecodedTransitVersion { key, hmac_key, .. } = &**self
            .versions
            .get(&version)
            .ok_or_else(missing_version_error)?;
        let is_hmac_key = self.metadata.kind == TransitKeyType::Hmac;
        Ok(if is_hmac_key { key } else { hmac_key })
    }
}

fn missing_version_error() -> Failure {
    Failure::Internal("a version of a transit key is missing".to_owned())
}

impl From<TransitKeyMetadata> for LoadedTransitKey {
    fn from(key: TransitKeyMetadata) -> Self {
        Self {
            metadata: Arc::new(key),
            is_cacheable: false,
            versions: BTreeMap::new(),
        }
    }
}

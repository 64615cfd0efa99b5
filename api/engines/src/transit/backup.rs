//! `backup` and `restore`, in Vault's format, so that keys can move between Vault and Strongroom in
//! both directions.
//!
//! A backup is base64-encoded JSON with the key's settings, the versions that may decrypt (`keys`),
//! and all available versions (`archived_keys`). The first archive entry is version
//! `archive_min_version`; the entry for version 0, which never exists, is a placeholder.

use std::collections::BTreeMap;

use aws_lc_rs::{
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyBin, PublicKeyX509Der},
    signature::{self, EcdsaKeyPair, UnparsedPublicKey},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rsa::{
    BoxedUint, PrivateKey, PublicKey,
    pkcs8::{
        DecodePrivateKey as _, DecodePublicKey as _, EncodePrivateKey as _, EncodePublicKey as _,
    },
    traits::{PrivateKeyParts as _, PublicKeyParts as _},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;
use strongroom_kit::{
    Cx, Data, Failure, Feature, Seconds, Secret,
    cpu_pool::map_on_cpu_pool,
    pem, response,
    table::is_generic_name,
    time::{parse_ms, rfc3339},
};
use zeroize::Zeroizing;

use super::{
    TransitKeyPath,
    crypto::{ZeroizingBytes, crypto_failure},
    decode_base64,
    key_type::{TransitCurve, TransitKeyFamily, TransitKeyType},
    material::{HMAC_KEY_SIZES, TransitKdf, TransitKeyMaterial},
    named_key::{LoadedTransitKey, TransitKeyMetadata, TransitVersionRecord, encode_base64},
};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct TransitBackupDocument {
    policy: TransitBackupPolicy,
    archived_keys: TransitBackupArchive,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct TransitBackupArchive {
    keys: Vec<TransitBackupEntry>,
}

/// The settings of a key and the versions that may decrypt. *Policy* is Vault's internal name for a
/// transit key; it is not an ACL policy.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct TransitBackupPolicy {
    name: String,
    #[serde(skip_serializing_if = "is_zero")]
    key_size: u32,
    keys: BTreeMap<u32, TransitBackupEntry>,
    derived: bool,
    /// Key derivation function: 0 for counter mode, 1 for HKDF.
    kdf: u8,
    convergent_encryption: bool,
    /// Version of the convergent encryption scheme. -1 means that each key version has its own.
    convergent_version: i8,
    exportable: bool,
    min_decryption_version: u32,
    min_encryption_version: u32,
    latest_version: u32,
    archive_version: u32,
    archive_min_version: u32,
    min_available_version: u32,
    deletion_allowed: bool,
    /// The number of the key type: see [`TransitKeyType::backup_type_number`].
    #[serde(rename = "type")]
    kind: u8,
    allow_plaintext_backup: bool,
    /// In nanoseconds.
    auto_rotate_period: u64,
    #[serde(rename = "Imported")]
    imported: bool,
    #[serde(rename = "AllowImportedKeyRotation")]
    allow_rotation: bool,
    soft_deleted: bool,
    #[serde(rename = "ParameterSet", skip_serializing_if = "String::is_empty")]
    parameter_set: String,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(size: &u32) -> bool {
    *size == 0
}

/// One key version in a backup. The key's type determines which fields are set.
#[derive(Clone, Serialize, Deserialize)]
#[serde(default)]
struct TransitBackupEntry {
    key: Option<Secret>,
    hmac_key: Option<Secret>,
    time: String,
    ec_x: Option<Number>,
    ec_y: Option<Number>,
    ec_d: Option<Number>,
    rsa_key: Option<TransitBackupRsaKey>,
    rsa_public_key: Option<TransitBackupRsaPublicKey>,
    public_key: String,
    /// Version of the convergent encryption scheme, or 0. Strongroom implements only version 3.
    convergent_version: i8,
    creation_time: u64,
    certificate_chain: Option<Vec<String>>,
}

impl Default for TransitBackupEntry {
    fn default() -> Self {
        Self {
            key: None,
            hmac_key: None,
            // Go's zero time, which Vault writes for an unset time.
            time: "0001-01-01T00:00:00Z".to_owned(),
            ec_x: None,
            ec_y: None,
            ec_d: None,
            rsa_key: None,
            rsa_public_key: None,
            public_key: String::new(),
            convergent_version: 0,
            creation_time: 0,
            certificate_chain: None,
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TransitBackupRsaPublicKey {
    n: Number,
    e: Number,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TransitBackupRsaKey {
    n: Number,
    e: Number,
    d: Number,
    primes: Vec<Number>,
}

/// Precision that holds every component of an RSA-4096 key.
const MAX_RSA_BITS: u32 = 4096;

fn uint_from_json(number: &Number, bits: u32) -> Option<BoxedUint> {
    let digits = Zeroizing::new(number.to_string());
    BoxedUint::from_str_radix_with_precision_vartime(&digits, 10, bits).ok()
}

fn uint_to_json(number: &BoxedUint) -> Result<Number, Failure> {
    let digits = number.to_string_radix_vartime(10);
    serde_json::from_str(&digits).map_err(crypto_failure)
}

/// Converts an elliptic-curve coordinate or scalar to exactly `len` big-endian bytes. Returns
/// `None` if it does not fit.
fn coordinate_bytes(number: &Number, len: usize) -> Option<ZeroizingBytes> {
    let number = uint_from_json(number, 640)?;
    let bytes = Zeroizing::new(number.to_be_bytes());
    let (leading, significant) = bytes.split_at_checked(bytes.len().checked_sub(len)?)?;
    let fits = leading.iter().all(|byte| *byte == 0);
    if !fits {
        return None;
    }
    Some(Zeroizing::new(significant.to_vec()))
}

fn bytes_to_json_number(bytes: &[u8]) -> Result<Number, Failure> {
    uint_to_json(&BoxedUint::from_be_slice_vartime(bytes))
}

/// Returns the length of a coordinate on `curve`, in bytes.
fn coordinate_len(curve: &TransitCurve) -> usize {
    match curve.hash_name {
        "sha2-256" => 32,
        "sha2-384" => 48,
        _ => 66,
    }
}

impl TransitBackupEntry {
    /// Converts the entry to a stored version. Returns `None` if it is not a valid key of type
    /// `kind`.
    fn to_version(&self, kind: TransitKeyType, is_derived: bool) -> Option<TransitVersionRecord> {
        let secret_bytes = self.key.as_ref().map(|key| decode_base64(key.reveal()));
        let secret_bytes = secret_bytes.transpose().ok()?.unwrap_or_default();

        let (key, public) = match kind.family() {
            TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha
                if kind.secret_len() == Some(secret_bytes.len()) =>
            {
                (secret_bytes, Vec::new())
            }
            TransitKeyFamily::Hmac if HMAC_KEY_SIZES.contains(&secret_bytes.len()) => {
                (secret_bytes, Vec::new())
            }
            TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha | TransitKeyFamily::Hmac => {
                return None;
            }
            TransitKeyFamily::Ed25519 | TransitKeyFamily::MlDsa(_) => {
                match secret_bytes.get(..32) {
                    // Keep only the seed: the public key that may follow it is derived again.
                    Some(seed) => (Zeroizing::new(seed.to_vec()), Vec::new()),
                    None if is_derived => return None,
                    None => (ZeroizingBytes::default(), self.public_key_der(kind)?),
                }
            }
            TransitKeyFamily::MlKem(_) if secret_bytes.is_empty() => {
                (secret_bytes, self.public_key_der(kind)?)
            }
            TransitKeyFamily::MlKem(ml_kem) if ml_kem.is_valid_private_key(&secret_bytes) => {
                (secret_bytes, Vec::new())
            }
            TransitKeyFamily::MlKem(_) => return None,
            TransitKeyFamily::Ec(curve) => match &self.ec_d {
                Some(secret) => {
                    let len = coordinate_len(curve);
                    let secret = coordinate_bytes(secret, len)?;
                    let x = coordinate_bytes(self.ec_x.as_ref()?, len)?;
                    let y = coordinate_bytes(self.ec_y.as_ref()?, len)?;
                    let point = [&[4], x.as_slice(), &y].concat();
                    let pair = EcdsaKeyPair::from_private_key_and_public_key(
                        curve.asn1.signing,
                        &secret,
                        &point,
                    );
                    let der = pair.ok()?.to_pkcs8v1().ok()?;
                    (Zeroizing::new(der.as_ref().to_vec()), Vec::new())
                }
                None => (ZeroizingBytes::default(), self.public_key_der(kind)?),
            },
            TransitKeyFamily::Rsa(size) => match (&self.rsa_key, &self.rsa_public_key) {
                (Some(key), _) => {
                    let key = key
                        .to_private_key()
                        .filter(|key| key.size() == size.len())?;
                    let der = key.to_pkcs8_der().ok()?;
                    (Zeroizing::new(der.as_bytes().to_vec()), Vec::new())
                }
                (None, Some(key)) => {
                    let key = PublicKey::new(
                        uint_from_json(&key.n, MAX_RSA_BITS)?,
                        uint_from_json(&key.e, 64)?,
                    )
                    .ok()?;
                    let der = key.to_public_key_der().ok()?;
                    (ZeroizingBytes::default(), der.into_vec())
                }
                (None, None) => return None,
            },
        };

        let hmac_key = self.hmac_key.clone().unwrap_or_default();
        if decode_base64(hmac_key.reveal()).ok()?.is_empty() {
            return None;
        }
        Some(TransitVersionRecord {
            key: encode_base64(&key),
            hmac_key,
            public: BASE64_STANDARD.encode(public),
            certificates: self.certificates_pem()?,
        })
    }

    /// Parses the public key, in PEM or base64, of a version that has no private key.
    fn public_key_der(&self, kind: TransitKeyType) -> Option<Vec<u8>> {
        let public_key_bytes = match pem::first(&self.public_key) {
            Some(der) => der,
            None => decode_base64(&self.public_key).ok()?,
        };
        let der: Option<PublicKeyX509Der<'_>> = match kind.family() {
            TransitKeyFamily::Ed25519 => {
                UnparsedPublicKey::new(&signature::ED25519, public_key_bytes)
                    .parse()
                    .ok()?
                    .as_der()
                    .ok()
            }
            TransitKeyFamily::Ec(curve) => {
                UnparsedPublicKey::new(curve.asn1.verification, public_key_bytes)
                    .parse()
                    .ok()?
                    .as_der()
                    .ok()
            }
            TransitKeyFamily::MlDsa(ml_dsa) => {
                UnparsedPublicKey::new(ml_dsa.verification, public_key_bytes)
                    .parse()
                    .ok()?
                    .as_der()
                    .ok()
            }
            TransitKeyFamily::MlKem(ml_kem) => {
                return if ml_kem.is_valid_public_key(&public_key_bytes) {
                    Some(public_key_bytes.to_vec())
                } else {
                    None
                };
            }
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::Rsa(_)
            | TransitKeyFamily::Hmac => None,
        };
        der.map(|der| der.as_ref().to_vec())
    }

    fn certificates_pem(&self) -> Option<Vec<String>> {
        let chain = self.certificate_chain.iter().flatten();
        let pems = chain.map(|der| {
            let der = decode_base64(der).ok()?;
            let text = pem::encode("CERTIFICATE", &der);
            Some(text.trim_end().to_owned())
        });
        pems.collect()
    }

    fn from_version(
        loaded_key: &LoadedTransitKey,
        number: u32,
        created_ms: u64,
    ) -> Result<Self, Failure> {
        let material = loaded_key.underived_material(number)?;
        let mut entry = Self {
            hmac_key: Some(encode_base64(loaded_key.hmac_key(number)?)),
            time: rfc3339(created_ms),
            creation_time: created_ms / 1000,
            convergent_version: if loaded_key.metadata.convergent { 3 } else { 0 },
            public_key: material.public_key()?.unwrap_or_default(),
            ..Self::default()
        };
        let chain = loaded_key.certificates(number)?;
        if !chain.is_empty() {
            let ders = chain.iter().filter_map(|text| pem::first(text));
            entry.certificate_chain = Some(ders.map(|der| BASE64_STANDARD.encode(der)).collect());
        }
        entry.set_key_material(&material)?;
        Ok(entry)
    }

    fn set_key_material(&mut self, material: &TransitKeyMaterial<'_>) -> Result<(), Failure> {
        match material.kind.family() {
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::MlDsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac
            | TransitKeyFamily::Ed25519 => {
                if material.has_secret() {
                    self.key = Some(Secret::from(material.encode_for_export()?.to_string()));
                }
            }
            TransitKeyFamily::Ec(curve) => {
                let public =
                    UnparsedPublicKey::new(curve.asn1.verification, material.public_key_der()?);
                let public = public.parse().map_err(crypto_failure)?;
                let point: PublicKeyX509Der<'_> = public.as_der().map_err(crypto_failure)?;
                // The DER ends with the point's two coordinates, which have the same length.
                let offset = point.as_ref().len().checked_sub(2 * coordinate_len(curve));
                let point = offset.and_then(|offset| point.as_ref().get(offset..));
                let (x, y) = point
                    .ok_or(())
                    .map_err(crypto_failure)?
                    .split_at(coordinate_len(curve));
                self.ec_x = Some(bytes_to_json_number(x)?);
                self.ec_y = Some(bytes_to_json_number(y)?);

                if material.has_secret() {
                    let pair = EcdsaKeyPair::from_pkcs8(curve.asn1.signing, material.secret)
                        .map_err(crypto_failure)?;
                    let secret: EcPrivateKeyBin<'_> =
                        pair.private_key().as_be_bytes().map_err(crypto_failure)?;
                    self.ec_d = Some(bytes_to_json_number(secret.as_ref())?);
                }
            }
            TransitKeyFamily::Rsa(_) if material.has_secret() => {
                let key = PrivateKey::from_pkcs8_der(material.secret).map_err(crypto_failure)?;
                let primes = key.primes().iter().map(|prime| uint_to_json(prime));
                self.public_key.clear();
                self.rsa_key = Some(TransitBackupRsaKey {
                    n: uint_to_json(key.n().as_ref())?,
                    e: uint_to_json(key.e())?,
                    d: uint_to_json(key.d())?,
                    primes: primes.collect::<Result<_, _>>()?,
                });
            }
            TransitKeyFamily::Rsa(_) => {
                let key =
                    PublicKey::from_public_key_der(material.public_key).map_err(crypto_failure)?;
                self.public_key.clear();
                self.rsa_public_key = Some(TransitBackupRsaPublicKey {
                    n: uint_to_json(key.n().as_ref())?,
                    e: uint_to_json(key.e())?,
                });
            }
        }
        Ok(())
    }
}

impl TransitBackupRsaKey {
    fn to_private_key(&self) -> Option<PrivateKey> {
        let primes: Option<Vec<_>> = self
            .primes
            .iter()
            .map(|prime| uint_from_json(prime, MAX_RSA_BITS / 2))
            .collect();
        let n = uint_from_json(&self.n, MAX_RSA_BITS)?;
        let e = uint_from_json(&self.e, 64)?;
        PrivateKey::from_components(n, e, uint_from_json(&self.d, MAX_RSA_BITS)?, primes?).ok()
    }
}

/// A backup of a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct TransitBackupResponse {
    /// Base64-encoded backup of the key, with all versions and settings. The key material in it is
    /// not encrypted.
    backup: Secret,
}

pub(super) async fn backup_key(
    cx: Cx<'_>,
    TransitKeyPath { name }: TransitKeyPath,
) -> Result<Data<TransitBackupResponse>, Failure> {
    let key = cx.store.get::<TransitKeyMetadata>(&name).await?;
    let key = key.ok_or_else(|| Failure::BadRequest(format!("key {name:?} not found")))?;
    key.check_not_soft_deleted()?;
    if !key.exportable {
        return Err(Failure::bad_request(
            "exporting is disallowed on the policy",
        ));
    }
    if !key.allow_plaintext_backup {
        // `Refused` has the status 500, which clients such as hvac expect here and when `restore`
        // finds an existing key.
        return Err(Failure::Refused(
            "plaintext backup is disallowed on the policy".to_owned(),
        ));
    }

    let mut loaded_key = LoadedTransitKey::from(key);
    let versions: Vec<_> = loaded_key
        .metadata
        .version_creation_ms
        .keys()
        .copied()
        .collect();
    loaded_key
        .load_versions(cx, &name, versions.clone())
        .await?;
    let entries = loaded_key.map_versions(versions, |loaded_key, number| {
        let created_ms = loaded_key
            .metadata
            .version_creation_ms
            .get(&number)
            .copied()
            .unwrap_or_default();
        TransitBackupEntry::from_version(loaded_key, number, created_ms)
    });
    let entries = entries.await?;

    // The archive has no gaps, so it starts with a placeholder for version 0 until the key is
    // trimmed.
    let mut archive = Vec::new();
    if loaded_key.metadata.min_available_version == 0 {
        archive.push(TransitBackupEntry::default());
    }
    let mut keys = BTreeMap::new();
    for (number, entry) in entries {
        if number >= loaded_key.metadata.min_decryption_version {
            keys.insert(number, entry.clone());
        }
        archive.push(entry);
    }

    let key = loaded_key.metadata;
    let latest = key.latest_version();
    let document = response::to_json_bytes(&TransitBackupDocument {
        policy: TransitBackupPolicy {
            name,
            // Only the size distinguishes an HMAC key from an XChaCha20 key: see
            // `TransitKeyType::from_backup_type_number`.
            key_size: if key.kind == TransitKeyType::Hmac {
                key.key_size.max(32)
            } else {
                0
            },
            keys,
            derived: key.derived,
            kdf: u8::from(key.derived && key.derivation == TransitKdf::Hkdf),
            convergent_encryption: key.convergent,
            convergent_version: if key.convergent { -1 } else { 0 },
            exportable: key.exportable,
            min_decryption_version: key.min_decryption_version,
            min_encryption_version: key.min_encryption_version,
            latest_version: latest,
            archive_version: latest,
            archive_min_version: key.min_available_version,
            min_available_version: key.min_available_version,
            deletion_allowed: key.deletion_allowed,
            kind: key.kind.backup_type_number(),
            allow_plaintext_backup: key.allow_plaintext_backup,
            auto_rotate_period: key.auto_rotate_period.0.saturating_mul(1_000_000_000),
            imported: key.imported,
            allow_rotation: key.allow_rotation,
            soft_deleted: key.soft_deleted,
            parameter_set: key.parameter_set().unwrap_or_default().to_owned(),
        },
        archived_keys: TransitBackupArchive { keys: archive },
    })?;
    Ok(Data(TransitBackupResponse {
        backup: encode_base64(&document),
    }))
}

/// A backup to restore.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RestoreTransitKeyRequest {
    /// Name for the restored key. Empty uses the name in the backup.
    name: String,
    /// Backup as returned by the `backup` endpoint of Strongroom or Vault.
    backup: Secret,
    /// Overwrites an existing key with the same name.
    force: bool,
}

pub(super) async fn restore_key(
    cx: Cx<'_>,
    params: RestoreTransitKeyRequest,
) -> Result<(), Failure> {
    if params.backup == Secret::default() {
        return Err(Failure::bad_request("'backup' must be supplied"));
    }
    let json = decode_base64(params.backup.reveal())?;
    let document: TransitBackupDocument =
        serde_json::from_slice(&json).map_err(|_| invalid_backup_error())?;
    let name_in_backup = document.policy.name.clone();
    let name = if params.name.is_empty() {
        name_in_backup
    } else {
        params.name
    };
    if !is_generic_name(&name) {
        return Err(invalid_backup_error());
    }

    let (mut key, versions) = Box::pin(document.into_key_and_versions()).await?;
    key.check_fips_approved()?;
    // Older nodes cannot read `has_parameter_set`. Without that flag, the same key is stored under
    // its `mldsa-*` type name.
    key.has_parameter_set &= cx.store.feature_level() >= Feature::VaultSettings.level();

    if let Some(mut existing) = cx.store.get::<TransitKeyMetadata>(&name).await? {
        if !params.force {
            return Err(Failure::Refused(format!("key {name:?} already exists")));
        }
        for number in existing
            .version_creation_ms
            .keys()
            .copied()
            .collect::<Vec<_>>()
        {
            existing.remove_version(cx.store, &name, number);
        }
    }
    let versions = versions.iter().map(|(number, version)| (*number, version));
    key.store_with_versions(cx.store, &name, versions)
}

/// Parses the JSON of a backup, after base64 decoding, into a key and its versions.
pub(super) async fn parse_backup(
    json: &[u8],
) -> Result<(TransitKeyMetadata, BTreeMap<u32, TransitVersionRecord>), Failure> {
    let document: TransitBackupDocument =
        serde_json::from_slice(json).map_err(|_| invalid_backup_error())?;
    Box::pin(document.into_key_and_versions()).await
}

fn invalid_backup_error() -> Failure {
    Failure::bad_request("the backup is malformed or does not contain a valid key")
}

impl TransitBackupDocument {
    /// Converts the backup to a key and its versions. A backup may have been edited, so this checks
    /// each version's key material, the minimum versions and the derivation settings.
    async fn into_key_and_versions(
        self,
    ) -> Result<(TransitKeyMetadata, BTreeMap<u32, TransitVersionRecord>), Failure> {
        let Self {
            policy,
            archived_keys,
        } = self;
        let kind = TransitKeyType::from_backup_type_number(policy.kind, policy.key_size > 0);
        // Vault Enterprise uses one type number for all ML-DSA parameter sets, and here that number
        // means `mldsa-87`. Reject a backup whose `ParameterSet` contradicts the type that its
        // number has here.
        let kind = kind.filter(|kind| {
            policy.parameter_set.is_empty()
                || kind
                    .parameter_set()
                    .is_none_or(|set| set == policy.parameter_set)
        });
        let kind = kind
            .ok_or_else(|| Failure::bad_request("the backup contains an unsupported key type"))?;

        let mut entries = policy.keys;
        let first_archived = policy.archive_min_version;
        for (number, entry) in (first_archived..).zip(archived_keys.keys) {
            if number > 0 {
                entries.entry(number).or_insert(entry);
            }
        }
        let is_legacy_convergent = |entry: &TransitBackupEntry| {
            entry.convergent_version != 3 && policy.convergent_version != 3
        };
        if policy.convergent_encryption && entries.values().any(is_legacy_convergent) {
            return Err(Failure::bad_request(
                "convergent encryption versions 1 and 2 of older Vault releases are not supported",
            ));
        }

        let mut key = TransitKeyMetadata {
            kind,
            key_size: policy.key_size,
            derived: policy.derived,
            derivation: if policy.kdf == 1 {
                TransitKdf::Hkdf
            } else {
                TransitKdf::Counter
            },
            convergent: policy.convergent_encryption,
            imported: policy.imported,
            allow_rotation: policy.allow_rotation,
            exportable: policy.exportable,
            allow_plaintext_backup: policy.allow_plaintext_backup,
            deletion_allowed: policy.deletion_allowed,
            soft_deleted: policy.soft_deleted,
            auto_rotate_period: Seconds(policy.auto_rotate_period / 1_000_000_000),
            min_available_version: policy.min_available_version,
            min_decryption_version: policy.min_decryption_version.max(1),
            min_encryption_version: policy.min_encryption_version,
            version_creation_ms: BTreeMap::new(),
            managed_key_ids: BTreeMap::new(),
            has_parameter_set: kind.parameter_set() == Some(&policy.parameter_set),
        };

        let mut versions = BTreeMap::new();
        let is_derived = key.derived;
        let decoded = map_on_cpu_pool(
            entries.into_iter().collect(),
            move |(number, entry): (u32, TransitBackupEntry)| {
                let version = entry
                    .to_version(kind, is_derived)
                    .ok_or_else(invalid_backup_error)?;
                Ok((number, entry, version))
            },
        );
        for (number, entry, version) in decoded.await? {
            let created_ms = parse_ms(&entry.time).and_then(|ms| u64::try_from(ms).ok());
            key.version_creation_ms.insert(
                number,
                created_ms.unwrap_or(entry.creation_time.saturating_mul(1000)),
            );
            versions.insert(number, version);
        }

        let latest = key.latest_version();
        let min_versions = [key.min_decryption_version, key.min_encryption_version];
        let is_consistent = latest > 0
            && !key.version_creation_ms.contains_key(&0)
            && min_versions.iter().all(|minimum| *minimum <= latest)
            && (key.derived || !key.convergent)
            && (!key.derived || kind.supports_derivation());
        if !is_consistent {
            return Err(invalid_backup_error());
        }
        Ok((key, versions))
    }
}

//! `backup` and `restore`, in Vault's form: a key can be taken from there to here and back.
//!
//! The text is base64 of JSON with the key's settings, the versions that decrypt (`keys`), and all there are (`archived_keys`, the first of which is
//! that of `archive_min_version`; there never was a version 0).

use std::collections::BTreeMap;

use aws_lc_rs::{
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyBin, PublicKeyX509Der},
    signature::{self as s, EcdsaKeyPair, UnparsedPublicKey},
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
use strongroom_identity::time::rfc3339 as time;
use strongroom_kit::{
    Cx, Data, Failure, Feature, Seconds, Secret, answer, aside::each, pem, table::is_name,
};
use zeroize::Zeroizing;

use super::{
    Named, bytes,
    crypto::{Bytes, failed},
    kind::{Curve, Family, Kind},
    material::{Derivation, HMAC_SIZES, Material},
    ring::{Key, Ring, Version, encoded},
};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Whole {
    policy: Policy,
    archived_keys: Archive,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Archive {
    keys: Vec<Entry>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Policy {
    name: String,
    #[serde(skip_serializing_if = "is_zero")]
    key_size: u32,
    keys: BTreeMap<u32, Entry>,
    derived: bool,
    /// 0: counter mode; 1: HKDF.
    kdf: u8,
    convergent_encryption: bool,
    /// -1: each version says it.
    convergent_version: i8,
    exportable: bool,
    min_decryption_version: u32,
    min_encryption_version: u32,
    latest_version: u32,
    archive_version: u32,
    archive_min_version: u32,
    min_available_version: u32,
    deletion_allowed: bool,
    #[serde(rename = "type")]
    kind: u8,
    allow_plaintext_backup: bool,
    /// Nanoseconds.
    auto_rotate_period: u64,
    #[serde(rename = "Imported")]
    imported: bool,
    #[serde(rename = "AllowImportedKeyRotation")]
    allow_rotation: bool,
    soft_deleted: bool,
    #[serde(rename = "ParameterSet", skip_serializing_if = "String::is_empty")]
    parameter_set: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_zero(size: &u32) -> bool {
    *size == 0
}

/// A version. Which fields it has is decided by the key's type.
#[derive(Clone, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    key: Option<Secret>,
    hmac_key: Option<Secret>,
    time: String,
    ec_x: Option<Number>,
    ec_y: Option<Number>,
    ec_d: Option<Number>,
    rsa_key: Option<RsaKey>,
    rsa_public_key: Option<RsaPublicKey>,
    public_key: String,
    convergent_version: i8,
    creation_time: u64,
    certificate_chain: Option<Vec<String>>,
}

impl Default for Entry {
    fn default() -> Self {
        Self {
            key: None,
            hmac_key: None,
            // What stands there for no time.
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
struct RsaPublicKey {
    n: Number,
    e: Number,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RsaKey {
    n: Number,
    e: Number,
    d: Number,
    primes: Vec<Number>,
}

/// Large enough for every number of a key with 4096 bits.
const BITS: u32 = 4096;

fn parsed(number: &Number, bits: u32) -> Option<BoxedUint> {
    let digits = Zeroizing::new(number.to_string());
    BoxedUint::from_str_radix_with_precision_vartime(&digits, 10, bits).ok()
}

fn written(number: &BoxedUint) -> Result<Number, Failure> {
    let digits = number.to_string_radix_vartime(10);
    serde_json::from_str(&digits).map_err(failed)
}

/// One of the numbers of a curve, in as many bytes as it always has.
fn coordinate(number: &Number, len: usize) -> Option<Bytes> {
    let number = parsed(number, 640)?;
    let bytes = Zeroizing::new(number.to_be_bytes());
    let (before, last) = bytes.split_at_checked(bytes.len().checked_sub(len)?)?;
    let fits = before.iter().all(|byte| *byte == 0);
    fits.then(|| Zeroizing::new(last.to_vec()))
}

fn number(bytes: &[u8]) -> Result<Number, Failure> {
    written(&BoxedUint::from_be_slice_vartime(bytes))
}

/// Bytes of a coordinate.
fn len_of(curve: &Curve) -> usize {
    match curve.hash_name {
        "sha2-256" => 32,
        "sha2-384" => 48,
        _ => 66,
    }
}

impl Entry {
    /// What is stored of a version; `None`: it is no key of this type.
    fn read(&self, kind: Kind, is_derived: bool) -> Option<Version> {
        let raw = self.key.as_ref().map(|key| bytes(key.reveal()));
        let raw = raw.transpose().ok()?.unwrap_or_default();
        let (key, public) = match kind.family() {
            Family::Aead(_) | Family::XChaCha => {
                (raw.len() == kind.secret_len()?).then_some((raw, Vec::new()))?
            }
            Family::Hmac => HMAC_SIZES
                .contains(&raw.len())
                .then_some((raw, Vec::new()))?,
            Family::Ed25519 | Family::MlDsa(_) => match raw.get(..32) {
                // The public key, which may follow, is made again.
                Some(seed) => (Zeroizing::new(seed.to_vec()), Vec::new()),
                None if is_derived => return None,
                None => (Bytes::default(), self.public(kind)?),
            },
            Family::MlKem(_) if raw.is_empty() => (raw, self.public(kind)?),
            Family::MlKem(set) => set.is_private_key(&raw).then_some((raw, Vec::new()))?,
            Family::Ec(curve) => match &self.ec_d {
                Some(secret) => {
                    let len = len_of(curve);
                    let secret = coordinate(secret, len)?;
                    let x = coordinate(self.ec_x.as_ref()?, len)?;
                    let y = coordinate(self.ec_y.as_ref()?, len)?;
                    let point = [&[4], x.as_slice(), &y].concat();
                    let pair = EcdsaKeyPair::from_private_key_and_public_key(
                        curve.asn1.0,
                        &secret,
                        &point,
                    );
                    let der = pair.ok()?.to_pkcs8v1().ok()?;
                    (Zeroizing::new(der.as_ref().to_vec()), Vec::new())
                }
                None => (Bytes::default(), self.public(kind)?),
            },
            Family::Rsa(size) => match (&self.rsa_key, &self.rsa_public_key) {
                (Some(key), _) => {
                    let key = key.read().filter(|key| key.size() == size.len())?;
                    let der = key.to_pkcs8_der().ok()?;
                    (Zeroizing::new(der.as_bytes().to_vec()), Vec::new())
                }
                (None, Some(key)) => {
                    let key = PublicKey::new(parsed(&key.n, BITS)?, parsed(&key.e, 64)?).ok()?;
                    let der = key.to_public_key_der().ok()?;
                    (Bytes::default(), der.into_vec())
                }
                (None, None) => return None,
            },
        };
        let hmac_key = self.hmac_key.clone().unwrap_or_default();
        bytes(hmac_key.reveal())
            .ok()
            .filter(|key| !key.is_empty())?;
        Some(Version {
            key: encoded(&key),
            hmac_key,
            public: BASE64_STANDARD.encode(public),
            certificates: self.certificates()?,
        })
    }

    /// The public key that stands there alone: PEM or base64.
    fn public(&self, kind: Kind) -> Option<Vec<u8>> {
        let raw = match pem::first(&self.public_key) {
            Some(der) => der,
            None => bytes(&self.public_key).ok()?,
        };
        let der: Option<PublicKeyX509Der<'_>> = match kind.family() {
            Family::Ed25519 => UnparsedPublicKey::new(&s::ED25519, raw)
                .parse()
                .ok()?
                .as_der()
                .ok(),
            Family::Ec(curve) => UnparsedPublicKey::new(curve.asn1.1, raw)
                .parse()
                .ok()?
                .as_der()
                .ok(),
            Family::MlDsa(strength) => UnparsedPublicKey::new(strength.verifies, raw)
                .parse()
                .ok()?
                .as_der()
                .ok(),
            Family::MlKem(set) => return set.is_public_key(&raw).then(|| raw.to_vec()),
            Family::Aead(_) | Family::XChaCha | Family::Rsa(_) | Family::Hmac => None,
        };
        der.map(|der| der.as_ref().to_vec())
    }

    fn certificates(&self) -> Option<Vec<String>> {
        let chain = self.certificate_chain.iter().flatten();
        let texts = chain.map(|der| {
            let der = bytes(der).ok()?;
            let text = pem::encode("CERTIFICATE", &der);
            Some(text.trim_end().to_owned())
        });
        texts.collect()
    }

    fn of(ring: &Ring, number: u32, made: u64) -> Result<Self, Failure> {
        let material = ring.whole(number)?;
        let mut entry = Self {
            hmac_key: Some(encoded(ring.hmac_key(number)?)),
            time: time(made),
            creation_time: made / 1000,
            convergent_version: if ring.key.convergent { 3 } else { 0 },
            public_key: material.public()?.unwrap_or_default(),
            ..Self::default()
        };
        let chain = ring.certificates(number)?;
        if !chain.is_empty() {
            let ders = chain.iter().filter_map(|text| pem::first(text));
            entry.certificate_chain = Some(ders.map(|der| BASE64_STANDARD.encode(der)).collect());
        }
        entry.write(&material)?;
        Ok(entry)
    }

    fn write(&mut self, material: &Material<'_>) -> Result<(), Failure> {
        match material.kind.family() {
            Family::Aead(_)
            | Family::XChaCha
            | Family::MlDsa(_)
            | Family::MlKem(_)
            | Family::Hmac
            | Family::Ed25519 => {
                if material.is_whole() {
                    self.key = Some(Secret::from(material.exported()?.to_string()));
                }
            }
            Family::Ec(curve) => {
                let public = UnparsedPublicKey::new(curve.asn1.1, material.public_der()?);
                let public = public.parse().map_err(failed)?;
                let point: PublicKeyX509Der<'_> = public.as_der().map_err(failed)?;
                // The point stands last, as two numbers of the same length.
                let at = point.as_ref().len().checked_sub(2 * len_of(curve));
                let point = at.and_then(|at| point.as_ref().get(at..));
                let (x, y) = point.ok_or(()).map_err(failed)?.split_at(len_of(curve));
                (self.ec_x, self.ec_y) = (Some(number(x)?), Some(number(y)?));
                if material.is_whole() {
                    let pair =
                        EcdsaKeyPair::from_pkcs8(curve.asn1.0, material.key).map_err(failed)?;
                    let secret: EcPrivateKeyBin<'_> =
                        pair.private_key().as_be_bytes().map_err(failed)?;
                    self.ec_d = Some(number(secret.as_ref())?);
                }
            }
            Family::Rsa(_) if material.is_whole() => {
                let key = PrivateKey::from_pkcs8_der(material.key).map_err(failed)?;
                let primes = key.primes().iter().map(|prime| written(prime));
                self.public_key.clear();
                self.rsa_key = Some(RsaKey {
                    n: written(key.n().as_ref())?,
                    e: written(key.e())?,
                    d: written(key.d())?,
                    primes: primes.collect::<Result<_, _>>()?,
                });
            }
            Family::Rsa(_) => {
                let key = PublicKey::from_public_key_der(material.public).map_err(failed)?;
                self.public_key.clear();
                self.rsa_public_key = Some(RsaPublicKey {
                    n: written(key.n().as_ref())?,
                    e: written(key.e())?,
                });
            }
        }
        Ok(())
    }
}

impl RsaKey {
    fn read(&self) -> Option<PrivateKey> {
        let primes: Option<Vec<_>> = self
            .primes
            .iter()
            .map(|prime| parsed(prime, BITS / 2))
            .collect();
        let (n, e) = (parsed(&self.n, BITS)?, parsed(&self.e, 64)?);
        PrivateKey::from_components(n, e, parsed(&self.d, BITS)?, primes?).ok()
    }
}

/// A backup of a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct Backup {
    /// Base64-encoded backup of the key, with all versions and settings. The key material in it is not encrypted.
    backup: Secret,
}

/// Makes one.
pub(super) async fn backup(cx: Cx<'_>, Named { name }: Named) -> Result<Data<Backup>, Failure> {
    let key = cx.store.get::<Key>(&name).await?;
    let key = key.ok_or_else(|| Failure::BadRequest(format!("key {name:?} not found")))?;
    if !key.exportable {
        return Err(Failure::bad("exporting is disallowed on the policy"));
    }
    if !key.allow_plaintext_backup {
        // 500, here and for a key that `restore` finds: clients such as hvac expect that.
        return Err(Failure::Refused(
            "plaintext backup is disallowed on the policy".to_owned(),
        ));
    }
    let mut ring = Ring::from(key);
    let numbers: Vec<_> = ring.key.made.keys().copied().collect();
    ring.load(cx, &name, numbers.clone()).await?;
    let entries = ring.each_version(numbers, |ring, number| {
        let made = ring.key.made.get(&number).copied().unwrap_or_default();
        Entry::of(ring, number, made)
    });
    let entries = entries.await?;
    let mut archive = Vec::new();
    if ring.key.min_available_version == 0 {
        archive.push(Entry::default());
    }
    let mut keys = BTreeMap::new();
    for (number, entry) in entries {
        if number >= ring.key.min_decryption_version {
            keys.insert(number, entry.clone());
        }
        archive.push(entry);
    }
    let key = ring.key;
    let latest = key.latest();
    let whole = answer::text(&Whole {
        policy: Policy {
            name,
            // The size is what tells an HMAC key from an XChaCha20 key: see `Kind::numbered`.
            key_size: if key.kind == Kind::Hmac {
                key.key_size.max(32)
            } else {
                0
            },
            keys,
            derived: key.derived,
            kdf: u8::from(key.derived && key.derivation == Derivation::Hkdf),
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
            kind: key.kind.number(),
            allow_plaintext_backup: key.allow_plaintext_backup,
            auto_rotate_period: key.auto_rotate_period.0.saturating_mul(1_000_000_000),
            imported: key.imported,
            allow_rotation: key.allow_rotation,
            soft_deleted: key.soft_deleted,
            parameter_set: key.parameter_set().unwrap_or_default().to_owned(),
        },
        archived_keys: Archive { keys: archive },
    })?;
    Ok(Data(Backup {
        backup: encoded(&whole),
    }))
}

/// A backup to restore.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Restore {
    /// Name for the restored key. Empty uses the name in the backup.
    name: String,
    /// Backup as returned by the `backup` endpoint of Strongroom or Vault.
    backup: Secret,
    /// Overwrites an existing key with the same name.
    force: bool,
}

/// Brings one back.
pub(super) async fn restore(cx: Cx<'_>, ask: Restore) -> Result<(), Failure> {
    if ask.backup == Secret::default() {
        return Err(Failure::bad("'backup' must be supplied"));
    }
    let text = bytes(ask.backup.reveal())?;
    let whole: Whole = serde_json::from_slice(&text).map_err(|_| invalid())?;
    let own_name = whole.policy.name.clone();
    let name = if ask.name.is_empty() {
        own_name
    } else {
        ask.name
    };
    if !is_name(&name) {
        return Err(invalid());
    }
    let (mut key, versions) = Box::pin(whole.read()).await?;
    key.check_approved()?;
    // Below that level it is the same key under its other type name.
    key.has_parameter_set &= cx.store.feature_level() >= Feature::VaultSettings.level();
    if let Some(mut old) = cx.store.get::<Key>(&name).await? {
        if !ask.force {
            return Err(Failure::Refused(format!("key {name:?} already exists")));
        }
        for number in old.made.keys().copied().collect::<Vec<_>>() {
            old.forget(cx.store, &name, number);
        }
    }
    let versions = versions.iter().map(|(number, version)| (*number, version));
    key.store_with(cx.store, &name, versions)
}

/// The key in a backup without its base64, and its versions.
pub(super) async fn parse(json: &[u8]) -> Result<(Key, BTreeMap<u32, Version>), Failure> {
    let whole: Whole = serde_json::from_slice(json).map_err(|_| invalid())?;
    Box::pin(whole.read()).await
}

fn invalid() -> Failure {
    Failure::bad("the backup is malformed or does not contain a valid key")
}

impl Whole {
    /// Somebody may have changed it: what is taken must be a key that works.
    async fn read(self) -> Result<(Key, BTreeMap<u32, Version>), Failure> {
        let Self {
            policy,
            archived_keys,
        } = self;
        let kind = Kind::numbered(policy.kind, policy.key_size > 0);
        // Vault Enterprise has one number for all parameter sets, which is that of `mldsa-87` here.
        let kind = kind.filter(|kind| {
            policy.parameter_set.is_empty()
                || kind
                    .parameter_set()
                    .is_none_or(|set| set == policy.parameter_set)
        });
        let kind =
            kind.ok_or_else(|| Failure::bad("the backup contains an unsupported key type"))?;
        let mut entries = policy.keys;
        let first = policy.archive_min_version;
        for (number, entry) in (first..).zip(archived_keys.keys) {
            if number > 0 {
                entries.entry(number).or_insert(entry);
            }
        }
        let is_old =
            |entry: &Entry| entry.convergent_version != 3 && policy.convergent_version != 3;
        if policy.convergent_encryption && entries.values().any(is_old) {
            return Err(Failure::bad(
                "convergent encryption versions 1 and 2 of older Vault releases are not supported",
            ));
        }
        let mut key = Key {
            kind,
            key_size: policy.key_size,
            derived: policy.derived,
            derivation: if policy.kdf == 1 {
                Derivation::Hkdf
            } else {
                Derivation::Counter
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
            made: BTreeMap::new(),
            managed: BTreeMap::new(),
            has_parameter_set: kind.parameter_set() == Some(&policy.parameter_set),
        };
        let mut versions = BTreeMap::new();
        let is_derived = key.derived;
        let read = each(
            entries.into_iter().collect(),
            move |(number, entry): (u32, Entry)| {
                let version = entry.read(kind, is_derived).ok_or_else(invalid)?;
                Ok((number, entry, version))
            },
        );
        for (number, entry, version) in read.await? {
            let made = entry.time.parse().map(jiff::Timestamp::as_millisecond);
            let made = made.ok().and_then(|ms| u64::try_from(ms).ok());
            key.made.insert(
                number,
                made.unwrap_or(entry.creation_time.saturating_mul(1000)),
            );
            versions.insert(number, version);
        }
        let latest = key.latest();
        let minima = [key.min_decryption_version, key.min_encryption_version];
        let is_sound = latest > 0
            && !key.made.contains_key(&0)
            && minima.iter().all(|minimum| *minimum <= latest)
            && (key.derived || !key.convergent)
            && (!key.derived || kind.derives());
        if !is_sound {
            return Err(invalid());
        }
        Ok((key, versions))
    }
}

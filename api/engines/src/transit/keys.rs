//! `keys/…`: the lifecycle of named keys.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strongroom_identity::time::rfc3339 as time;
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Seconds, managed::Reference};

use super::{
    Named, bytes,
    kind::{Kind, ML_DSA},
    managed,
    material::{Derivation, HMAC_SIZES},
    ring::{Cache, Key, Ring, Settings},
};

const HOUR: Seconds = Seconds(3600);

/// Settings, versions and public keys of a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct View {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Versions from `min_decryption_version` on. For a symmetric key, each has its creation time in seconds since the Unix epoch; for an
    /// asymmetric key, its creation time, public key and certificate chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<BTreeMap<u32, Value>>,
    /// Size of an HMAC key, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_size: Option<u32>,
    /// Parameter set of an `ml-dsa` key.
    #[serde(skip_serializing_if = "Option::is_none")]
    parameter_set: Option<&'static str>,
    /// Latest version of the key.
    latest_version: u32,
    /// Oldest version that has not been trimmed. 0 if the key was never trimmed.
    min_available_version: u32,
    /// Oldest version that can decrypt ciphertexts and verify signatures and HMACs.
    min_decryption_version: u32,
    /// Oldest version that a request can select to encrypt, sign or generate HMACs. 0 sets no minimum.
    min_encryption_version: u32,
    /// Whether a separate key is derived for each context.
    derived: bool,
    /// Key derivation function of a derived key.
    #[serde(skip_serializing_if = "Option::is_none")]
    kdf: Option<&'static str>,
    /// Whether the same plaintext and context produce the same ciphertext. Returned only for derived keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    convergent_encryption: Option<bool>,
    /// Always -1 for convergent keys. Returned for compatibility with Vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    convergent_encryption_version: Option<i8>,
    /// Whether the key material can be exported.
    exportable: bool,
    /// Whether plaintext backups are allowed.
    allow_plaintext_backup: bool,
    /// Automatic rotation period, in seconds. 0 means no automatic rotation.
    auto_rotate_period: Seconds,
    /// Whether the key can be deleted.
    deletion_allowed: bool,
    /// Whether the key is soft-deleted, and so cannot be used.
    soft_deleted: bool,
    /// Whether the latest version was imported.
    imported_key: bool,
    /// Whether the imported key can be rotated.
    #[serde(skip_serializing_if = "Option::is_none")]
    imported_key_allow_rotation: Option<bool>,
    /// Whether the key can encrypt.
    supports_encryption: bool,
    /// Whether the key can decrypt.
    supports_decryption: bool,
    /// Whether the key type supports key derivation.
    supports_derivation: bool,
    /// Whether the key can sign.
    supports_signing: bool,
}

impl View {
    async fn of(cx: Cx<'_>, name: &str, key: Key, context: &[u8]) -> Result<Self, Failure> {
        let kind = key.kind;
        let made = key.made.range(key.min_decryption_version..);
        let made: BTreeMap<_, _> = made.map(|(number, at)| (*number, *at)).collect();
        let mut ring = Ring::from(key);
        let keys: BTreeMap<_, _> = if kind.is_asymmetric() {
            let numbers: Vec<_> = made.keys().copied().collect();
            ring.load(cx, name, numbers.clone()).await?;
            let context = context.to_vec();
            let shown = ring.each_version(numbers, move |ring, number| {
                let public = if ring.key.derived && context.is_empty() {
                    None
                } else {
                    ring.material(number, &context)?.public()?
                };
                Ok(json!({
                    "name": kind.public_name(),
                    "public_key": public.unwrap_or_default(),
                    "creation_time": time(made.get(&number).copied().unwrap_or_default()),
                    "certificate_chain": ring.certificates(number)?.join("\n"),
                }))
            });
            shown.await?.into_iter().collect()
        } else {
            let seconds = |(number, at): (u32, u64)| (number, json!(at / 1000));
            made.into_iter().map(seconds).collect()
        };
        let key = ring.key;
        let encrypts = key.encrypts_in_hsm() || (kind.encrypts() && !key.is_managed());
        Ok(Self {
            name: name.to_owned(),
            kind: if key.is_managed() {
                managed::TYPE
            } else {
                key.type_name()
            },
            parameter_set: key.parameter_set(),
            keys: (kind != Kind::Hmac).then_some(keys),
            key_size: (kind == Kind::Hmac).then_some(key.key_size),
            latest_version: key.latest(),
            min_available_version: key.min_available_version,
            min_decryption_version: key.min_decryption_version,
            min_encryption_version: key.min_encryption_version,
            derived: key.derived,
            kdf: key.derived.then_some(match key.derivation {
                Derivation::Hkdf => "hkdf_sha256",
                Derivation::Counter => "hmac-sha256-counter",
            }),
            convergent_encryption: key.derived.then_some(key.convergent),
            convergent_encryption_version: key.convergent.then_some(-1),
            exportable: key.exportable,
            allow_plaintext_backup: key.allow_plaintext_backup,
            auto_rotate_period: key.auto_rotate_period,
            deletion_allowed: key.deletion_allowed,
            soft_deleted: key.soft_deleted,
            imported_key: key.imported,
            imported_key_allow_rotation: key.imported.then_some(key.allow_rotation),
            supports_encryption: encrypts,
            supports_decryption: encrypts,
            supports_derivation: kind.derives() && !key.is_managed(),
            supports_signing: kind.signs(),
        })
    }
}

/// Selects a key.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Wanted {
    /// Name of the key.
    name: String,
    /// Base64-encoded context. For a derived Ed25519 key, the response contains the public keys derived for it.
    #[serde(default)]
    context: String,
}

/// Shows one.
pub(super) async fn show(cx: Cx<'_>, ask: Wanted) -> Result<Data<View>, Failure> {
    let key = cx.store.need::<Key>(&ask.name).await?;
    let context = bytes(&ask.context)?;
    View::of(cx, &ask.name, key, &context).await.map(Data)
}

/// Settings of a new key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct NewKey {
    /// Name of the key.
    name: String,
    /// Type of the key. `ml-dsa` requires `parameter_set`. `managed_key` uses a key in an HSM.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305", "ed25519", "ecdsa-p256",
            "ecdsa-p384", "ecdsa-p521", "rsa-2048", "rsa-3072", "rsa-4096", "ml-dsa", "mldsa-44", "mldsa-65", "mldsa-87",
            "mlkem-512", "mlkem-768", "mlkem-1024", "hmac", "managed_key"],
        "default" = "aes256-gcm96"
    ))]
    kind: String,
    /// Parameter set for the type `ml-dsa`.
    #[schemars(extend("enum" = ["44", "65", "87"]))]
    parameter_set: String,
    /// Name of the managed key, for the type `managed_key`.
    managed_key_name: String,
    /// ID of the managed key, for the type `managed_key`. An alternative to `managed_key_name`.
    managed_key_id: String,
    /// Key size in bytes, from 32 to 512. Required for the type `hmac`, and ignored for other types.
    key_size: i64,
    /// Derives a separate key for each `context`, which every operation must then supply. For symmetric and Ed25519 keys only.
    derived: bool,
    /// Makes the same plaintext and context produce the same ciphertext. Requires `derived` and a symmetric key.
    convergent_encryption: bool,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: bool,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: bool,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable automatic rotation.
    auto_rotate_period: Seconds,
}

pub(super) fn check_period(period: Seconds) -> Result<(), Failure> {
    if period.0 != 0 && period < HOUR {
        return Err(Failure::bad(
            "auto_rotate_period must be at least an hour, or 0 for no rotation",
        ));
    }
    Ok(())
}

/// The type of this name; without one the usual.
pub(super) fn kind_of(name: &str) -> Result<Kind, Failure> {
    match name {
        "" => Ok(Kind::default()),
        name => Kind::try_from(name.to_owned()),
    }
}

/// What somebody is told who wants to derive from a key of another type.
pub(super) fn not_derived(kind: Kind) -> Failure {
    Failure::BadRequest(format!(
        "keys of type {} cannot be derived or convergent",
        kind.name()
    ))
}

/// Creates a key unless it exists, and returns it.
pub(super) async fn make(cx: Cx<'_>, ask: NewKey) -> Result<Answer, Failure> {
    let is_ignored = !ask.parameter_set.is_empty() && ask.kind != ML_DSA;
    let answer = Answer::of(&create(cx, ask).await?)?;
    Ok(if is_ignored {
        answer.warn("parameter_set is ignored: it applies to the key type ml-dsa")
    } else {
        answer
    })
}

async fn create(cx: Cx<'_>, ask: NewKey) -> Result<View, Failure> {
    let has_parameter_set = ask.kind == ML_DSA;
    Feature::VaultSettings.require_for(
        "parameter_set",
        has_parameter_set,
        cx.store.feature_level(),
    )?;
    check_period(ask.auto_rotate_period)?;
    let managed = Reference::given_if(
        ask.kind == managed::TYPE,
        &ask.managed_key_name,
        &ask.managed_key_id,
    )?;
    let kind = if has_parameter_set {
        Kind::ml_dsa(&ask.parameter_set)?
    } else {
        // A managed key brings its own.
        kind_of(if managed.is_some() { "" } else { &ask.kind })?
    };
    if ask.convergent_encryption && !ask.derived {
        return Err(Failure::bad(
            "convergent encryption requires derivation to be enabled",
        ));
    }
    if ask.derived && !kind.derives() || ask.convergent_encryption && !kind.is_symmetric() {
        return Err(not_derived(kind));
    }
    let size = usize::try_from(ask.key_size).unwrap_or_default();
    if kind == Kind::Hmac && !HMAC_SIZES.contains(&size) {
        return Err(Failure::bad(
            "key_size of an HMAC key must be 32 to 512 bytes",
        ));
    }
    if let Some(key) = cx.store.get::<Key>(&ask.name).await? {
        return View::of(cx, &ask.name, key, &[]).await;
    }
    let mut key = Key {
        kind,
        key_size: u32::try_from(size).unwrap_or_default(),
        derived: ask.derived,
        convergent: ask.convergent_encryption,
        exportable: ask.exportable,
        allow_plaintext_backup: ask.allow_plaintext_backup,
        auto_rotate_period: ask.auto_rotate_period,
        has_parameter_set,
        ..Key::default()
    };
    match managed {
        Some(reference) => key.add_managed(cx, &ask.name, reference).await?,
        None => key.rotate(cx, &ask.name).await?,
    }
    View::of(cx, &ask.name, key, &[]).await
}

/// Selects the key to rotate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Rotate {
    /// Name of the key.
    name: String,
    /// Name of the managed key that becomes the new version, for the type `managed_key`.
    managed_key_name: String,
    /// ID of the managed key that becomes the new version, for the type `managed_key`. An alternative to `managed_key_name`.
    managed_key_id: String,
}

/// Makes a new version.
pub(super) async fn rotate(cx: Cx<'_>, ask: Rotate) -> Result<Data<View>, Failure> {
    let name = ask.name;
    let ring = Ring::of(cx, &name).await?;
    let ring = ring.ok_or_else(|| Failure::bad("key not found"))?;
    let mut key = Key::clone(&ring.key);
    if key.imported && !key.allow_rotation {
        return Err(Failure::BadRequest(format!(
            "imported key {name} does not allow rotation within Vault"
        )));
    }
    match Reference::given_if(key.is_managed(), &ask.managed_key_name, &ask.managed_key_id)? {
        Some(reference) => key.add_managed(cx, &name, reference).await?,
        None => key.rotate(cx, &name).await?,
    }
    View::of(cx, &name, key, &[]).await.map(Data)
}

/// Settings of a key. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Change {
    /// Name of the key.
    name: String,
    /// Oldest version that can decrypt ciphertexts and verify signatures and HMACs.
    min_decryption_version: Option<i64>,
    /// Oldest version that a request can select to encrypt, sign or generate HMACs. 0 sets no minimum.
    min_encryption_version: Option<i64>,
    /// Allows the key to be deleted.
    deletion_allowed: Option<bool>,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: Option<bool>,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: Option<bool>,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable automatic rotation.
    auto_rotate_period: Option<Seconds>,
}

fn minimum(wanted: i64, what: &str, latest: u32) -> Result<u32, Failure> {
    if wanted < 0 {
        return Err(Failure::BadRequest(format!(
            "min {what} version cannot be negative"
        )));
    }
    let version = u32::try_from(wanted).ok();
    version.filter(|version| *version <= latest).ok_or_else(|| {
        Failure::BadRequest(format!(
            "cannot set min {what} version of {wanted}, latest key version is {latest}"
        ))
    })
}

/// Changes what may be done with a key.
pub(super) async fn configure(cx: Cx<'_>, ask: Change) -> Result<Answer, Failure> {
    let Some(mut key) = cx.store.get::<Key>(&ask.name).await? else {
        return Err(Failure::BadRequest(format!(
            "no existing key named {} could be found",
            ask.name
        )));
    };
    let mut warning = None;
    if let Some(wanted) = ask.min_decryption_version {
        let wanted = minimum(wanted, "decryption", key.latest())?;
        if wanted == 0 {
            warning = Some("min_decryption_version was set to 1, the first version of a key.");
        }
        key.min_decryption_version = wanted.max(1);
    }
    if let Some(wanted) = ask.min_encryption_version {
        key.min_encryption_version = minimum(wanted, "encryption", key.latest())?;
    }
    let (encrypts, decrypts) = (key.min_encryption_version, key.min_decryption_version);
    if encrypts > 0 && encrypts < decrypts {
        return Err(Failure::BadRequest(format!(
            "min_encryption_version ({encrypts}) must not be below min_decryption_version ({decrypts})"
        )));
    }
    if decrypts < key.min_available_version {
        return Err(Failure::bad(
            "min_decryption_version must not be below min_available_version",
        ));
    }
    if let Some(period) = ask.auto_rotate_period {
        check_period(period)?;
        if period.0 > 0 && period != key.auto_rotate_period {
            key.check_approved()?;
        }
        key.auto_rotate_period = period;
    }
    key.deletion_allowed = ask.deletion_allowed.unwrap_or(key.deletion_allowed);
    key.exportable |= ask.exportable.unwrap_or_default();
    key.allow_plaintext_backup |= ask.allow_plaintext_backup.unwrap_or_default();
    key.check_managed()?;
    cx.store.put(&ask.name, &key)?;
    let answer = Answer::of(&View::of(cx, &ask.name, key, &[]).await?)?;
    Ok(match warning {
        Some(warning) => answer.warn(warning),
        None => answer,
    })
}

/// Selects the key versions to delete.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Trim {
    /// Name of the key.
    name: String,
    /// Oldest version to keep. Older versions are permanently deleted. Cannot exceed `min_decryption_version` or `min_encryption_version`,
    /// which must be set.
    #[serde(default)]
    min_available_version: Option<i64>,
}

/// Removes old versions.
pub(super) async fn trim(cx: Cx<'_>, ask: Trim) -> Result<Data<View>, Failure> {
    let key = cx.store.get::<Key>(&ask.name).await?;
    let mut key = key.ok_or_else(|| Failure::bad("invalid key name"))?;
    let wanted = ask.min_available_version;
    let wanted = wanted.ok_or_else(|| Failure::bad("missing min_available_version"))?;
    let below = |limit: u32| wanted <= i64::from(limit);
    let refused = if wanted < i64::from(key.min_available_version) {
        "cannot be decremented"
    } else if key.min_encryption_version == 0 {
        "cannot be set when minimum encryption version is not set"
    } else if !below(key.min_encryption_version) {
        "cannot be greater than minmum encryption version"
    } else if !below(key.min_decryption_version) {
        "cannot be greater than minimum decryption version"
    } else if wanted == 0 {
        "should be positive"
    } else {
        ""
    };
    if !refused.is_empty() {
        return Err(Failure::BadRequest(format!(
            "minimum available version {refused}"
        )));
    }
    key.min_available_version = u32::try_from(wanted).unwrap_or_default();
    let gone: Vec<u32> = key
        .made
        .range(..key.min_available_version)
        .map(|(n, _)| *n)
        .collect();
    for number in gone {
        key.forget(cx.store, &ask.name, number);
    }
    cx.store.put(&ask.name, &key)?;
    View::of(cx, &ask.name, key, &[]).await.map(Data)
}

/// Removes a key with everything that only it could decrypt.
pub(super) async fn remove(cx: Cx<'_>, Named { name }: Named) -> Result<(), Failure> {
    let refused = |why| Failure::BadRequest(format!("error deleting policy {name}: {why}"));
    let Some(mut key) = cx.store.get::<Key>(&name).await? else {
        return Err(refused("could not delete key; not found"));
    };
    if !key.deletion_allowed {
        return Err(refused("deletion is not allowed for this key"));
    }
    for number in key.made.keys().copied().collect::<Vec<_>>() {
        key.forget(cx.store, &name, number);
    }
    cx.store.remove::<Key>(&name);
    Ok(())
}

async fn mark(
    cx: Cx<'_>,
    name: &str,
    deleted: bool,
    same: &str,
) -> Result<Option<Answer>, Failure> {
    let Some(mut key) = cx.store.get::<Key>(name).await? else {
        return Ok(None);
    };
    let is_new = key.soft_deleted != deleted;
    if is_new {
        key.soft_deleted = deleted;
        cx.store.put(name, &key)?;
    }
    let answer = Answer::of(&View::of(cx, name, key, &[]).await?)?;
    Ok(Some(if is_new { answer } else { answer.warn(same) }))
}

/// Has it refuse everything.
pub(super) async fn soft_delete(
    cx: Cx<'_>,
    Named { name }: Named,
) -> Result<Option<Answer>, Failure> {
    mark(cx, &name, true, "key was already marked as soft deleted").await
}

/// Has it work again.
pub(super) async fn restore_soft_deleted(
    cx: Cx<'_>,
    Named { name }: Named,
) -> Result<Option<Answer>, Failure> {
    mark(cx, &name, false, "key was already restored").await
}

/// Changes the settings of the mount, and shows them.
pub(super) async fn set(cx: Cx<'_>, settings: Settings) -> Result<Data<Settings>, Failure> {
    cx.store.put("", &settings)?;
    Ok(Data(settings))
}

/// Keeps the size of a cache that there is not, and shows it.
pub(super) async fn set_cache(cx: Cx<'_>, cache: Cache) -> Result<Data<Cache>, Failure> {
    if cache.size != 0 && cache.size < 10 {
        return Err(Failure::bad("size must be 0, or at least 10"));
    }
    cx.store.put("", &cache)?;
    Ok(Data(cache))
}

//! `encrypt`, `decrypt`, `rewrap` and `datakey`.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Failure, Secret, made};

use super::{
    Items, bytes, keys,
    material::Bytes,
    ring::{Key, Ring, Settings, encoded},
};

const NO_KEY: &str = "encryption key not found";
/// Status when an item of a batch cannot be encrypted or decrypted, unless the request wants another.
const PARTLY: u16 = 400;

/// Something to encrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Plain {
    /// In base64.
    plaintext: Option<Secret>,
    /// For derived keys, in base64.
    context: String,
    /// In base64: what must be said again to decrypt it.
    associated_data: String,
    /// Instead of the latest.
    key_version: i64,
    /// Comes back with the answer.
    reference: String,
}

/// Something to encrypt, or much.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Encrypt {
    /// The key's name.
    name: String,
    /// In base64.
    plaintext: Option<Secret>,
    /// For derived keys, in base64.
    context: String,
    /// In base64: what must be said again to decrypt it.
    associated_data: String,
    /// Instead of the latest.
    key_version: i64,
    /// Many at once, instead of all that.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<Plain>>,
    /// Status of the answer when some of a batch have failed; 400 if nothing is said.
    partial_failure_response_code: Option<u16>,
    /// Type of the key, should it have to be made.
    #[serde(rename = "type")]
    kind: String,
    /// The same: whether the same plaintext gives the same ciphertext.
    convergent_encryption: bool,
}

/// A ciphertext.
#[derive(Serialize, JsonSchema)]
struct Encrypted {
    ciphertext: String,
    key_version: u32,
}

impl Encrypted {
    fn new(key_version: u32, sealed: &[u8]) -> Self {
        let mut ciphertext = String::with_capacity(sealed.len().div_ceil(3) * 4 + 32);
        ciphertext.extend(["vault:v", &key_version.to_string(), ":"]);
        BASE64_STANDARD.encode_string(sealed, &mut ciphertext);
        Self {
            ciphertext,
            key_version,
        }
    }
}

fn seal(
    ring: &Ring,
    plaintext: &[u8],
    (context, data): (&[u8], &[u8]),
    wanted: i64,
) -> Result<Encrypted, Failure> {
    ring.key.refuse_managed()?;
    let key_version = ring.key.newest(wanted, "encryption")?;
    let sealed = ring
        .material(key_version, context)?
        .encrypt(plaintext, data)?;
    Ok(Encrypted::new(key_version, &sealed))
}

async fn seal_in_hsm(
    cx: Cx<'_>,
    key: &Key,
    plaintext: &[u8],
    data: &str,
    wanted: i64,
) -> Result<Encrypted, Failure> {
    let key_version = key.newest(wanted, "encryption")?;
    let cipher = key.cipher(cx, key_version).await?;
    let sealed = cipher.encrypt(plaintext, &bytes(data)?).await?;
    Ok(Encrypted::new(key_version, &sealed))
}

/// The versions that requests for new ciphertexts name; wrong ones are refused where they are used.
fn named(key: &Key, wanted: impl Iterator<Item = i64>) -> Vec<u32> {
    let found = wanted.filter_map(|wanted| key.newest(wanted, "").ok());
    found.collect()
}

fn check_kind(key: &Key) -> Result<(), Failure> {
    if key.kind.encrypts() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "message encryption not supported for key type {}",
        key.kind.name()
    )))
}

/// Encrypts.
pub(super) async fn encrypt(cx: Cx<'_>, ask: Encrypt) -> Result<Answer, Failure> {
    let alone = Plain {
        plaintext: ask.plaintext,
        context: ask.context,
        associated_data: ask.associated_data,
        key_version: ask.key_version,
        reference: String::new(),
    };
    let items = Items::of(ask.batch_input, alone, |item| {
        std::mem::take(&mut item.reference)
    })?;
    if let Some(at) = items.iter().position(|item| item.plaintext.is_none()) {
        return Err(if items.is_batch {
            Failure::BadRequest(format!(
                "failed to parse batch input: '[{at}].plaintext' missing plaintext to encrypt"
            ))
        } else {
            Failure::bad("missing plaintext to encrypt")
        });
    }
    let with_context = items.iter().filter(|item| !item.context.is_empty()).count();
    if with_context != 0 && with_context != items.len() {
        return Err(Failure::bad(
            "context should be set either in all the request blocks or in none",
        ));
    }
    let mut ring = match Ring::fresh(cx, &ask.name).await? {
        Some(ring) => ring,
        None => {
            let settings = cx.store.get::<Settings>("").await?;
            if settings.is_some_and(|settings| settings.disable_upsert) {
                return Err(Failure::bad(NO_KEY));
            }
            let mut key = Key {
                kind: keys::kind_of(&ask.kind)?,
                derived: with_context != 0,
                convergent: ask.convergent_encryption,
                ..Key::default()
            };
            if !key.kind.is_symmetric() {
                return Err(Failure::BadRequest(format!(
                    "unknown key type {}",
                    key.kind.name()
                )));
            }
            if key.convergent && !key.derived {
                return Err(Failure::bad(
                    "convergent encryption requires derivation to be enabled, so context is required",
                ));
            }
            Box::pin(key.rotate(cx, &ask.name)).await?;
            Ring::from(key)
        }
    };
    check_kind(&ring.key)?;
    let wanted = named(&ring.key, items.iter().map(|item| item.key_version));
    ring.load(cx, &ask.name, wanted).await?;
    let partly = ask.partial_failure_response_code.or(Some(PARTLY));
    if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Plain| async move {
            let plaintext = bytes(item.plaintext.unwrap_or_default().reveal())?;
            seal_in_hsm(cx, key, &plaintext, &item.associated_data, item.key_version).await
        };
        return Box::pin(items.answer_in_turn(partly, work)).await;
    }
    let count = items.len();
    ring.at_work(count, move |ring| {
        items.answer(partly, |item| {
            let plaintext = item.plaintext.unwrap_or_default();
            let plaintext = bytes(plaintext.reveal())?;
            let (context, data) = (bytes(&item.context)?, bytes(&item.associated_data)?);
            seal(ring, &plaintext, (&context, &data), item.key_version)
        })
    })
    .await?
}

/// Something to decrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Sealed {
    /// As `encrypt` has given it.
    ciphertext: Option<String>,
    /// For derived keys, in base64.
    context: String,
    /// What was said when it was encrypted, in base64.
    associated_data: String,
    /// `rewrap`: instead of the latest.
    key_version: i64,
    /// Comes back with the answer.
    reference: String,
}

/// Something to decrypt, or much.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Decrypt {
    /// The key's name.
    name: String,
    /// As `encrypt` has given it.
    ciphertext: Option<String>,
    /// For derived keys, in base64.
    context: String,
    /// What was said when it was encrypted, in base64.
    associated_data: String,
    /// `rewrap`: instead of the latest.
    key_version: i64,
    /// Many at once, instead of all that.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<Sealed>>,
    /// Status of the answer when some of a batch have failed; 400 if nothing is said.
    partial_failure_response_code: Option<u16>,
}

impl Decrypt {
    fn items(&mut self) -> Result<Items<Sealed>, Failure> {
        let alone = Sealed {
            ciphertext: self.ciphertext.take(),
            context: std::mem::take(&mut self.context),
            associated_data: std::mem::take(&mut self.associated_data),
            key_version: self.key_version,
            reference: String::new(),
        };
        let items = Items::of(self.batch_input.take(), alone, |item| {
            std::mem::take(&mut item.reference)
        })?;
        let missing = |item: &Sealed| item.ciphertext.as_ref().is_none_or(String::is_empty);
        let at = items.iter().position(missing);
        match at {
            None => Ok(items),
            Some(at) if items.is_batch => Err(Failure::BadRequest(format!(
                "failed to parse batch input: '[{at}].ciphertext' missing ciphertext to decrypt"
            ))),
            Some(_) => Err(Failure::bad("missing ciphertext to decrypt")),
        }
    }
}

/// A plaintext.
#[derive(Serialize, JsonSchema)]
struct Decrypted {
    plaintext: Secret,
}

/// The versions that made these.
fn makers(key: &Key, items: &Items<Sealed>) -> Vec<u32> {
    let texts = items.iter().filter_map(|item| item.ciphertext.as_deref());
    let found = texts.filter_map(|text| key.parse(text, "").ok());
    found.map(|(number, _)| number).collect()
}

/// The version that has made a ciphertext, and its bytes.
fn parsed(key: &Key, item: &Sealed) -> Result<(u32, Vec<u8>), Failure> {
    let text = item.ciphertext.as_deref().unwrap_or_default();
    let (number, body) = key.parse(text, "ciphertext")?;
    let body = BASE64_STANDARD.decode(body);
    let body = body.map_err(|_| Failure::bad("invalid ciphertext: could not decode base64"))?;
    Ok((number, body))
}

async fn open_in_hsm(cx: Cx<'_>, key: &Key, item: &Sealed) -> Result<Bytes, Failure> {
    let (number, body) = parsed(key, item)?;
    let cipher = key.cipher(cx, number).await?;
    cipher.decrypt(&body, &bytes(&item.associated_data)?).await
}

fn open(ring: &Ring, item: &Sealed) -> Result<Bytes, Failure> {
    let (number, body) = parsed(&ring.key, item)?;
    let (context, data) = (bytes(&item.context)?, bytes(&item.associated_data)?);
    ring.material(number, &context)?.decrypt(&body, &data)
}

/// Decrypts.
pub(super) async fn decrypt(cx: Cx<'_>, mut ask: Decrypt) -> Result<Answer, Failure> {
    let items = ask.items()?;
    let ring = Ring::of(cx, &ask.name).await?;
    let mut ring = ring.ok_or_else(|| Failure::bad(NO_KEY))?;
    check_kind(&ring.key)?;
    let wanted = makers(&ring.key, &items);
    ring.load(cx, &ask.name, wanted).await?;
    let partly = ask.partial_failure_response_code.or(Some(PARTLY));
    if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Sealed| async move {
            let plaintext = encoded(&open_in_hsm(cx, key, &item).await?);
            Ok(Decrypted { plaintext })
        };
        return Box::pin(items.answer_in_turn(partly, work)).await;
    }
    let count = items.len();
    ring.at_work(count, move |ring| {
        items.answer(partly, |item| {
            let plaintext = encoded(&open(ring, &item)?);
            Ok(Decrypted { plaintext })
        })
    })
    .await?
}

/// Encrypts anew.
pub(super) async fn rewrap(cx: Cx<'_>, mut ask: Decrypt) -> Result<Answer, Failure> {
    let items = ask.items()?;
    let ring = Ring::fresh(cx, &ask.name).await?;
    let mut ring = ring.ok_or_else(|| Failure::bad(NO_KEY))?;
    check_kind(&ring.key)?;
    let mut wanted = makers(&ring.key, &items);
    wanted.extend(named(&ring.key, items.iter().map(|item| item.key_version)));
    ring.load(cx, &ask.name, wanted).await?;
    if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Sealed| async move {
            let plaintext = open_in_hsm(cx, key, &item).await?;
            seal_in_hsm(cx, key, &plaintext, &item.associated_data, item.key_version).await
        };
        return Box::pin(items.answer_in_turn(None, work)).await;
    }
    let count = items.len();
    ring.at_work(count, move |ring| {
        items.answer(None, |item| {
            let plaintext = open(ring, &item)?;
            let (context, data) = (bytes(&item.context)?, bytes(&item.associated_data)?);
            seal(ring, &plaintext, (&context, &data), item.key_version)
        })
    })
    .await?
}

/// A key for use elsewhere.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct NewDataKey {
    /// `plaintext` or `wrapped`.
    form: String,
    /// The key's name.
    name: String,
    /// 128, 256 (the default) or 512.
    bits: Option<u32>,
    /// For derived keys, in base64.
    context: String,
    /// In base64: what must be said again to decrypt it.
    associated_data: String,
    /// Instead of the latest.
    key_version: i64,
}

#[derive(Serialize, JsonSchema)]
struct DataKey {
    #[serde(flatten)]
    encrypted: Encrypted,
    #[serde(skip_serializing_if = "Option::is_none")]
    plaintext: Option<Secret>,
}

/// Makes one.
pub(super) async fn data_key(cx: Cx<'_>, ask: NewDataKey) -> Result<Answer, Failure> {
    let is_shown = match ask.form.as_str() {
        "plaintext" => true,
        "wrapped" => false,
        _ => {
            return Err(Failure::bad(
                "Invalid path, must be 'plaintext' or 'wrapped'",
            ));
        }
    };
    let len = match ask.bits.unwrap_or(256) {
        128 => 16,
        256 => 32,
        512 => 64,
        _ => return Err(Failure::bad("invalid bit length")),
    };
    let ring = Ring::fresh(cx, &ask.name).await?;
    let mut ring = ring.ok_or_else(|| Failure::bad(NO_KEY))?;
    check_kind(&ring.key)?;
    let wanted = named(&ring.key, [ask.key_version].into_iter());
    ring.load(cx, &ask.name, wanted).await?;
    let (context, data) = (bytes(&ask.context)?, bytes(&ask.associated_data)?);
    let key = made::bytes(len)?;
    let encrypted = if ring.key.encrypts_in_hsm() {
        seal_in_hsm(cx, &ring.key, &key, &ask.associated_data, ask.key_version).await?
    } else {
        seal(&ring, &key, (&context, &data), ask.key_version)?
    };
    Answer::of(&DataKey {
        encrypted,
        plaintext: is_shown.then(|| encoded(&key)),
    })
}

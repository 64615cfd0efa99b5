//! `encrypt`, `decrypt`, `rewrap` and `datakey`.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Failure, Feature, Secret, encoding, made};

use super::{
    BAD_REQUEST, ItemResult, Items, bytes,
    crypto::Bytes,
    effort::Payload,
    keys,
    material::Material,
    ring::{Key, Ring, Settings, encoded},
    rsa_encryption::Padding,
};

const NO_KEY: &str = "encryption key not found";
const PADDING_OF_BATCH: &str =
    "a padding scheme outside batch_input is ignored: set it in each item";
const PADDING_OF_OTHER_ENDPOINT: &str = "a padding scheme is ignored: decrypt takes padding_scheme, and rewrap takes decrypt_padding_scheme";
const PADDING_AT_LEVEL_1: &str = "the ciphertext has OAEP padding: pkcs1v15 needs feature level 2; upgrade every node, then run `strongroom operator upgrade finalize`";

/// A batch item to encrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Plain {
    /// Base64-encoded plaintext to encrypt.
    plaintext: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption requires the same value. Not supported by RSA
    /// keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: Padding,
    /// Not supported: the server generates every nonce.
    nonce: String,
    /// Caller's identifier for the batch item, returned with its result.
    reference: String,
}

/// A plaintext, or a batch of them, to encrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Encrypt {
    /// Name of the key. A missing key is created if the token has the `create` capability and `disable_upsert` is not set.
    name: String,
    /// Base64-encoded plaintext to encrypt.
    plaintext: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption requires the same value. Not supported by RSA
    /// keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: Padding,
    /// Items to encrypt in one request. If set, the top-level fields that an item also has are ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<Plain>>,
    /// HTTP status to return if some, but not all, batch items fail.
    #[schemars(extend("default" = 400))]
    partial_failure_response_code: Option<u16>,
    /// Type of the key to create if it does not exist.
    #[serde(rename = "type")]
    #[schemars(extend("enum" = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305"], "default" = "aes256-gcm96"))]
    kind: String,
    /// Enables convergent encryption if the key is created by this request: the same plaintext and context then produce the same
    /// ciphertext. Requires `context`.
    convergent_encryption: bool,
}

/// A ciphertext.
#[derive(Serialize, JsonSchema)]
struct Encrypted {
    /// Ciphertext, prefixed with `vault:v` and the key version.
    ciphertext: String,
    /// Key version that encrypted the data.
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

impl ItemResult for Encrypted {}

/// How one item is encrypted; `context` and `data` are in base64.
struct Options<'a> {
    context: &'a str,
    data: &'a str,
    key_version: i64,
    padding: Padding,
    nonce: &'a str,
}

impl Options<'_> {
    /// Checks them, and returns the key version to use.
    fn check(&self, key: &Key) -> Result<u32, Failure> {
        if !self.nonce.is_empty() {
            return Err(Failure::bad("provided nonce not allowed for this key"));
        }
        key.kind.check_padding(self.padding)?;
        key.newest(self.key_version, "encryption")
    }
}

impl Payload for Plain {
    fn size(&self) -> usize {
        let plaintext = self.plaintext.as_ref().map_or("", Secret::reveal);
        plaintext.len() + self.context.len() + self.associated_data.len()
    }
}

impl Plain {
    fn options(&self) -> Options<'_> {
        Options {
            context: &self.context,
            data: &self.associated_data,
            key_version: self.key_version,
            padding: self.padding_scheme,
            nonce: &self.nonce,
        }
    }

    fn plaintext(&self) -> Result<Bytes, Failure> {
        bytes(self.plaintext.as_ref().map_or("", Secret::reveal))
    }
}

/// Keeps to OAEP while the cluster may have nodes of version 0.1.0, which decrypt nothing else. Returns the warning if that changes a padding.
fn limit_paddings<'p>(
    cx: Cx<'_>,
    key: &Key,
    paddings: impl Iterator<Item = &'p mut Padding>,
) -> Option<&'static str> {
    if !key.kind.is_rsa() || cx.store.feature_level() >= Feature::VaultSettings.level() {
        return None;
    }
    let changed = paddings
        .map(std::mem::take)
        .filter(|old| *old != Padding::Oaep);
    (changed.count() > 0).then_some(PADDING_AT_LEVEL_1)
}

/// As in Vault, the items of a batch do not inherit a padding.
fn padding_of_batch(is_batch: bool, paddings: &[Padding]) -> Option<&'static str> {
    (is_batch && paddings.contains(&Padding::Pkcs1v15)).then_some(PADDING_OF_BATCH)
}

fn with_warnings<const N: usize>(answer: Answer, warnings: [Option<&str>; N]) -> Answer {
    warnings.into_iter().flatten().fold(answer, Answer::warn)
}

fn seal(ring: &Ring, plaintext: &[u8], options: &Options<'_>) -> Result<Encrypted, Failure> {
    ring.key.refuse_managed()?;
    let (context, data) = (bytes(options.context)?, bytes(options.data)?);
    let key_version = options.check(&ring.key)?;
    let material = Material {
        padding: options.padding,
        ..ring.material(key_version, &context)?
    };
    Ok(Encrypted::new(
        key_version,
        &material.encrypt(plaintext, &data)?,
    ))
}

async fn seal_in_hsm(
    cx: Cx<'_>,
    key: &Key,
    plaintext: &[u8],
    options: &Options<'_>,
) -> Result<Encrypted, Failure> {
    let key_version = options.check(key)?;
    let cipher = key.cipher(cx, key_version).await?;
    let sealed = cipher.encrypt(plaintext, &bytes(options.data)?).await?;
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
        padding_scheme: ask.padding_scheme,
        ..Plain::default()
    };
    let mut items = Items::of(ask.batch_input, alone, |item| {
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
            "either every item of batch_input has a context, or none",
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
                    "convergent encryption uses derived keys, so it needs a context",
                ));
            }
            Box::pin(key.rotate(cx, &ask.name)).await?;
            Ring::from(key)
        }
    };
    check_kind(&ring.key)?;
    let wanted = named(&ring.key, items.iter().map(|item| item.key_version));
    ring.load(cx, &ask.name, wanted).await?;
    let partly = ask.partial_failure_response_code.or(Some(BAD_REQUEST));
    let ignored = padding_of_batch(items.is_batch, &[ask.padding_scheme]);
    let limited = limit_paddings(
        cx,
        &ring.key,
        items.iter_mut().map(|item| &mut item.padding_scheme),
    );
    let answer = if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Plain| async move {
            seal_in_hsm(cx, key, &item.plaintext()?, &item.options()).await
        };
        Box::pin(items.answer_in_turn(partly, work)).await?
    } else {
        let work = |ring: &Ring, item: Plain| seal(ring, &item.plaintext()?, &item.options());
        ring.answer(items, partly, work).await?
    };
    Ok(with_warnings(answer, [ignored, limited]))
}

/// A batch item to decrypt or rewrap.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Sealed {
    /// Ciphertext as returned by `encrypt`, including its `vault:v` prefix.
    ciphertext: Option<String>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data that was supplied for encryption.
    associated_data: String,
    /// For `rewrap`: key version to re-encrypt with. 0 uses the latest version.
    key_version: i64,
    /// For `decrypt` with an RSA key: padding scheme of the ciphertext.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: Padding,
    /// For `rewrap` with an RSA key: padding scheme of the existing ciphertext.
    #[schemars(extend("default" = "oaep"))]
    decrypt_padding_scheme: Padding,
    /// For `rewrap` with an RSA key: padding scheme of the new ciphertext.
    #[schemars(extend("default" = "oaep"))]
    encrypt_padding_scheme: Padding,
    /// Not supported: the server generates every nonce.
    nonce: String,
    /// Caller's identifier for the batch item, returned with its result.
    reference: String,
}

/// A ciphertext, or a batch of them, to decrypt or rewrap.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Decrypt {
    /// Name of the key.
    name: String,
    /// Ciphertext as returned by `encrypt`, including its `vault:v` prefix.
    ciphertext: Option<String>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data that was supplied for encryption.
    associated_data: String,
    /// For `rewrap`: key version to re-encrypt with. 0 uses the latest version.
    key_version: i64,
    /// For `decrypt` with an RSA key: padding scheme of the ciphertext.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: Padding,
    /// For `rewrap` with an RSA key: padding scheme of the existing ciphertext.
    #[schemars(extend("default" = "oaep"))]
    decrypt_padding_scheme: Padding,
    /// For `rewrap` with an RSA key: padding scheme of the new ciphertext.
    #[schemars(extend("default" = "oaep"))]
    encrypt_padding_scheme: Padding,
    /// Items to decrypt or rewrap in one request. If set, the top-level fields that an item also has are ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<Sealed>>,
    /// For `decrypt`: HTTP status to return if some, but not all, batch items fail.
    #[schemars(extend("default" = 400))]
    partial_failure_response_code: Option<u16>,
}

impl Decrypt {
    /// The items, each with the padding of its ciphertext in `padding_scheme`, and a warning if a padding is ignored.
    ///
    /// Only the endpoint's own field selects PKCS #1 v1.5, so that a policy can deny it by that name, as in Vault.
    fn items(&mut self, is_rewrap: bool) -> Result<(Items<Sealed>, Option<&'static str>), Failure> {
        let alone = Sealed {
            ciphertext: self.ciphertext.take(),
            context: std::mem::take(&mut self.context),
            associated_data: std::mem::take(&mut self.associated_data),
            key_version: self.key_version,
            padding_scheme: self.padding_scheme,
            decrypt_padding_scheme: self.decrypt_padding_scheme,
            encrypt_padding_scheme: self.encrypt_padding_scheme,
            ..Sealed::default()
        };
        if self.batch_input.is_none() {
            alone.ciphertext()?;
        }
        let mut items = Items::of(self.batch_input.take(), alone, |item| {
            std::mem::take(&mut item.reference)
        })?;
        let paddings = [
            self.padding_scheme,
            self.decrypt_padding_scheme,
            self.encrypt_padding_scheme,
        ];
        let mut warning = padding_of_batch(items.is_batch, &paddings);
        for item in items.iter_mut() {
            if is_rewrap {
                std::mem::swap(&mut item.padding_scheme, &mut item.decrypt_padding_scheme);
            }
            if item.padding_scheme == Padding::Oaep && item.decrypt_padding_scheme != Padding::Oaep
            {
                warning = Some(PADDING_OF_OTHER_ENDPOINT);
            }
        }
        Ok((items, warning))
    }
}

impl Payload for Sealed {
    fn size(&self) -> usize {
        let ciphertext = self.ciphertext.as_deref().unwrap_or_default();
        ciphertext.len() + self.context.len() + self.associated_data.len()
    }
}

impl Sealed {
    fn ciphertext(&self) -> Result<&str, Failure> {
        let text = self.ciphertext.as_deref().filter(|text| !text.is_empty());
        text.ok_or_else(|| Failure::bad("missing ciphertext to decrypt"))
    }

    /// How `rewrap` encrypts it again.
    fn options(&self) -> Options<'_> {
        Options {
            context: &self.context,
            data: &self.associated_data,
            key_version: self.key_version,
            padding: self.encrypt_padding_scheme,
            nonce: &self.nonce,
        }
    }
}

/// A plaintext.
#[derive(Serialize, JsonSchema)]
struct Decrypted {
    /// Base64-encoded plaintext.
    plaintext: Secret,
}

impl ItemResult for Decrypted {}

/// The versions that made these.
fn makers(key: &Key, items: &Items<Sealed>) -> Vec<u32> {
    let texts = items.iter().filter_map(|item| item.ciphertext.as_deref());
    let found = texts.filter_map(|text| key.parse(text, "").ok());
    found.map(|(number, _)| number).collect()
}

/// The version that has made a ciphertext, and its bytes.
fn parsed(key: &Key, item: &Sealed) -> Result<(u32, Bytes), Failure> {
    key.kind.check_padding(item.padding_scheme)?;
    let (number, body) = key.parse(item.ciphertext()?, "ciphertext")?;
    let body = encoding::base64(body);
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
    let material = Material {
        padding: item.padding_scheme,
        ..ring.material(number, &context)?
    };
    material.decrypt(&body, &data)
}

/// Decrypts.
pub(super) async fn decrypt(cx: Cx<'_>, mut ask: Decrypt) -> Result<Answer, Failure> {
    let (items, ignored) = ask.items(false)?;
    let ring = Ring::of(cx, &ask.name).await?;
    let mut ring = ring.ok_or_else(|| Failure::bad(NO_KEY))?;
    check_kind(&ring.key)?;
    let wanted = makers(&ring.key, &items);
    ring.load(cx, &ask.name, wanted).await?;
    let partly = ask.partial_failure_response_code.or(Some(BAD_REQUEST));
    let answer = if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Sealed| async move {
            let plaintext = encoded(&open_in_hsm(cx, key, &item).await?);
            Ok(Decrypted { plaintext })
        };
        Box::pin(items.answer_in_turn(partly, work)).await?
    } else {
        let work = |ring: &Ring, item: Sealed| {
            let plaintext = encoded(&open(ring, &item)?);
            Ok(Decrypted { plaintext })
        };
        ring.answer(items, partly, work).await?
    };
    Ok(with_warnings(answer, [ignored]))
}

/// Encrypts anew.
pub(super) async fn rewrap(cx: Cx<'_>, mut ask: Decrypt) -> Result<Answer, Failure> {
    let (mut items, ignored) = ask.items(true)?;
    let ring = Ring::fresh(cx, &ask.name).await?;
    let mut ring = ring.ok_or_else(|| Failure::bad(NO_KEY))?;
    check_kind(&ring.key)?;
    let mut wanted = makers(&ring.key, &items);
    wanted.extend(named(&ring.key, items.iter().map(|item| item.key_version)));
    ring.load(cx, &ask.name, wanted).await?;
    let paddings = items
        .iter_mut()
        .map(|item| &mut item.encrypt_padding_scheme);
    let limited = limit_paddings(cx, &ring.key, paddings);
    let answer = if ring.key.encrypts_in_hsm() {
        let key = &ring.key;
        let work = |item: Sealed| async move {
            let plaintext = open_in_hsm(cx, key, &item).await?;
            seal_in_hsm(cx, key, &plaintext, &item.options()).await
        };
        Box::pin(items.answer_in_turn(None, work)).await?
    } else {
        let work = |ring: &Ring, item: Sealed| seal(ring, &open(ring, &item)?, &item.options());
        ring.answer(items, None, work).await?
    };
    Ok(with_warnings(answer, [ignored, limited]))
}

/// Options for generating a data key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct NewDataKey {
    /// `plaintext` returns the data key both encrypted and in plaintext. `wrapped` returns it only encrypted.
    #[schemars(extend("enum" = ["plaintext", "wrapped"]))]
    form: String,
    /// Name of the key.
    name: String,
    /// Size of the data key in bits: 128, 256 or 512.
    #[schemars(extend("default" = 256))]
    bits: Option<u32>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption requires the same value. Not supported by RSA
    /// keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: Padding,
}

#[derive(Serialize, JsonSchema)]
struct DataKey {
    #[serde(flatten)]
    encrypted: Encrypted,
    /// Base64-encoded data key. Returned only for the type `plaintext`.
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
    let mut item = Plain {
        context: ask.context,
        associated_data: ask.associated_data,
        key_version: ask.key_version,
        padding_scheme: ask.padding_scheme,
        ..Plain::default()
    };
    let limited = limit_paddings(cx, &ring.key, std::iter::once(&mut item.padding_scheme));
    let key = made::bytes(len)?;
    let plaintext = is_shown.then(|| encoded(&key));
    let encrypted = if ring.key.encrypts_in_hsm() {
        seal_in_hsm(cx, &ring.key, &key, &item.options()).await?
    } else {
        ring.once(move |ring| seal(ring, &key, &item.options()))
            .await?
    };
    let answer = Answer::of(&DataKey {
        encrypted,
        plaintext,
    })?;
    Ok(with_warnings(answer, [limited]))
}

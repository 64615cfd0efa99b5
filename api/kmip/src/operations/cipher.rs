//! Encrypt and Decrypt with AES.

use aws_lc_rs::{
    aead::{self, Aad, LessSafeKey, Nonce, UnboundKey},
    cipher::{
        self, DecryptingKey, EncryptingKey, EncryptionContext, PaddedBlockDecryptingKey,
        PaddedBlockEncryptingKey, UnboundCipherKey,
    },
    error::Unspecified,
};
use strongroom_kit::random;
use zeroize::Zeroizing;

use super::session::Session;
use crate::{
    error::{Error, Refusal, optional, structure},
    objects::{object::Object, rules::name},
    spec::{algorithm, mode, padding, reason, tag, usage},
    ttlv::{Item, Value},
};

const BLOCK_LEN: usize = 16;
const GCM_IV_LEN: usize = 12;
const GCM_TAG_LEN: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Ecb { is_padded: bool },
    Cbc { is_padded: bool },
    Cfb,
    Ctr,
    Gcm,
}

/// The fields of a request, with the key's Cryptographic Parameters if it has none of its own.
struct CipherRequest<'a> {
    mode: Mode,
    wants_random_iv: bool,
    iv: Option<&'a [u8]>,
    data: &'a [u8],
    additional_data: &'a [u8],
    tag: Option<&'a [u8]>,
}

impl Mode {
    fn parse(parameters: &Value) -> Result<Self, Refusal> {
        let number = |field| optional(parameters, field, Value::as_integer);
        let choice = |field| optional(parameters, field, Value::as_enumeration);
        if choice(tag::CRYPTOGRAPHIC_ALGORITHM)?.is_some_and(|it| it != algorithm::AES) {
            return Err(Refusal::invalid(
                "the Cryptographic Algorithm is not the key's",
            ));
        }
        let is_padded = || match choice(tag::PADDING_METHOD)? {
            None | Some(padding::NONE) => Ok(false),
            Some(padding::PKCS5) => Ok(true),
            Some(_) => Err(Refusal::unsupported(
                "the Padding Method must be None or PKCS5",
            )),
        };
        let has_own_counter = number(tag::COUNTER_LENGTH)?
            .or(number(tag::INITIAL_COUNTER_VALUE)?)
            .is_some();
        let has_full_tag =
            number(tag::TAG_LENGTH)?.is_none_or(|len| usize::try_from(len) == Ok(GCM_TAG_LEN));
        match choice(tag::BLOCK_CIPHER_MODE)? {
            Some(mode::ECB) => Ok(Self::Ecb {
                is_padded: is_padded()?,
            }),
            Some(mode::CBC) => Ok(Self::Cbc {
                is_padded: is_padded()?,
            }),
            Some(mode::CFB) => Ok(Self::Cfb),
            Some(mode::CTR) if !has_own_counter => Ok(Self::Ctr),
            Some(mode::CTR) => Err(Refusal::unsupported(
                "in CTR mode, the IV is the whole counter block",
            )),
            Some(mode::GCM) if has_full_tag => Ok(Self::Gcm),
            Some(mode::GCM) => Err(Refusal::unsupported("a GCM tag has 16 bytes")),
            Some(_) => Err(Refusal::unsupported(
                "the Block Cipher Mode must be GCM, CBC, CTR, CFB or ECB",
            )),
            None => Err(no_mode()),
        }
    }

    const fn iv_len(self) -> usize {
        match self {
            Self::Ecb { .. } => 0,
            Self::Gcm => GCM_IV_LEN,
            Self::Cbc { .. } | Self::Cfb | Self::Ctr => BLOCK_LEN,
        }
    }
}

fn no_mode() -> Refusal {
    let message =
        "neither the request nor the key has Cryptographic Parameters with a Block Cipher Mode";
    Refusal::new(reason::MISSING_DATA, message)
}

impl<'a> CipherRequest<'a> {
    fn parse(payload: &'a Value, key: &Object) -> Result<Self, Refusal> {
        let flag = |field| optional(payload, field, Value::as_boolean);
        let bytes = |field| optional(payload, field, Value::as_bytes);
        let (is_first, is_last) = (flag(tag::INIT_INDICATOR)?, flag(tag::FINAL_INDICATOR)?);
        if payload.get(tag::CORRELATION_VALUE).is_some()
            || is_first.unwrap_or(false) != is_last.unwrap_or(false)
        {
            return Err(Refusal::unsupported(
                "streaming is not supported; send the data in one request",
            ));
        }
        let parameters = optional(payload, tag::CRYPTOGRAPHIC_PARAMETERS, structure)?;
        let parameters = parameters
            .or(key.get(name::PARAMETERS))
            .ok_or_else(no_mode)?;
        let request = Self {
            mode: Mode::parse(parameters)?,
            wants_random_iv: optional(parameters, tag::RANDOM_IV, Value::as_boolean)? == Some(true),
            iv: bytes(tag::IV_COUNTER_NONCE)?.filter(|iv| !iv.is_empty()),
            data: bytes(tag::DATA)?.unwrap_or_default(),
            additional_data: bytes(tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)?
                .unwrap_or_default(),
            tag: bytes(tag::AUTHENTICATED_ENCRYPTION_TAG)?,
        };
        if request.mode != Mode::Gcm
            && !(request.additional_data.is_empty() && request.tag.is_none())
        {
            return Err(Refusal::invalid("only GCM authenticates data"));
        }
        let is_other_length = |bits| usize::try_from(bits) != Ok(8 * request.mode.iv_len());
        if request.iv.is_none()
            && request.wants_random_iv
            && optional(parameters, tag::IV_LENGTH, Value::as_integer)?.is_some_and(is_other_length)
        {
            return Err(request.wrong_iv_length());
        }
        Ok(request)
    }

    fn wrong_iv_length(&self) -> Refusal {
        Refusal::unsupported(format!(
            "in this mode, the IV has {} bits",
            8 * self.mode.iv_len()
        ))
    }

    /// The client's IV. ECB has none.
    fn given_iv(&self) -> Result<&'a [u8], Refusal> {
        match (self.mode.iv_len(), self.iv) {
            (0, _) => Ok(&[]),
            (len, Some(iv)) if iv.len() == len => Ok(iv),
            (_, Some(_)) => Err(self.wrong_iv_length()),
            (_, None) => Err(Refusal::new(
                reason::INVALID_MESSAGE,
                "the request has no IV/Counter/Nonce",
            )),
        }
    }

    /// A copy of the data, with room for padding or a tag.
    fn buffer(&self) -> Zeroizing<Vec<u8>> {
        let mut buffer = Zeroizing::new(Vec::with_capacity(self.data.len() + BLOCK_LEN));
        buffer.extend_from_slice(self.data);
        buffer
    }

    /// Returns the ciphertext, followed by the tag in GCM.
    fn seal(&self, key: &[u8], iv: &[u8]) -> Result<Zeroizing<Vec<u8>>, Unspecified> {
        let mut buffer = self.buffer();
        let plain = |key: EncryptingKey, data: &mut [u8]| key.less_safe_encrypt(data, context(iv)?);
        let padded = |key: PaddedBlockEncryptingKey, data: &mut Vec<u8>| {
            key.less_safe_encrypt(data, context(iv)?)
        };
        match self.mode {
            Mode::Ecb { is_padded: false } => {
                plain(EncryptingKey::ecb(block_key(key)?)?, &mut buffer)?
            }
            Mode::Cbc { is_padded: false } => {
                plain(EncryptingKey::cbc(block_key(key)?)?, &mut buffer)?
            }
            Mode::Cfb => plain(EncryptingKey::cfb128(block_key(key)?)?, &mut buffer)?,
            Mode::Ctr => plain(EncryptingKey::ctr(block_key(key)?)?, &mut buffer)?,
            Mode::Ecb { .. } => padded(
                PaddedBlockEncryptingKey::ecb_pkcs7(block_key(key)?)?,
                &mut buffer,
            )?,
            Mode::Cbc { .. } => padded(
                PaddedBlockEncryptingKey::cbc_pkcs7(block_key(key)?)?,
                &mut buffer,
            )?,
            Mode::Gcm => {
                let (nonce, additional) = (
                    Nonce::try_assume_unique_for_key(iv)?,
                    Aad::from(self.additional_data),
                );
                gcm_key(key)?.seal_in_place_append_tag(nonce, additional, &mut *buffer)?;
                return Ok(buffer);
            }
        };
        Ok(buffer)
    }

    /// In GCM, a request without a tag has it at the end of its data.
    fn open(&self, key: &[u8], iv: &[u8]) -> Result<Zeroizing<Vec<u8>>, Unspecified> {
        let mut buffer = self.buffer();
        buffer.extend_from_slice(self.tag.unwrap_or_default());
        let (data, context) = (buffer.as_mut_slice(), || context(iv).map(Into::into));
        let plaintext =
            match self.mode {
                Mode::Ecb { is_padded: false } => {
                    DecryptingKey::ecb(block_key(key)?)?.decrypt(data, context()?)?
                }
                Mode::Cbc { is_padded: false } => {
                    DecryptingKey::cbc(block_key(key)?)?.decrypt(data, context()?)?
                }
                Mode::Cfb => DecryptingKey::cfb128(block_key(key)?)?.decrypt(data, context()?)?,
                Mode::Ctr => DecryptingKey::ctr(block_key(key)?)?.decrypt(data, context()?)?,
                Mode::Ecb { .. } => PaddedBlockDecryptingKey::ecb_pkcs7(block_key(key)?)?
                    .decrypt(data, context()?)?,
                Mode::Cbc { .. } => PaddedBlockDecryptingKey::cbc_pkcs7(block_key(key)?)?
                    .decrypt(data, context()?)?,
                Mode::Gcm => {
                    let nonce = Nonce::try_assume_unique_for_key(iv)?;
                    gcm_key(key)?.open_in_place(nonce, Aad::from(self.additional_data), data)?
                }
            };
        let len = plaintext.len();
        buffer.truncate(len);
        Ok(buffer)
    }
}

fn context(iv: &[u8]) -> Result<EncryptionContext, Unspecified> {
    if iv.is_empty() {
        return Ok(EncryptionContext::None);
    }
    Ok(EncryptionContext::Iv128(iv.try_into()?))
}

fn block_key(key: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    match key.len() {
        16 => UnboundCipherKey::new(&cipher::AES_128, key),
        24 => UnboundCipherKey::new(&cipher::AES_192, key),
        32 => UnboundCipherKey::new(&cipher::AES_256, key),
        _ => Err(Unspecified),
    }
}

fn gcm_key(key: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let algorithm = match key.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    UnboundKey::new(algorithm, key).map(LessSafeKey::new)
}

pub(super) async fn encrypt(
    session: &mut Session<'_>,
    payload: &Value,
) -> Result<Vec<Item>, Error> {
    let key = session.target(payload).await?;
    let material = session.aes_key(&key, usage::ENCRYPT).await?;
    let request = CipherRequest::parse(payload, &key)?;
    let generates_iv = request.wants_random_iv && request.iv.is_none() && request.mode.iv_len() > 0;
    let iv = if generates_iv {
        random::bytes(request.mode.iv_len())?.to_vec()
    } else {
        request.given_iv()?.to_vec()
    };
    let mut ciphertext = request.seal(&material, &iv).map_err(|_| {
        let message = "the key has more than 256 bits, or the data is not a multiple of 16 bytes \
                       and there is no padding";
        Refusal::new(reason::CRYPTOGRAPHIC_FAILURE, message)
    })?;
    // KMIP 1.4 has added a field for the tag. Before, it follows the ciphertext.
    let has_tag_field = request.mode == Mode::Gcm && session.minor >= 4;
    let gcm_tag = has_tag_field.then(|| ciphertext.split_off(request.data.len()));

    let mut fields = vec![key.id_item(), Item::bytes(tag::DATA, &ciphertext)];
    fields.extend(generates_iv.then(|| Item::bytes(tag::IV_COUNTER_NONCE, &iv)));
    fields.extend(gcm_tag.map(|it| Item::bytes(tag::AUTHENTICATED_ENCRYPTION_TAG, &it)));
    session.count_use(key, request.data.len())?;
    Ok(fields)
}

pub(super) async fn decrypt(
    session: &mut Session<'_>,
    payload: &Value,
) -> Result<Vec<Item>, Error> {
    let key = session.target(payload).await?;
    let material = session.aes_key(&key, usage::DECRYPT).await?;
    let request = CipherRequest::parse(payload, &key)?;
    if request.tag.is_some_and(|given| given.len() != GCM_TAG_LEN) {
        return Err(Refusal::unsupported("a GCM tag has 16 bytes").into());
    }
    let plaintext = request.open(&material, request.given_iv()?).map_err(|_| {
        let message = "the data was not encrypted with this key and these parameters";
        Refusal::new(reason::CRYPTOGRAPHIC_FAILURE, message)
    })?;
    Ok(vec![key.id_item(), Item::bytes(tag::DATA, &plaintext)])
}

//! Get, which can convert the key's format and wrap it with another key.

use aws_lc_rs::key_wrap::{self, AesKek, KeyWrap as _, KeyWrapPadded as _};
use zeroize::Zeroizing;

use super::{attributes, formats, session::Session};
use crate::{
    error::{Error, Refusal, optional, required, structure},
    objects::{
        object::{Attribute, Object},
        rules::name,
    },
    spec::{mode, reason, tag, usage},
    ttlv::{self, Item, Value},
};

const WRAPPING_METHOD_ENCRYPT: u32 = 1;
const NO_ENCODING: u32 = 1;
const TTLV_ENCODING: u32 = 2;
const KEY_WRAP_TYPE_NOT_WRAPPED: u32 = 1;

pub(super) async fn get(session: &mut Session<'_>, payload: &Value) -> Result<Vec<Item>, Error> {
    let object = session.target(payload).await?;
    let mut body = session.objects.body(&object).await?;
    let wrapping = optional(payload, tag::KEY_WRAPPING_SPECIFICATION, structure)?;
    check_release(
        &object,
        wrapping.is_some() || formats::is_wrapped(&body.value),
        session.minor,
    )?;

    if payload.get(tag::KEY_COMPRESSION_TYPE).is_some() {
        let message = "Get does not change the compression of a key";
        return Err(Refusal::new(reason::KEY_COMPRESSION_TYPE_NOT_SUPPORTED, message).into());
    }
    let wrap_type = optional(payload, tag::KEY_WRAP_TYPE, Value::as_enumeration)?;
    if formats::is_wrapped(&body.value)
        && (wrapping.is_some() || wrap_type == Some(KEY_WRAP_TYPE_NOT_WRAPPED))
    {
        let message = "the key was registered wrapped, and is returned only in that form";
        return Err(Refusal::unsupported(message).into());
    }
    if let Some(format) = optional(payload, tag::KEY_FORMAT_TYPE, Value::as_enumeration)? {
        formats::convert(&mut body, format)?;
    }
    if let Some(specification) = wrapping {
        wrap(session, &object, &mut body, specification).await?;
    }

    if object.flag(name::FRESH) == Some(true) && !session.skips_bookkeeping {
        // Loaded again, because it may be its own wrapping key, whose use has just been counted.
        let mut served = session.objects.load(object.id()).await?;
        served.set(name::FRESH, Value::Boolean(false));
        session.objects.update(served);
    }
    let object_type = object.enumeration(name::OBJECT_TYPE).unwrap_or_default();
    Ok(vec![
        Item::enumeration(tag::OBJECT_TYPE, object_type),
        object.id_item(),
        body,
    ])
}

fn check_release(object: &Object, is_wrapped: bool, minor: i32) -> Result<(), Refusal> {
    let (reason, message) = if object.flag(name::EXTRACTABLE) == Some(false) {
        (reason::NOT_EXTRACTABLE, "the object is not extractable")
    } else if object.flag(name::SENSITIVE) == Some(true) && !is_wrapped {
        (
            reason::SENSITIVE,
            "the object is sensitive, so it is returned only wrapped",
        )
    } else {
        return Ok(());
    };
    // KMIP 1.4 has added these reasons.
    Err(Refusal::new(
        if minor >= 4 {
            reason
        } else {
            reason::PERMISSION_DENIED
        },
        message,
    ))
}

/// Replaces the Key Value in `body` by its ciphertext, and adds the Key Wrapping Data.
async fn wrap(
    session: &mut Session<'_>,
    object: &Object,
    body: &mut Item,
    specification: &Value,
) -> Result<(), Error> {
    if required(specification, tag::WRAPPING_METHOD, Value::as_enumeration)?
        != WRAPPING_METHOD_ENCRYPT
        || specification
            .get(tag::MAC_SIGNATURE_KEY_INFORMATION)
            .is_some()
    {
        return Err(Refusal::unsupported("the only Wrapping Method is Encrypt").into());
    }
    let plaintext = plaintext(object, &body.value, specification)?;
    let information = required(specification, tag::ENCRYPTION_KEY_INFORMATION, structure)?;
    let key_id = required(information, tag::UNIQUE_IDENTIFIER, Value::as_text)?;
    let key = session.objects.load(key_id).await?;
    let material = session.aes_key(&key, usage::WRAP_KEY).await?;
    let parameters = optional(information, tag::CRYPTOGRAPHIC_PARAMETERS, structure)?;
    let mode = match parameters.or(key.get(name::PARAMETERS)) {
        Some(parameters) => optional(parameters, tag::BLOCK_CIPHER_MODE, Value::as_enumeration)?,
        None => None,
    };
    let ciphertext = aes_key_wrap(&material, mode.unwrap_or(mode::NIST_KEY_WRAP), &plaintext)?;
    session.count_use(key, plaintext.len())?;

    if let Some(Value::Structure(block)) = formats::field_mut(&mut body.value, &[tag::KEY_BLOCK]) {
        for field in block.iter_mut().filter(|field| field.tag == tag::KEY_VALUE) {
            *field = Item::bytes(tag::KEY_VALUE, &ciphertext);
        }
        let echoed = specification
            .children()
            .iter()
            .filter(|it| it.tag != tag::ATTRIBUTE_NAME);
        block.push(Item::structure(tag::KEY_WRAPPING_DATA, echoed.cloned()));
    }
    Ok(())
}

/// What is wrapped: the bare key, or its Key Value with the requested attributes.
fn plaintext(
    object: &Object,
    body: &Value,
    specification: &Value,
) -> Result<Zeroizing<Vec<u8>>, Refusal> {
    let not_a_key = || {
        Refusal::new(
            reason::ILLEGAL_OPERATION,
            "only keys and secret data can be wrapped",
        )
    };
    let material = formats::material(body).ok_or_else(not_a_key)?;
    let attributes = attributes::select(object, specification)?;
    match (
        optional(specification, tag::ENCODING_OPTION, Value::as_enumeration)?,
        material.as_bytes(),
    ) {
        (None | Some(TTLV_ENCODING), _) => {
            let mut fields = vec![Item::new(tag::KEY_MATERIAL, material.clone())];
            fields.extend(attributes.iter().map(Attribute::to_item));
            Ok(ttlv::encode(&Item::structure(tag::KEY_VALUE, fields)))
        }
        (Some(NO_ENCODING), Some(bytes)) if attributes.is_empty() => {
            Ok(Zeroizing::new(bytes.to_vec()))
        }
        (Some(_), _) => {
            let message =
                "attributes and transparent keys can be wrapped only in the TTLV encoding";
            Err(Refusal::new(reason::ENCODING_OPTION_ERROR, message))
        }
    }
}

fn aes_key_wrap(key: &[u8], mode: u32, plaintext: &[u8]) -> Result<Vec<u8>, Refusal> {
    let cipher = if key.len() == 16 {
        &key_wrap::AES_128
    } else {
        &key_wrap::AES_256
    };
    let key = AesKek::new(cipher, key)
        .map_err(|_| Refusal::unsupported("a wrapping key has 128 or 256 bits"))?;
    let mut output = vec![0; plaintext.len() + 16];
    let wrapped = match mode {
        mode::NIST_KEY_WRAP => key.wrap(plaintext, &mut output),
        mode::AES_KEY_WRAP_PADDING => key.wrap_with_padding(plaintext, &mut output),
        _ => {
            return Err(Refusal::unsupported(
                "keys are wrapped in the modes NISTKeyWrap and AESKeyWrapPadding",
            ));
        }
    };
    wrapped.map(|wrapped| wrapped.to_vec()).map_err(|_| {
        let message =
            "NISTKeyWrap needs a multiple of 8 bytes, and at least 16; use AESKeyWrapPadding";
        Refusal::new(reason::CRYPTOGRAPHIC_FAILURE, message)
    })
}

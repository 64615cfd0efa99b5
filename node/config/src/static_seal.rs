//! `seal "static"`: the seal key is in the configuration, a file or an environment variable,
//! instead of in an HSM.
//!
//! Invariants
//! - It is never selected implicitly: it must be configured, and a warning explains the risk.
//! - No message contains a key.
//!
//! Source: the settings, environment variables and key encodings follow OpenBao's seal of the same
//! name.

use std::{path::Path, sync::Arc};

use strongroom_kit::encoding;
use strongroom_seal::hsm::StaticKey;
use zeroize::Zeroizing;

use super::setting::{Setting, settings};
use crate::seal_reader::{SealStanzaReader, read_secret_file};

settings! {
    table:
    /// Permanent identifier of `current_key`
    CURRENT_KEY_ID = Setting::with_default_text("current_key_id", "required").env("STATIC_SEAL_CURRENT_KEY_ID");
    /// 32-byte key in hexadecimal or base64, or `file://PATH` or `env://NAME`. A file can also
    /// contain the raw bytes
    CURRENT_KEY = Setting::with_default_text("current_key", "required").env("STATIC_SEAL_CURRENT_KEY");
    /// Identifier of `previous_key`
    PREVIOUS_KEY_ID = Setting::with_default_text("previous_key_id", "none").env("STATIC_SEAL_PREVIOUS_KEY_ID");
    /// Earlier key that the cluster may still use, for [key rotation](../hsm/other-seals.md)
    PREVIOUS_KEY = Setting::with_default_text("previous_key", "none").env("STATIC_SEAL_PREVIOUS_KEY");
}

const MAX_KEY_ID_BYTES: usize = 255;

/// Returns the configured keys, the current one first.
pub(super) fn parse_stanza(mut reader: SealStanzaReader<'_>) -> Option<Vec<Arc<StaticKey>>> {
    let origin = reader.section.origin.clone();
    let initial_error_count = reader.report.errors.len();
    let current = take_key(&mut reader, CURRENT_KEY_ID, CURRENT_KEY);
    let previous = take_key(&mut reader, PREVIOUS_KEY_ID, PREVIOUS_KEY);

    if current.is_none() && reader.report.errors.len() == initial_error_count {
        reader.add_error(&origin, "current_key_id and current_key must be set");
    }
    if let (Some(current), Some(previous)) = (&current, &previous)
        && current.is_same_key(previous) != (current.id() == previous.id())
    {
        reader.add_error(
            &origin,
            "each key must have exactly one ID, and different keys different IDs: check \
             current_key_id and previous_key_id",
        );
    }
    reader.add_warning(
        &origin,
        "no HSM protects the keys: anyone with this key and a data directory or a snapshot can \
         decrypt all data",
    );

    let failed = reader.report.errors.len() > initial_error_count;
    reader.section.finish(&[], reader.report);
    if failed {
        return None;
    }
    let keys = [Some(current?), previous];
    Some(keys.into_iter().flatten().map(Arc::new).collect())
}

/// Takes a key and its ID, which must be set together.
fn take_key(
    reader: &mut SealStanzaReader<'_>,
    id_setting: Setting,
    key_setting: Setting,
) -> Option<StaticKey> {
    let id_name = id_setting.key;
    let key_name = key_setting.key;
    let id = reader.take_string(id_setting);
    let text = reader.take_secret(key_setting);
    let (id, text) = match (id, text) {
        (Some(id), Some(text)) => (id, text),
        (None, None) => return None,
        (Some(unpaired), None) => {
            reader.add_error(&unpaired.origin, format!("{id_name} needs {key_name}"));
            return None;
        }
        (None, Some(unpaired)) => {
            let message = format!("{key_name} needs {id_name}, a permanent identifier for the key");
            reader.add_error(&unpaired.origin, message);
            return None;
        }
    };
    if id.value.len() > MAX_KEY_ID_BYTES {
        reader.add_error(&id.origin, format!("{id_name} is too long"));
        return None;
    }

    let bytes = if let Some(name) = text.value.strip_prefix("env://") {
        let variable = reader.section.environment.get(name);
        variable
            .map(|value| Zeroizing::new(value.into_bytes()))
            .ok_or_else(|| format!("{key_name}: the environment variable {name} is not set"))
    } else if let Some(path) = text.value.strip_prefix("file://") {
        read_secret_file(key_name, Path::new(path), Ok).map_err(|error| error.to_string())
    } else {
        Ok(Zeroizing::new(text.value.as_bytes().to_vec()))
    };

    let decoded = bytes.and_then(|bytes| {
        decode_key(&bytes).ok_or_else(|| {
            format!("{key_name} must be 32 bytes, in hexadecimal, in base64, or raw in a file")
        })
    });
    match decoded {
        Ok(key) => Some(StaticKey::new(id.value, key)),
        Err(reason) => {
            reader.add_error(&text.origin, reason);
            None
        }
    }
}

/// Decodes a raw, hexadecimal or base64 key. The length determines the encoding.
fn decode_key(input: &[u8]) -> Option<Zeroizing<[u8; 32]>> {
    // Check for a raw key before trimming, because its last byte may be a line break.
    if let Ok(key) = <[u8; 32]>::try_from(input) {
        return Some(Zeroizing::new(key));
    }
    let text = encoding::trimmed(str::from_utf8(input).ok()?);
    let decoded = match text.len() {
        64 => Zeroizing::new(hex::decode(text).ok()?),
        44 => encoding::base64(text).ok()?,
        43 => encoding::base64_url(text).ok()?,
        _ => return None,
    };
    let key: [u8; 32] = decoded.as_slice().try_into().ok()?;
    Some(Zeroizing::new(key))
}

#[cfg(test)]
mod tests {
    use base64::{
        Engine as _,
        engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as BASE64_URL},
    };

    use super::*;

    #[test]
    fn raw_hexadecimal_and_base64_keys_are_decoded() {
        let key: [u8; 32] = std::array::from_fn(|at| u8::try_from(at * 8 + 3).unwrap());
        let mut ends_with_a_line_break = key;
        ends_with_a_line_break[31] = b'\n';
        let hex = hex::encode(key);
        let base64 = BASE64.encode(key);
        for (given, want) in [
            (&key[..], Some(key)),
            (&ends_with_a_line_break, Some(ends_with_a_line_break)),
            (hex.as_bytes(), Some(key)),
            (format!("{hex}\n").as_bytes(), Some(key)),
            (format!("\u{feff}{hex}\r\n").as_bytes(), Some(key)),
            (base64.as_bytes(), Some(key)),
            (format!("{base64}\r\n").as_bytes(), Some(key)),
            (BASE64_URL.encode(key).as_bytes(), Some(key)),
            (&key[..31], None),
            (b"", None),
            ("x".repeat(64).as_bytes(), None),
            ("=".repeat(44).as_bytes(), None),
        ] {
            assert_eq!(decode_key(given).map(|key| *key), want, "{given:?}");
        }
    }
}

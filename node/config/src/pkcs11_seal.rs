//! Parses `seal "pkcs11"`, including its environment variables and its `file://` and `env://`
//! references.
//!
//! Invariants
//! - The environment takes precedence over the file.
//! - No message contains the PIN.
//! - An empty PIN is rejected here, before it can use up one of the few failed logins after which
//!   an HSM locks.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use strongroom_base::environment::parse_bool;
use strongroom_seal::hsm::TokenFilter;
use zeroize::Zeroizing;

use super::pkcs11_settings::*;
use crate::seal_reader::{SealStanzaReader, SecretFileError, read_secret_file};
use crate::{
    ConfiguredMechanism, ConfiguredOaepHash, HsmSeal, SealSettings, ignored_settings,
    limited_file::FileError,
    pkcs11_uri,
    setting::Setting,
    values::{parse_duration, parse_hex, parse_number},
};

const PIN_GUARD_FILE: &str = "hsm-pin-guard";

pub(super) fn parse_stanza(
    mut reader: SealStanzaReader<'_>,
    data_dir: Option<&Path>,
) -> Option<SealSettings> {
    pkcs11_uri::expand_into_settings(&mut reader);
    let lib = take_module_path(&mut reader);
    let module_parameters = reader.take_string(MODULE_PARAMETERS);

    let slot_text = reader.take_string(SLOT);
    let slot = slot_text
        .as_ref()
        .and_then(|text| parse_number(&text.value));
    let token_label = reader.take_string(TOKEN_LABEL);
    let token_filter = take_token_filter(&mut reader);
    match &slot_text {
        Some(text) if slot.is_none() => {
            reader.add_error(&text.origin, "slot must be a slot number")
        }
        None if token_label.is_none() && token_filter.serial.is_none() => {
            reader.add_stanza_error("slot, token_label or serial must be set");
        }
        Some(_) | None => {}
    }

    let pin = take_pin(&mut reader);
    let key_label = reader.take_required(KEY_LABEL);
    let expected_hex = "hexadecimal, such as 0x0a1b";
    let key_id = reader.take_parsed(KEY_ID, expected_hex, parse_hex);
    let hmac_key_label = reader.take_string(HMAC_KEY_LABEL);
    let hmac_key_id = reader.take_parsed(HMAC_KEY_ID, expected_hex, parse_hex);

    let mechanism = take_mechanism(&mut reader);
    validate_hmac_mechanism(&mut reader);
    let rsa_oaep_hash = take_oaep_hash(&mut reader);
    let rsa_encrypt_local = take_rsa_encrypt_local(&mut reader);

    let generate_key = reader.take_bool_or_default(GENERATE_KEY);
    let strict = reader.take_bool_or_default(STRICT);
    let force_rw_session = reader.take_bool_or_default(FORCE_RW_SESSION);
    let ignore_pin_flags = reader.take_bool_or_default(IGNORE_PIN_FLAGS);
    let helper_max_memory_bytes = take_helper_memory_limit(&mut reader);
    let max_parallel = reader
        .take_parsed(MAX_PARALLEL, "a number from 1 to 64", |text| {
            parse_number(text).filter(|number| (1..=64).contains(number))
        })
        .unwrap_or(MAX_PARALLEL.default);
    let call_deadline = reader
        .take_parsed(CALL_DEADLINE, "a duration from 1s to 5m", |text| {
            let range = Duration::from_secs(1)..=Duration::from_secs(300);
            parse_duration(text).filter(|deadline| range.contains(deadline))
        })
        .unwrap_or(CALL_DEADLINE.default);

    let pin_guard_file = reader.section.append_seal_name(PIN_GUARD_FILE);
    reader
        .section
        .finish(ignored_settings::PKCS11_SEAL, reader.report);
    Some(SealSettings::Pkcs11(Box::new(HsmSeal {
        module_path: lib?,
        module_parameters: module_parameters.map(|text| text.value),
        slot,
        token_label: token_label.map(|label| label.value),
        token_filter,
        pin: pin?,
        key_label: key_label?.value,
        key_id,
        hmac_key_label: hmac_key_label.map(|label| label.value),
        hmac_key_id,
        mechanism,
        rsa_oaep_hash,
        rsa_encrypt_local,
        generate_key,
        strict,
        force_rw_session,
        max_parallel: usize::try_from(max_parallel).unwrap_or(usize::MAX),
        call_deadline,
        ignore_pin_flags,
        helper_max_memory_bytes,
        pin_guard_path: data_dir?.join(pin_guard_file),
    })))
}

fn take_token_filter(reader: &mut SealStanzaReader<'_>) -> TokenFilter {
    let mut text = |setting: Setting| reader.take_string(setting).map(|text| text.value);
    TokenFilter {
        serial: text(SERIAL),
        manufacturer: text(TOKEN_MANUFACTURER),
        model: text(TOKEN_MODEL),
    }
}

/// Takes Vault's `rsa_encrypt_local`, or OpenBao's inverse `disable_software_encryption`.
fn take_rsa_encrypt_local(reader: &mut SealStanzaReader<'_>) -> Option<bool> {
    let mut flag = |setting: Setting| reader.take_parsed(setting, "true or false", parse_bool);
    let local = flag(RSA_ENCRYPT_LOCAL);
    let software_encryption_disabled = flag(DISABLE_SOFTWARE_ENCRYPTION);
    if local.is_some() && local == software_encryption_disabled {
        reader.add_stanza_error(
            "rsa_encrypt_local and disable_software_encryption contradict each other",
        );
    }
    local.or(software_encryption_disabled.map(|disabled| !disabled))
}

/// Returns the helper process's memory limit in bytes, or `None` if the node loads the module
/// itself.
fn take_helper_memory_limit(reader: &mut SealStanzaReader<'_>) -> Option<u64> {
    let isolation = reader.take_parsed(ISOLATION, "none or process", |text| {
        ["none", "process"].into_iter().find(|kind| *kind == text)
    });
    let mib = reader.take_parsed(HELPER_MAX_MEMORY_MB, "a number from 128 to 65536", |text| {
        parse_number(text).filter(|mib| (128..=65_536).contains(mib))
    });
    if isolation.unwrap_or(ISOLATION.default) != "process" {
        return None;
    }
    Some(mib.unwrap_or(HELPER_MAX_MEMORY_MB.default) << 20)
}

/// Rejects a bare file name: the dynamic loader would look for it in its search path, where someone
/// else may have placed a library.
fn take_module_path(reader: &mut SealStanzaReader<'_>) -> Option<PathBuf> {
    let configured = reader.take_required(LIB)?;
    if !configured.value.contains('/') {
        reader.add_error(
            &configured.origin,
            "lib must be a path, with at least one /",
        );
        return None;
    }

    let path = PathBuf::from(configured.value);
    match std::fs::metadata(&path) {
        Ok(metadata) if metadata.is_file() => {}
        Ok(_) => {
            reader.add_error(
                &configured.origin,
                format!("lib: {} is not a file", path.display()),
            );
            return None;
        }
        Err(error) => reader.add_warning(
            &configured.origin,
            format!("lib: {} cannot be read now: {error}", path.display()),
        ),
    }
    Some(path)
}

/// Takes the PIN, given inline or as `env://NAME`, `file://PATH` or `string://PIN`.
fn take_pin(reader: &mut SealStanzaReader<'_>) -> Option<Zeroizing<String>> {
    let Some(configured) = reader.take_secret(PIN) else {
        reader.add_stanza_error(
            "pin must be set (the PIN, or file://PATH, env://NAME, string://PIN)",
        );
        return None;
    };

    let resolved = if let Some(name) = configured.value.strip_prefix("env://") {
        reader
            .section
            .environment
            .get(name)
            .map(Zeroizing::new)
            .ok_or_else(|| format!("pin: the environment variable {name} is not set"))
    } else if let Some(path) = configured.value.strip_prefix("file://") {
        read_pin_file(Path::new(path)).map_err(|error| error.to_string())
    } else if let Some(literal) = configured.value.strip_prefix("string://") {
        Ok(Zeroizing::new(literal.to_owned()))
    } else {
        Ok(configured.value.clone())
    };

    let resolved =
        resolved.map(|pin| Zeroizing::new(pin.trim_start_matches('\u{feff}').to_owned()));
    match resolved {
        Ok(pin) if !pin.is_empty() => {
            if let Some(warning) = pin_format_warning(&pin) {
                let message = format!("pin {warning}, which is sent to the HSM as part of the PIN");
                reader.add_warning(&configured.origin, message);
            }
            Some(pin)
        }
        Ok(_) => {
            reader.add_error(&configured.origin, "pin must not be empty");
            None
        }
        Err(reason) => {
            reader.add_error(&configured.origin, reason);
            None
        }
    }
}

/// Detects characters that an editor or script probably added by accident. This is only a warning,
/// because the token may have been initialized with them.
fn pin_format_warning(pin: &str) -> Option<&'static str> {
    let is_quoted_by =
        |quote: char| pin.len() > 1 && pin.starts_with(quote) && pin.ends_with(quote);
    if pin.trim() != pin {
        Some("begins or ends with white space")
    } else if pin.contains(char::is_control) {
        Some("has a line break or another control character")
    } else if is_quoted_by('"') || is_quoted_by('\'') {
        Some("has a pair of quotes around it")
    } else {
        None
    }
}

/// Strips trailing line breaks, which editors add and which are never part of a PIN. Sending them
/// would cause a failed HSM login.
fn read_pin_file(path: &Path) -> Result<Zeroizing<String>, SecretFileError> {
    read_secret_file(PIN.key, path, |bytes| {
        let text = std::str::from_utf8(&bytes).map_err(|_| FileError::NotText)?;
        let trimmed = text.trim_end_matches(['\n', '\r']);
        Ok(Zeroizing::new(trimmed.to_owned()))
    })
}

/// Accepts the mechanism's number, as Vault does, or its PKCS#11 name.
fn take_mechanism(reader: &mut SealStanzaReader<'_>) -> Option<ConfiguredMechanism> {
    let configured = reader.take_string(MECHANISM)?;
    let name = configured.value.trim().to_ascii_uppercase();
    let name = name.strip_prefix("CKM_").unwrap_or(&name);

    let mechanism = match (name, parse_number(&configured.value)) {
        (_, Some(0)) => return None,
        ("AES_CBC_PAD", _) | (_, Some(0x1085)) => ConfiguredMechanism::AesCbcPadHmac,
        ("AES_GCM", _) | (_, Some(0x1087)) => ConfiguredMechanism::AesGcm,
        ("RSA_PKCS_OAEP", _) | (_, Some(0x9)) => ConfiguredMechanism::RsaOaep,
        ("AES_CBC", _) | (_, Some(0x1082)) | ("RSA_PKCS", _) | (_, Some(0x1)) => {
            reader.add_error(
                &configured.origin,
                "mechanism: CKM_AES_CBC (0x1082) and CKM_RSA_PKCS (0x0001) are vulnerable to \
                 padding attacks and not supported; use 0x1087, 0x1085 or 0x0009",
            );
            return None;
        }
        _ => {
            reader.add_error(
                &configured.origin,
                "mechanism must be 0x1087 (CKM_AES_GCM), 0x1085 (CKM_AES_CBC_PAD) or 0x0009 \
                 (CKM_RSA_PKCS_OAEP)",
            );
            return None;
        }
    };
    Some(mechanism)
}

fn validate_hmac_mechanism(reader: &mut SealStanzaReader<'_>) {
    if let Some(configured) = reader.take_string(HMAC_MECHANISM) {
        let name = configured.value.trim().to_ascii_uppercase();
        let is_supported = name.trim_start_matches("CKM_") == "SHA256_HMAC"
            || parse_number(&configured.value) == Some(0x251);
        if !is_supported {
            reader.add_error(
                &configured.origin,
                "hmac_mechanism must be 0x0251 (CKM_SHA256_HMAC)",
            );
        }
    }
}

fn take_oaep_hash(reader: &mut SealStanzaReader<'_>) -> ConfiguredOaepHash {
    let expected = "sha1, sha224, sha256, sha384 or sha512";
    reader
        .take_parsed(RSA_OAEP_HASH, expected, |text| {
            Some(match text.to_ascii_lowercase().as_str() {
                "sha1" => ConfiguredOaepHash::Sha1,
                "sha224" => ConfiguredOaepHash::Sha224,
                "sha256" => ConfiguredOaepHash::Sha256,
                "sha384" => ConfiguredOaepHash::Sha384,
                "sha512" => ConfiguredOaepHash::Sha512,
                _ => return None,
            })
        })
        .unwrap_or(RSA_OAEP_HASH.default)
}

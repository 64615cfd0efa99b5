//! `seal "pkcs11"`, with its references and its environment.
//!
//! Invariants: the environment goes before the file; the PIN is in no message, and an empty one is refused here,
//! before it could be tried.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use strongroom_base::environment::parse_bool;
use strongroom_seal::hsm::TokenFilter;
use zeroize::Zeroizing;

use super::pkcs11_settings::*;
use crate::seal_reader::{Reader, secret_file};
use crate::{
    HsmSeal, Mechanism, OaepHash, Seal, known, pkcs11_uri,
    setting::Setting,
    values::{parse_duration, parse_hex, parse_number},
};

const PIN_GUARD_FILE: &str = "hsm-pin-guard";

pub(super) fn check(mut reader: Reader<'_>, data_dir: Option<&Path>) -> Option<Seal> {
    pkcs11_uri::expand(&mut reader);
    let lib = lib(&mut reader);
    let module_parameters = reader.text(MODULE_PARAMETERS);
    let slot_text = reader.text(SLOT);
    let slot = slot_text
        .as_ref()
        .and_then(|text| parse_number(&text.value));
    let token_label = reader.text(TOKEN_LABEL);
    let token_filter = token_filter(&mut reader);
    match &slot_text {
        Some(text) if slot.is_none() => reader.problem(&text.at, "slot must be a slot number"),
        None if token_label.is_none() && token_filter.serial.is_none() => {
            let at = reader.section.at.clone();
            reader.problem(&at, "slot, token_label or serial must be set");
        }
        Some(_) | None => {}
    }
    let pin = pin(&mut reader);
    let key_label = reader.required(KEY_LABEL);
    let hex = "hexadecimal, such as 0x0a1b";
    let key_id = reader.parsed(KEY_ID, hex, parse_hex);
    let hmac_key_label = reader.text(HMAC_KEY_LABEL);
    let hmac_key_id = reader.parsed(HMAC_KEY_ID, hex, parse_hex);
    let mechanism = mechanism(&mut reader);
    hmac_mechanism(&mut reader);
    if mechanism == Some(Mechanism::AesCbcPadHmac) && hmac_key_label.is_none() {
        let at = reader.section.at.clone();
        reader.problem(
            &at,
            "hmac_key_label must be set: the mechanism needs a key for HMAC",
        );
    }
    let rsa_oaep_hash = oaep_hash(&mut reader);
    let rsa_encrypt_local = rsa_encrypt_local(&mut reader);
    let generate_key = reader.flag(GENERATE_KEY);
    let force_rw_session = reader.flag(FORCE_RW_SESSION);
    let ignore_pin_flags = reader.flag(IGNORE_PIN_FLAGS);
    let helper_memory = helper_memory(&mut reader);
    let max_parallel = reader
        .parsed(MAX_PARALLEL, "a number from 1 to 64", |text| {
            parse_number(text).filter(|number| (1..=64).contains(number))
        })
        .unwrap_or(MAX_PARALLEL.default);
    let call_deadline = reader
        .parsed(CALL_DEADLINE, "a duration from 1s to 5m", |text| {
            let range = Duration::from_secs(1)..=Duration::from_secs(300);
            parse_duration(text).filter(|deadline| range.contains(deadline))
        })
        .unwrap_or(CALL_DEADLINE.default);
    let pin_guard = reader.section.with_seal_name(PIN_GUARD_FILE);
    reader.section.finish(known::SEAL, reader.report);
    Some(Seal::Pkcs11(Box::new(HsmSeal {
        lib: lib?,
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
        force_rw_session,
        max_parallel: usize::try_from(max_parallel).unwrap_or(usize::MAX),
        call_deadline,
        ignore_pin_flags,
        helper_memory,
        pin_guard: data_dir?.join(pin_guard),
    })))
}

fn token_filter(reader: &mut Reader<'_>) -> TokenFilter {
    let mut text = |setting: Setting| reader.text(setting).map(|text| text.value);
    TokenFilter {
        serial: text(SERIAL),
        manufacturer: text(TOKEN_MANUFACTURER),
        model: text(TOKEN_MODEL),
    }
}

/// By Vault's name, or by OpenBao's for the opposite.
fn rsa_encrypt_local(reader: &mut Reader<'_>) -> Option<bool> {
    let mut flag = |setting: Setting| reader.parsed(setting, "true or false", parse_bool);
    let local = flag(RSA_ENCRYPT_LOCAL);
    let never = flag(DISABLE_SOFTWARE_ENCRYPTION);
    if local.is_some() && local == never {
        let at = reader.section.at.clone();
        reader.problem(
            &at,
            "rsa_encrypt_local and disable_software_encryption contradict each other",
        );
    }
    local.or(never.map(|never| !never))
}

/// `None`: the module is loaded by the node itself.
fn helper_memory(reader: &mut Reader<'_>) -> Option<u64> {
    let isolation = reader.parsed(ISOLATION, "none or process", |text| {
        ["none", "process"].into_iter().find(|kind| *kind == text)
    });
    let mib = reader.parsed(HELPER_MAX_MEMORY_MB, "a number from 128 to 65536", |text| {
        parse_number(text).filter(|mib| (128..=65_536).contains(mib))
    });
    let is_isolated = isolation.unwrap_or(ISOLATION.default) == "process";
    is_isolated.then(|| mib.unwrap_or(HELPER_MAX_MEMORY_MB.default) << 20)
}

/// A bare file name would be looked for along the loader's search path, where others may have put something.
fn lib(reader: &mut Reader<'_>) -> Option<PathBuf> {
    let found = reader.required(LIB)?;
    if !found.value.contains('/') {
        reader.problem(&found.at, "lib must be a path, with at least one /");
        return None;
    }
    let path = PathBuf::from(found.value);
    match std::fs::metadata(&path) {
        Ok(metadata) if metadata.is_file() => {}
        Ok(_) => {
            reader.problem(&found.at, format!("lib: {} is not a file", path.display()));
            return None;
        }
        Err(error) => reader.warn(
            &found.at,
            format!("lib: {} cannot be read now: {error}", path.display()),
        ),
    }
    Some(path)
}

/// The PIN itself, or what `env://`, `file://` or `string://` refer to.
fn pin(reader: &mut Reader<'_>) -> Option<Zeroizing<String>> {
    let Some(found) = reader.secret(PIN) else {
        let at = reader.section.at.clone();
        reader.problem(
            &at,
            "pin must be set (the PIN, or file://PATH, env://NAME, string://PIN)",
        );
        return None;
    };
    let resolved = if let Some(name) = found.value.strip_prefix("env://") {
        reader
            .section
            .environment
            .get(name)
            .map(Zeroizing::new)
            .ok_or_else(|| format!("pin: the environment variable {name} is not set"))
    } else if let Some(path) = found.value.strip_prefix("file://") {
        pin_file(Path::new(path))
    } else if let Some(literal) = found.value.strip_prefix("string://") {
        Ok(Zeroizing::new(literal.to_owned()))
    } else {
        Ok(found.value.clone())
    };
    let resolved =
        resolved.map(|pin| Zeroizing::new(pin.trim_start_matches('\u{feff}').to_owned()));
    match resolved {
        Ok(pin) if !pin.is_empty() => {
            if let Some(oddity) = pin_oddity(&pin) {
                let what = format!("pin {oddity}, which is sent to the HSM as part of the PIN");
                reader.warn(&found.at, what);
            }
            Some(pin)
        }
        Ok(_) => {
            reader.problem(&found.at, "pin must not be empty");
            None
        }
        Err(why) => {
            reader.problem(&found.at, why);
            None
        }
    }
}

/// What is more likely left by an editor or a script than part of a PIN. A token may have been initialized with it all the same.
fn pin_oddity(pin: &str) -> Option<&'static str> {
    let is_quote = |quote: char| pin.len() > 1 && pin.starts_with(quote) && pin.ends_with(quote);
    if pin.trim() != pin {
        Some("begins or ends with white space")
    } else if pin.contains(char::is_control) {
        Some("has a line break or another control character")
    } else if is_quote('"') || is_quote('\'') {
        Some("has a pair of quotes around it")
    } else {
        None
    }
}

/// A line break at the end is what an editor leaves, never part of a PIN; trying it would cost an attempt.
fn pin_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let bytes = secret_file(PIN.key, path)?;
    let text = std::str::from_utf8(&bytes)
        .map_err(|_| format!("pin: {} is not UTF-8 text", path.display()))?;
    let trimmed = text.trim_end_matches(['\n', '\r']);
    Ok(Zeroizing::new(trimmed.to_owned()))
}

/// By Vault's number or PKCS#11's name.
fn mechanism(reader: &mut Reader<'_>) -> Option<Mechanism> {
    let found = reader.text(MECHANISM)?;
    let name = found.value.trim().to_ascii_uppercase();
    let name = name.strip_prefix("CKM_").unwrap_or(&name);
    let mechanism = match (name, parse_number(&found.value)) {
        (_, Some(0)) => return None,
        ("AES_CBC_PAD", _) | (_, Some(0x1085)) => Mechanism::AesCbcPadHmac,
        ("AES_GCM", _) | (_, Some(0x1087)) => Mechanism::AesGcm,
        ("RSA_PKCS_OAEP", _) | (_, Some(0x9)) => Mechanism::RsaOaep,
        ("AES_CBC", _) | (_, Some(0x1082)) | ("RSA_PKCS", _) | (_, Some(0x1)) => {
            reader.problem(
                &found.at,
                "mechanism: CKM_AES_CBC (0x1082) and CKM_RSA_PKCS (0x0001) are vulnerable to padding attacks and not supported; use \
                 0x1087, 0x1085 or 0x0009",
            );
            return None;
        }
        _ => {
            reader.problem(
                &found.at,
                "mechanism must be 0x1087 (CKM_AES_GCM), 0x1085 (CKM_AES_CBC_PAD) or 0x0009 (CKM_RSA_PKCS_OAEP)",
            );
            return None;
        }
    };
    Some(mechanism)
}

fn hmac_mechanism(reader: &mut Reader<'_>) {
    if let Some(found) = reader.text(HMAC_MECHANISM) {
        let name = found.value.trim().to_ascii_uppercase();
        let right = name.trim_start_matches("CKM_") == "SHA256_HMAC"
            || parse_number(&found.value) == Some(0x251);
        if !right {
            reader.problem(&found.at, "hmac_mechanism must be 0x0251 (CKM_SHA256_HMAC)");
        }
    }
}

fn oaep_hash(reader: &mut Reader<'_>) -> OaepHash {
    let wanted = "sha1, sha224, sha256, sha384 or sha512";
    reader
        .parsed(RSA_OAEP_HASH, wanted, |text| {
            Some(match text.to_ascii_lowercase().as_str() {
                "sha1" => OaepHash::Sha1,
                "sha224" => OaepHash::Sha224,
                "sha256" => OaepHash::Sha256,
                "sha384" => OaepHash::Sha384,
                "sha512" => OaepHash::Sha512,
                _ => return None,
            })
        })
        .unwrap_or(RSA_OAEP_HASH.default)
}

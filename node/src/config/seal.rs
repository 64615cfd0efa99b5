//! The seal: which one it is, and `seal "pkcs11"` with its references and its environment.
//!
//! Invariants: the environment goes before the file; the PIN is in no message, and an empty one is refused here,
//! before it could be tried.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use strongroom_seal::hsm::TokenFilter;
use zeroize::Zeroizing;

use super::{
    HsmSeal, Mechanism, OaepHash, Seal,
    env::Environment,
    known, pkcs11_uri,
    report::{Origin, Report},
    section::{Located, Section},
    static_seal, transit_seal,
    values::{parse_bool, parse_duration, parse_hex, parse_number},
};

const PIN_GUARD_FILE: &str = "hsm-pin-guard";
const DEFAULT_MAX_PARALLEL: u64 = 4;
const DEFAULT_CALL_DEADLINE: Duration = Duration::from_secs(10);
const DEFAULT_HELPER_MIB: u64 = 512;
const MAX_SECRET_FILE: u64 = 4096;

/// The seal of one stanza. `name`: if it is not `label`. `data_dir` is where the PIN guard lives.
pub(super) fn of_kind(
    label: &str,
    name: Option<&str>,
    section: Section,
    environment: &Environment,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    match label {
        "pkcs11" => pkcs11(name, section, environment, data_dir, report),
        "static" => {
            let reader = Reader {
                section,
                environment,
                variables: "STATIC_SEAL",
                name,
                report,
            };
            static_seal::check(reader).map(Seal::Static)
        }
        "transit" => {
            let reader = Reader {
                section,
                environment,
                variables: "TRANSIT_SEAL",
                name,
                report,
            };
            transit_seal::check(reader).map(|seal| Seal::Transit(Arc::new(seal)))
        }
        "shamir" => {
            section.finish(&[], report);
            Some(Seal::Shamir)
        }
        _ => {
            let what =
                "is not supported; use seal \"pkcs11\", \"transit\", \"static\" or \"shamir\"";
            report.problem(&section.at, format!("{} {what}", section.title));
            None
        }
    }
}

/// As in Vault, the environment alone can configure the seal; if it does not either, operators unseal the nodes.
pub(super) fn without_stanza(
    environment: &Environment,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    let kind = environment.find("SEAL_TYPE").map(|(_, kind)| kind);
    let label = match kind.as_deref() {
        Some(kind) => kind,
        None if environment.find("HSM_LIB").is_some() => "pkcs11",
        None => "shamir",
    };
    let section = Section::new(format!("seal {label:?}"), Origin::Whole, Vec::new());
    of_kind(label, None, section, environment, data_dir, report)
}

/// Reads settings, the environment first.
pub(super) struct Reader<'a> {
    pub(super) section: Section,
    pub(super) environment: &'a Environment,
    /// What the names of its variables begin with. Empty: they are those that every client knows, and the file goes first.
    pub(super) variables: &'static str,
    /// The seal's own name, which those of its variables end with: one HSM's PIN must never reach another.
    pub(super) name: Option<&'a str>,
    pub(super) report: &'a mut Report,
}

impl Reader<'_> {
    pub(super) fn secret(
        &mut self,
        key: &'static str,
        suffix: &str,
    ) -> Option<Located<Zeroizing<String>>> {
        let in_file = self.section.take_text(key, self.report);
        let find = |name: &str| {
            let found = self.environment.find(&with_name(name, self.name));
            found.map(|(name, value)| Located::new(Zeroizing::new(value), Origin::Env(name)))
        };
        let found = match self.variables {
            // Every client's variables: they may be there for somebody who works at this machine.
            "" => in_file.or_else(|| find(suffix)),
            variables => find(&format!("{variables}_{suffix}")).or(in_file),
        };
        found.filter(|text| !text.value.is_empty())
    }

    pub(super) fn text(&mut self, key: &'static str, suffix: &str) -> Option<Located<String>> {
        self.secret(key, suffix)
            .map(|text| Located::new((*text.value).clone(), text.at))
    }

    pub(super) fn parsed<T>(
        &mut self,
        key: &'static str,
        suffix: &str,
        wanted: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(key, suffix)?;
        let parsed = parse(&text.value);
        if parsed.is_none() {
            self.problem(&text.at, format!("{key} must be {wanted}"));
        }
        parsed
    }

    pub(super) fn required(&mut self, key: &'static str, suffix: &str) -> Option<Located<String>> {
        let found = self.text(key, suffix);
        if found.is_none() {
            let at = self.section.at.clone();
            self.problem(&at, format!("{key} must be set"));
        }
        found
    }

    pub(super) fn problem(&mut self, at: &Origin, what: impl std::fmt::Display) {
        let what = format!("{}: {what}", self.section.title);
        self.report.problem(at, what);
    }

    pub(super) fn warn(&mut self, at: &Origin, what: impl std::fmt::Display) {
        let what = format!("{}: {what}", self.section.title);
        self.report.warn(at, what);
    }
}

fn pkcs11(
    name: Option<&str>,
    section: Section,
    environment: &Environment,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    let mut reader = Reader {
        section,
        environment,
        variables: "HSM",
        name,
        report,
    };
    pkcs11_uri::expand(&mut reader);
    let lib = lib(&mut reader);
    let module_parameters = reader.text("module_parameters", "MODULE_PARAMETERS");
    let slot_text = reader.text("slot", "SLOT");
    let slot = slot_text
        .as_ref()
        .and_then(|text| parse_number(&text.value));
    let token_label = reader.text("token_label", "TOKEN_LABEL");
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
    let key_label = reader.required("key_label", "KEY_LABEL");
    let hex = "hexadecimal, such as 0x0a1b";
    let key_id = reader.parsed("key_id", "KEY_ID", hex, parse_hex);
    let hmac_key_label = reader.text("hmac_key_label", "HMAC_KEY_LABEL");
    let hmac_key_id = reader.parsed("hmac_key_id", "HMAC_KEY_ID", hex, parse_hex);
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
    let generate_key = boolean(&mut reader, "generate_key", "GENERATE_KEY");
    let force_rw_session = boolean(&mut reader, "force_rw_session", "FORCE_RW_SESSION");
    let ignore_pin_flags = boolean(&mut reader, "ignore_pin_flags", "IGNORE_PIN_FLAGS");
    let helper_memory = helper_memory(&mut reader);
    let max_parallel = reader
        .parsed(
            "max_parallel",
            "MAX_PARALLEL",
            "a number from 1 to 64",
            |text| parse_number(text).filter(|number| (1..=64).contains(number)),
        )
        .unwrap_or(DEFAULT_MAX_PARALLEL);
    let call_deadline = reader
        .parsed(
            "call_deadline",
            "CALL_DEADLINE",
            "a duration from 1s to 5m",
            |text| {
                let range = Duration::from_secs(1)..=Duration::from_secs(300);
                parse_duration(text).filter(|deadline| range.contains(deadline))
            },
        )
        .unwrap_or(DEFAULT_CALL_DEADLINE);
    let Reader {
        section, report, ..
    } = reader;
    section.finish(known::SEAL, report);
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
        pin_guard: data_dir?.join(with_name(PIN_GUARD_FILE, name)),
    })))
}

fn token_filter(reader: &mut Reader<'_>) -> TokenFilter {
    let mut text = |key, suffix| reader.text(key, suffix).map(|text| text.value);
    TokenFilter {
        serial: text("serial", "SERIAL"),
        manufacturer: text("token_manufacturer", "TOKEN_MANUFACTURER"),
        model: text("token_model", "TOKEN_MODEL"),
    }
}

/// By Vault's name, or by OpenBao's for the opposite.
fn rsa_encrypt_local(reader: &mut Reader<'_>) -> Option<bool> {
    let mut flag = |key, suffix| reader.parsed(key, suffix, "true or false", parse_bool);
    let local = flag("rsa_encrypt_local", "RSA_ENCRYPT_LOCAL");
    let never = flag("disable_software_encryption", "DISABLE_SOFTWARE_ENCRYPTION");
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
    let is_isolated = reader.parsed("isolation", "ISOLATION", "none or process", |text| {
        matches!(text, "none" | "process").then_some(text == "process")
    });
    let mib = reader.parsed(
        "helper_max_memory_mb",
        "HELPER_MAX_MEMORY_MB",
        "a number from 128 to 65536",
        |text| parse_number(text).filter(|mib| (128..=65_536).contains(mib)),
    );
    is_isolated?.then(|| mib.unwrap_or(DEFAULT_HELPER_MIB) << 20)
}

fn with_name(text: &str, name: Option<&str>) -> String {
    name.map_or_else(|| text.to_owned(), |name| format!("{text}_{name}"))
}

fn boolean(reader: &mut Reader<'_>, key: &'static str, suffix: &str) -> bool {
    reader
        .parsed(key, suffix, "true or false", parse_bool)
        .unwrap_or(false)
}

/// A bare file name would be looked for along the loader's search path, where others may have put something.
fn lib(reader: &mut Reader<'_>) -> Option<PathBuf> {
    let found = reader.required("lib", "LIB")?;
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
    let Some(found) = reader.secret("pin", "PIN") else {
        let at = reader.section.at.clone();
        reader.problem(
            &at,
            "pin must be set (the PIN, or file://PATH, env://NAME, string://PIN)",
        );
        return None;
    };
    let resolved = if let Some(name) = found.value.strip_prefix("env://") {
        reader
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
    match resolved {
        Ok(pin) if !pin.is_empty() => Some(pin),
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

/// A line break at the end is what an editor leaves, never part of a PIN; trying it would cost an attempt.
fn pin_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let bytes = secret_file("pin", path)?;
    let text = std::str::from_utf8(&bytes)
        .map_err(|_| format!("pin: {} is not UTF-8 text", path.display()))?;
    let trimmed = text.trim_end_matches(['\n', '\r']);
    Ok(Zeroizing::new(trimmed.to_owned()))
}

/// The content of a file that holds the secret `key`.
pub(super) fn secret_file(key: &str, path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    use std::io::Read as _;
    let shown = path.display();
    let cannot = |error: std::io::Error| format!("{key}: {shown} cannot be read: {error}");
    let file = std::fs::File::open(path).map_err(cannot)?;
    let mut bytes = Zeroizing::new(Vec::new());
    file.take(MAX_SECRET_FILE + 1)
        .read_to_end(&mut bytes)
        .map_err(cannot)?;
    if bytes.len() as u64 > MAX_SECRET_FILE {
        return Err(format!("{key}: {shown} is too long"));
    }
    Ok(bytes)
}

/// By Vault's number or PKCS#11's name.
fn mechanism(reader: &mut Reader<'_>) -> Option<Mechanism> {
    let found = reader.text("mechanism", "MECHANISM")?;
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
                "mechanism: CKM_AES_CBC (0x1082) and CKM_RSA_PKCS (0x0001) are open to padding attacks and not \
                 supported; use 0x1087, 0x1085 or 0x0009",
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
    if let Some(found) = reader.text("hmac_mechanism", "HMAC_MECHANISM") {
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
        .parsed("rsa_oaep_hash", "RSA_OAEP_HASH", wanted, |text| {
            Some(match text.to_ascii_lowercase().as_str() {
                "sha1" => OaepHash::Sha1,
                "sha224" => OaepHash::Sha224,
                "sha256" => OaepHash::Sha256,
                "sha384" => OaepHash::Sha384,
                "sha512" => OaepHash::Sha512,
                _ => return None,
            })
        })
        .unwrap_or(OaepHash::Sha256)
}

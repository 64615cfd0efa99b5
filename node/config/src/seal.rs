//! The seal: which one it is, and `seal "pkcs11"` with its references and its environment.
//!
//! Invariants: the environment goes before the file; the PIN is in no message, and an empty one is refused here,
//! before it could be tried.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use strongroom_base::environment::parse_bool;
use strongroom_seal::hsm::TokenFilter;
use zeroize::Zeroizing;

use super::{
    HsmSeal, Mechanism, OaepHash, Seal, aws_seal, azure_seal, google_seal, known, pkcs11_uri,
    report::{Origin, Report},
    section::{Located, Section},
    setting::{Setting, settings},
    static_seal, transit_seal,
    values::{parse_duration, parse_hex, parse_number},
};

settings! {
    table:
    /// Path of the PKCS#11 module, with at least one `/`
    LIB = Setting::described("lib", "required").env("HSM_LIB");
    /// Label of the token. One of `token_label`, `serial` and `slot` is required, and all that are set must match
    TOKEN_LABEL = Setting::described("token_label", "none").env("HSM_TOKEN_LABEL");
    /// Serial number of the token
    SERIAL = Setting::described("serial", "none").env("HSM_SERIAL");
    /// Slot number of the token. Slot numbers can change, so prefer the label
    SLOT = Setting::described("slot", "none").env("HSM_SLOT");
    /// Manufacturer that the token must report
    TOKEN_MANUFACTURER = Setting::described("token_manufacturer", "any").env("HSM_TOKEN_MANUFACTURER");
    /// Model that the token must report
    TOKEN_MODEL = Setting::described("token_model", "any").env("HSM_TOKEN_MODEL");
    /// PKCS#11 URI that supplies several of these settings; see below
    URI = Setting::described("uri", "none").env("HSM_URI");
    /// User PIN, or `file://PATH`, `env://NAME` or `string://PIN`. It is [used verbatim](../hsm/pin.md), except for a file's byte order
    /// mark and trailing newline
    PIN = Setting::described("pin", "required").env("HSM_PIN");
    /// Label of the seal key
    KEY_LABEL = Setting::described("key_label", "required").env("HSM_KEY_LABEL");
    /// `CKA_ID` of the seal key, in hexadecimal, if the label is ambiguous
    KEY_ID = Setting::described("key_id", "none").env("HSM_KEY_ID");
    /// Label of the HMAC key. Required with AES-CBC, recommended with RSA-OAEP
    HMAC_KEY_LABEL = Setting::described("hmac_key_label", "`key_label` + `-hmac`").env("HSM_HMAC_KEY_LABEL");
    /// `CKA_ID` of the HMAC key, in hexadecimal
    HMAC_KEY_ID = Setting::described("hmac_key_id", "none").env("HSM_HMAC_KEY_ID");
    /// Encryption mechanism, by name or number: `CKM_AES_GCM` (0x1087), `CKM_AES_CBC_PAD` (0x1085, with HMAC) or `CKM_RSA_PKCS_OAEP`
    /// (0x0009)
    MECHANISM = Setting::described("mechanism", "the best that the HSM supports").env("HSM_MECHANISM");
    /// HMAC mechanism. Only `CKM_SHA256_HMAC` is supported
    HMAC_MECHANISM = Setting::described("hmac_mechanism", "0x0251").env("HSM_HMAC_MECHANISM");
    /// Hash for RSA-OAEP: `sha1`, `sha224`, `sha256`, `sha384` or `sha512`
    RSA_OAEP_HASH: OaepHash = Setting::new("rsa_oaep_hash", OaepHash::Sha256).env("HSM_RSA_OAEP_HASH");
    /// Perform RSA encryption in the server, with the public key. Not supported with `sha224`
    RSA_ENCRYPT_LOCAL = Setting::described("rsa_encrypt_local", "`true` if the HSM cannot encrypt").env("HSM_RSA_ENCRYPT_LOCAL");
    /// Inverse of `rsa_encrypt_local`. From OpenBao
    DISABLE_SOFTWARE_ENCRYPTION = Setting::described("disable_software_encryption", "none").env("HSM_DISABLE_SOFTWARE_ENCRYPTION");
    /// Allow the server to generate seal keys in the HSM, as `operator init` and `operator seal rotate` do
    GENERATE_KEY: bool = Setting::new("generate_key", false).env("HSM_GENERATE_KEY");
    /// Open read-write sessions, for modules that require them
    FORCE_RW_SESSION: bool = Setting::new("force_rw_session", false).env("HSM_FORCE_RW_SESSION");
    /// Maximum number of concurrent HSM calls, 1 to 64
    MAX_PARALLEL: u64 = Setting::new("max_parallel", 4).env("HSM_MAX_PARALLEL");
    /// Timeout for an HSM call, 1s to 5m
    CALL_DEADLINE: Duration = Setting::new("call_deadline", Duration::from_secs(10)).env("HSM_CALL_DEADLINE");
    /// `none`, or `process` to load the module in a [helper process](../hsm/setup.md)
    ISOLATION: &str = Setting::new("isolation", "none").env("HSM_ISOLATION");
    /// Memory use, in MiB, above which the helper process is restarted; 128 to 65536
    HELPER_MAX_MEMORY_MB: u64 = Setting::new("helper_max_memory_mb", 512).env("HSM_HELPER_MAX_MEMORY_MB");
    /// String to pass to `C_Initialize`, for a module that expects one, such as [NSS](../hsm/vendors/software.md)
    MODULE_PARAMETERS = Setting::described("module_parameters", "none").env("HSM_MODULE_PARAMETERS");
    /// Log in even if the token's flags report failed [PIN attempts](../hsm/pin.md)
    IGNORE_PIN_FLAGS: bool = Setting::new("ignore_pin_flags", false).env("HSM_IGNORE_PIN_FLAGS");
}

const PIN_GUARD_FILE: &str = "hsm-pin-guard";
const MAX_SECRET_FILE: u64 = 4096;

/// The seal of one stanza. `data_dir` is where the PIN guard lives.
pub(super) fn of_kind(
    label: &str,
    section: Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    match label {
        "pkcs11" => pkcs11(Reader { section, report }, data_dir),
        "static" => static_seal::check(Reader { section, report }).map(Seal::Static),
        "transit" => transit_seal::check(Reader { section, report })
            .map(|seal| Seal::Transit(Arc::new(seal))),
        "awskms" => aws_seal::check(Reader { section, report }),
        "gcpckms" => google_seal::check(Reader { section, report }),
        "azurekeyvault" => azure_seal::check(Reader { section, report }),
        "shamir" => {
            section.finish(&[], report);
            Some(Seal::Shamir)
        }
        _ => {
            let what = "is not supported; use seal \"pkcs11\", \"awskms\", \"gcpckms\", \"azurekeyvault\", \"transit\", \"static\" or \"shamir\"";
            report.problem(&section.at, format!("{} {what}", section.title));
            None
        }
    }
}

/// As in Vault, the environment alone can configure the seal; if it does not either, operators unseal the nodes.
pub(super) fn without_stanza(
    top: &Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    let kind = top.environment.find("SEAL_TYPE").map(|(_, kind)| kind);
    let label = match kind.as_deref() {
        Some(kind) => kind,
        None if top.variable(LIB).is_some() => "pkcs11",
        None => "shamir",
    };
    let section = top.inner(format!("seal {label:?}"), Origin::Whole, Vec::new());
    of_kind(label, section, data_dir, report)
}

/// Reads the settings of a seal. An empty text counts as absent, and only the value that counts is parsed.
pub(super) struct Reader<'a> {
    pub(super) section: Section,
    pub(super) report: &'a mut Report,
}

impl Reader<'_> {
    pub(super) fn secret(&mut self, setting: Setting) -> Option<Located<Zeroizing<String>>> {
        let found = self.section.take_text(setting.verbatim(), self.report);
        found.filter(|text| !text.value.is_empty())
    }

    pub(super) fn text(&mut self, setting: Setting<impl Copy>) -> Option<Located<String>> {
        self.section.take_string(setting, self.report)
    }

    fn parsed<T>(
        &mut self,
        setting: Setting<impl Copy>,
        wanted: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(setting)?;
        let parsed = parse(&text.value);
        if parsed.is_none() {
            self.problem(&text.at, format!("{} must be {wanted}", setting.key));
        }
        parsed
    }

    pub(super) fn flag(&mut self, setting: Setting<bool>) -> bool {
        self.parsed(setting, "true or false", parse_bool)
            .unwrap_or(setting.default)
    }

    pub(super) fn required(&mut self, setting: Setting) -> Option<Located<String>> {
        let found = self.text(setting);
        if found.is_none() {
            let at = self.section.at.clone();
            self.problem(&at, format!("{} must be set", setting.key));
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

fn pkcs11(mut reader: Reader<'_>, data_dir: Option<&Path>) -> Option<Seal> {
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

//! The settings of `seal "pkcs11"`.

use std::time::Duration;

use crate::{
    ConfiguredOaepHash,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Path of the PKCS#11 module, with at least one `/`
    LIB = Setting::with_default_text("lib", "required").env("HSM_LIB");
    /// Label of the token. One of `token_label`, `serial` and `slot` is required, and all that are
    /// set must match
    TOKEN_LABEL = Setting::with_default_text("token_label", "none").env("HSM_TOKEN_LABEL");
    /// Serial number of the token
    SERIAL = Setting::with_default_text("serial", "none").env("HSM_SERIAL");
    /// Slot number of the token. Slot numbers can change, so prefer the label
    SLOT = Setting::with_default_text("slot", "none").env("HSM_SLOT");
    /// Manufacturer that the token must report
    TOKEN_MANUFACTURER = Setting::with_default_text("token_manufacturer", "any").env("HSM_TOKEN_MANUFACTURER");
    /// Model that the token must report
    TOKEN_MODEL = Setting::with_default_text("token_model", "any").env("HSM_TOKEN_MODEL");
    /// PKCS#11 URI that supplies several of these settings; see below
    URI = Setting::with_default_text("uri", "none").env("HSM_URI");
    /// User PIN, or `file://PATH`, `env://NAME` or `string://PIN`. It is [used
    /// verbatim](../hsm/pin.md), except for a file's byte order mark and trailing newline
    PIN = Setting::with_default_text("pin", "required").env("HSM_PIN");
    /// Label of the seal key
    KEY_LABEL = Setting::with_default_text("key_label", "required").env("HSM_KEY_LABEL");
    /// `CKA_ID` of the seal key, in hexadecimal, if the label is ambiguous
    KEY_ID = Setting::with_default_text("key_id", "none").env("HSM_KEY_ID");
    /// Label of the HMAC key, which AES-CBC needs and RSA-OAEP should have
    HMAC_KEY_LABEL = Setting::with_default_text("hmac_key_label", "`key_label` + `-hmac`").env("HSM_HMAC_KEY_LABEL");
    /// `CKA_ID` of the HMAC key, in hexadecimal
    HMAC_KEY_ID = Setting::with_default_text("hmac_key_id", "none").env("HSM_HMAC_KEY_ID");
    /// Encryption mechanism, by name or number: `CKM_AES_GCM` (0x1087), `CKM_AES_CBC_PAD` (0x1085,
    /// with HMAC) or `CKM_RSA_PKCS_OAEP` (0x0009)
    MECHANISM = Setting::with_default_text("mechanism", "the best that the HSM supports").env("HSM_MECHANISM");
    /// HMAC mechanism. Only `CKM_SHA256_HMAC` is supported
    HMAC_MECHANISM = Setting::with_default_text("hmac_mechanism", "0x0251").env("HSM_HMAC_MECHANISM");
    /// Hash for RSA-OAEP: `sha1`, `sha224`, `sha256`, `sha384` or `sha512`
    RSA_OAEP_HASH: ConfiguredOaepHash = Setting::new("rsa_oaep_hash", ConfiguredOaepHash::Sha256).env("HSM_RSA_OAEP_HASH");
    /// Perform RSA encryption in the server, with the public key. Not supported with `sha224`
    RSA_ENCRYPT_LOCAL = Setting::with_default_text("rsa_encrypt_local", "`true` if the HSM cannot encrypt").env("HSM_RSA_ENCRYPT_LOCAL");
    /// Inverse of `rsa_encrypt_local`. From OpenBao
    DISABLE_SOFTWARE_ENCRYPTION = Setting::with_default_text("disable_software_encryption", "none").env("HSM_DISABLE_SOFTWARE_ENCRYPTION");
    /// Allow the server to generate seal keys in the HSM, as `operator init` and
    /// `operator seal rotate` do
    GENERATE_KEY: bool = Setting::new("generate_key", false).env("HSM_GENERATE_KEY");
    /// Refuse a new seal key that is [weak, or needs a fallback](../hsm/setup.md#fallbacks-and-weak-keys)
    STRICT: bool = Setting::new("strict", false).env("HSM_STRICT");
    /// Open only read-write sessions. Otherwise they are opened when a read-only one is refused
    FORCE_RW_SESSION: bool = Setting::new("force_rw_session", false).env("HSM_FORCE_RW_SESSION");
    /// Maximum number of concurrent HSM calls, 1 to 64
    MAX_PARALLEL: u64 = Setting::new("max_parallel", 4).env("HSM_MAX_PARALLEL");
    /// Timeout for an HSM call, 1s to 5m
    CALL_DEADLINE: Duration = Setting::new("call_deadline", Duration::from_secs(10)).env("HSM_CALL_DEADLINE");
    /// `none`, or `process` to load the module in a [helper process](../hsm/setup.md)
    ISOLATION: &str = Setting::new("isolation", "none").env("HSM_ISOLATION");
    /// Memory use, in MiB, above which the helper process is restarted; 128 to 65536
    HELPER_MAX_MEMORY_MB: u64 = Setting::new("helper_max_memory_mb", 512).env("HSM_HELPER_MAX_MEMORY_MB");
    /// String to pass to `C_Initialize`, for a module that expects one, such as
    /// [NSS](../hsm/vendors/software.md)
    MODULE_PARAMETERS = Setting::with_default_text("module_parameters", "none").env("HSM_MODULE_PARAMETERS");
    /// Log in even if the token's flags report failed [PIN attempts](../hsm/pin.md)
    IGNORE_PIN_FLAGS: bool = Setting::new("ignore_pin_flags", false).env("HSM_IGNORE_PIN_FLAGS");
}

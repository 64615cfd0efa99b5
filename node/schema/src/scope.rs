//! What belongs to the schema. Most of it is found by the rules at the top; the lists below add what they miss and exclude what they
//! find wrongly. An exclusion cannot hide anything of an existing level: that is then reported as removed.
//!
//! An entry of a list is a path prefix, or `CRATE NAME`. `CRATE` is the last part of the crate's directory or a name in [`OWNERS`], and `NAME` may be
//! `Type::name`.

/// Workspace members that are not part of the server.
pub(crate) const NOT_PRODUCT: &[&str] = &["jepsen-tests", "node/schema"];
/// The crate, or crate and component, under which the level files list the formats of a path.
pub(crate) const OWNERS: &[(&str, &str)] = &[
    ("api/cloud/", "methods"),
    ("api/core/", "api"),
    ("api/identity/", "engines/identity"),
    ("api/kit/src/lockout.rs", "methods/lockout"),
    ("node/", "node"),
];
/// Crates in which each top-level module is an engine or auth method with storage of its own.
pub(crate) const COLLECTIONS: &[&str] = &["engines", "methods"];
/// Methods of `Endpoints` whose handler gets data that was stored with a token or a lease.
pub(crate) const HANDLERS: &[&str] = &[
    "renews_by",
    "renews_with_groups_by",
    "renews_leases_by",
    "revokes_by",
];
/// A constant with one of these words in its name is part of a format.
pub(crate) const CONSTANT_NAMES: &[&str] = &["ALPN", "FORMAT", "MAGIC", "PROTOCOL", "VERSION"];
/// So is a constant with a string that starts like this: storage paths, and headers between nodes.
pub(crate) const CONSTANT_PREFIXES: &[&str] = &["core/", "sys/", "x-strongroom-"];
/// A function with one of these names is a hand-written encoding.
pub(crate) const ENCODER_NAMES: &[&str] = &["decode", "deserialize", "encode", "serialize"];
/// So is a function that calls one of these.
pub(crate) const BYTE_CONVERSIONS: &[&str] = &[
    "from_be_bytes",
    "from_le_bytes",
    "put_u16",
    "put_u32",
    "put_u64",
    "to_be_bytes",
    "to_le_bytes",
];
/// Options that change the table files, which travel in Raft snapshots. Those that are not set have the defaults of the locked version.
pub(crate) const ROCKSDB_OPTIONS: &[&str] = &[
    "set_checksum_type",
    "set_comparator",
    "set_compression_type",
    "set_enable_blob_files",
    "set_format_version",
    "set_index_type",
    "set_merge_operator",
    "set_ribbon_filter",
];

/// Nothing in these paths is written to storage or sent to another node.
pub(crate) const EXCLUDED: &[&str] = &[
    "api/kit/src/testing.rs",
    "node/bin/",
    "node/cli/",
    "node/config/",
    "raft/src/process/",
    // Read-only types for the data of commit effacab. Its fixtures pin them.
    "api/core/src/format0/",
    "raft/src/disk/format0/",
    // The formats of Vault and OpenBao, and what `operator import` sends to a server of its own version.
    "api/core/src/import/",
    "api/core/src/state/import/item.rs",
    "api/core/src/state/import/credentials.rs",
    "node/import/",
    // Spoken between a server and its own child process.
    "seal/src/pkcs11/helper/",
];

/// Types that derive only one of `Serialize` and `Deserialize`, and are stored or sent between nodes.
pub(crate) const JSON: &[&str] = &["raft Versioned"];

/// Types that derive both, and are neither stored nor sent between nodes.
pub(crate) const NOT_STORED: &[&str] = &[
    // Requests, responses and values in memory.
    "api Key",
    "api SessionId",
    "api Subject",
    "api/identity/src/standing.rs",
    "methods Leeways",
    "methods RoleId",
    "pki Issuers",
    "pki Keys",
    "pki Shown",
    "pki Tidy",
    // Formats that a standard or Vault defines.
    "api/engines/src/transit/backup.rs",
    "engines Claims",
    "engines Header",
    // Messages to the HSM helper process.
    "seal Sealed",
    "seal/src/error.rs",
    "seal/src/mechanism.rs",
    "seal/src/pkcs11/config.rs",
    "seal/src/pkcs11/keys/crypto.rs",
    "seal/src/pkcs11/keys/make.rs",
    "seal/src/pkcs11/keys/managed/",
];

/// More constants that are part of a format.
pub(crate) const CONSTANTS: &[&str] = &[
    "api AGAIN",
    "api BATCH_PREFIX",
    "api BUCKET",
    "api ENDS",
    "api NAME_LEN",
    "api RESPONSE",
    "database TURNS",
    "engines MEMBERS",
    "engines MERGED",
    "engines SUBGROUPS",
    "engines WRAPPED",
    "kit FOLDER_VERSIONS",
    "methods DUE",
    "methods USED",
    "node FILE",
    "node MARK",
    "node META",
    "node STATE",
    "node SUMS",
    "pki FOLDER",
    "pki USED",
    "raft FAMILIES",
    "raft FILE",
    "raft MAX_ANSWER",
    "raft MAX_FRAME",
    "raft REMEMBERED_ENTRIES",
    "raft/src/disk/keys.rs",
];

/// Constants that the rules find, and that are no part of a stored format.
pub(crate) const NOT_CONSTANTS: &[&str] = &[
    // Routes.
    "api FORCE",
    "api OWN",
    "api SAVE",
    "api VERIFY",
    "api/console/",
    "api/core/src/sys/diagnostics/metrics.rs",
    "api/core/src/sys/diagnostics/monitor.rs",
    // X.509.
    "api/engines/src/transit/certificates.rs",
];

/// More functions that decide stored bytes or storage paths.
pub(crate) const ENCODINGS: &[&str] = &[
    // Storage paths.
    "api Debt::place",
    "api Mount::folder",
    "api Mount::stored_path",
    "api Namespace::stored",
    "api accessor_path",
    "api answer_path",
    "api bucket",
    "api due",
    "api ends_at",
    "api id",
    "api owner",
    "database turn",
    "engines alias_ids",
    "engines of_alias",
    "engines of_name",
    "engines place",
    "methods folder",
    "pki entries",
    "raft segment_file",
    // Bytes.
    "api Answer::to_remember",
    "api Answer::remembered",
    "api pass_on",
    "engines Version::stored",
    "engines VersionsProto::of",
    "engines VersionsProto::versions",
    "node proof",
    "node sums",
    "raft Command::decode_timed",
    "raft Command::encode_timed",
    "raft Kind::number",
    "raft Purpose::number",
    "seal Barrier::encrypt",
    "seal Barrier::hmac",
    "seal DataKey::cipher",
    "seal Keyring::encrypt",
    "seal NameKey::append",
    "seal NameKey::siv",
    "seal Purpose::tag",
    "seal Suite::from_u8",
    "seal associated_data",
    "seal core_key",
    "seal encode_dek",
    "seal encode_whole",
];

/// Functions that the rules find, and that implement no format of Strongroom's own.
pub(crate) const NOT_ENCODINGS: &[&str] = &[
    // Formats that a standard, Vault or RocksDB defines.
    "api/identity/src/oidc/",
    "api/engines/src/ssh/",
    "api/engines/src/totp/",
    "api/identity/src/totp.rs",
    "api/engines/src/transit/",
    "api/kit/src/encoding.rs",
    "api/kit/src/pem.rs",
    "api/methods/src/cert/",
    "api/methods/src/jose/",
    "api/methods/src/ldap/",
    "api/pki/src/acme/jws.rs",
    "api/pki/src/acme/reach.rs",
    "api/pki/src/asn1.rs",
    "api/core/src/http/certificate.rs",
    "api/core/src/http/form.rs",
    "api/core/src/sys/seal/shares/",
    "raft/src/disk/manifest.rs",
    "raft/src/recovery/peers.rs",
    // Only in memory.
    "raft/src/disk/state/outcomes/request_index.rs",
    "seal/src/entropy.rs",
    "seal/src/inspect.rs",
];

/// The list that also gets the name in every `Endpoints::new`.
pub(crate) const MOUNT_TYPES: &str = "mount types and options";

/// Lists of names that are stored as strings, and the functions and constants whose one-word string literals they are.
pub(crate) const WORDS: &[(&str, &[&str])] = &[
    (
        MOUNT_TYPES,
        &["database table", "engines table", "methods TABLES"],
    ),
    (
        "audit device types and options",
        &["api/core/src/audit/settings.rs"],
    ),
    ("database plugins", &["database Kind::ALL"]),
    ("policy capabilities", &["api NAMES", "api shorthand"]),
    ("policy keywords", &["api rule"]),
    (
        "policy template parameters",
        &["api/core/src/state/policy/subject.rs"],
    ),
    ("transit key types", &["engines Kind::ALL"]),
];

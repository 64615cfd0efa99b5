//! What belongs to the schema. Most of it is found by the rules at the top; the lists below add
//! what the rules miss and exclude what they find wrongly. An exclusion cannot hide an item that a
//! level file declares: the item is then reported as removed.
//!
//! An entry of a list is a path prefix, or `CRATE NAME`. `CRATE` is the last part of the crate's
//! directory, or the part before any `/` of a name in [`SECTION_OWNERS`]. `NAME` may be
//! `Type::name`.
//!
//! A *level file*, `level-N.txt`, declares the formats that feature level N adds.

/// Workspace members that are not part of the server.
pub(crate) const NON_SERVER_MEMBERS: &[&str] = &["jepsen-tests", "node/schema"];
/// Pairs of a path prefix and the crate, or crate and engine, under which the level files list its
/// formats.
pub(crate) const SECTION_OWNERS: &[(&str, &str)] = &[
    ("api/cloud/", "methods"),
    ("api/core/", "api"),
    ("api/external/src/ldap/", "methods/ldap"),
    ("api/external/src/login_guard.rs", "methods/ldap"),
    ("api/external/src/rotation/", "database"),
    ("api/identity/", "engines/identity"),
    ("api/kit/src/lockout.rs", "methods/lockout"),
    ("api/responses/src/replication.rs", "api"),
    ("node/", "node"),
];
/// Crates in which each top-level module is an engine or auth method with storage of its own.
pub(crate) const MULTI_ENGINE_CRATES: &[&str] = &["credentials", "engines", "methods"];
/// Methods of `Endpoints` that register a handler which gets data that was stored with a token or a
/// lease.
pub(crate) const HANDLER_REGISTRATION_METHODS: &[&str] = &[
    "on_lease_renewal",
    "on_lease_revocation",
    "on_token_renewal",
    "on_token_renewal_with_groups",
    // Their names in 0.2.0.
    "renews_by",
    "renews_with_groups_by",
    "renews_leases_by",
    "revokes_by",
];
/// A constant with one of these words in its name is part of a format.
pub(crate) const CONSTANT_NAME_WORDS: &[&str] = &["ALPN", "FORMAT", "MAGIC", "PROTOCOL", "VERSION"];
/// A constant whose string starts with one of these is part of a format: storage paths, and headers
/// between nodes.
pub(crate) const CONSTANT_VALUE_PREFIXES: &[&str] = &["core/", "sys/", "x-strongroom-"];
/// A function with one of these names is a hand-written encoding.
pub(crate) const ENCODER_NAMES: &[&str] = &["decode", "deserialize", "encode", "serialize"];
/// A function that calls one of these is a hand-written encoding.
pub(crate) const BYTE_CONVERSIONS: &[&str] = &[
    "from_be_bytes",
    "from_le_bytes",
    "put_u16",
    "put_u32",
    "put_u64",
    "to_be_bytes",
    "to_le_bytes",
];
/// RocksDB options that change its table files, which are sent in Raft snapshots. Those that are
/// not set have the defaults of the version in `Cargo.lock`.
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

/// Nothing in these paths defines a format that must stay compatible between releases.
pub(crate) const EXCLUDED_PATHS: &[&str] = &[
    "api/kit/src/testing.rs",
    "api/responses/",
    "node/bin/",
    "node/cli/",
    "node/config/",
    "raft/src/process/",
    // Read-only types for format 0, the data of commit effacab. Tests with that data detect changes
    // to them.
    "api/core/src/operations/import/format0/",
    "raft/src/disk/format0/",
    // The formats of Vault and OpenBao, and what `operator import` sends to a server of its own
    // version.
    "api/core/src/operations/import/items/",
    "api/core/src/operations/import/steps/item.rs",
    "api/core/src/operations/import/steps/credentials.rs",
    "node/import/",
    // The protocol between a server and its own HSM helper process.
    "seal/src/pkcs11/helper/",
    // Vault's protocols for plugins, and what a server passes to its own launcher.
    "api/database/src/drivers/plugin/messages.rs",
    "api/plugins/src/backend/messages.rs",
    "api/plugins/src/backend/services.rs",
    "api/plugins/src/grpc.rs",
    "api/plugins/src/instance.rs",
    "api/plugins/src/launcher.rs",
    "api/plugins/src/process/",
    "api/plugins/src/sandbox.rs",
    // The output of `operator hsm qualify`.
    "seal/src/pkcs11/qualify/",
];

/// Types that are stored or sent between nodes, although they derive only one of `Serialize` and
/// `Deserialize`, or are in one of the [`EXCLUDED_PATHS`].
pub(crate) const EXTRA_JSON_TYPES: &[&str] = &["api DrStatus", "raft IdentityFileVersion"];

/// Types in responses between nodes that are designed to grow, because a reader accepts variants
/// that it does not know. The schema has only their names.
pub(crate) const OPEN_TYPES: &[&str] = &["api/responses/src/conditions.rs"];

/// Types that derive both `Serialize` and `Deserialize`, and are neither stored nor sent between
/// nodes.
pub(crate) const NOT_STORED: &[&str] = &[
    // Requests, responses and values in memory.
    "api AuditedData",
    "api NamespaceUnlockKey",
    "api PolicySubject",
    "api/identity/src/effective_policies.rs",
    "kit KeyList",
    "kmip RoleFields",
    "methods JwtLeeways",
    "pki PkiIssuersConfig",
    "pki PkiKeysConfig",
    "pki PkiIssuerSettings",
    "pki PkiTidyOptions",
    "seal KeyWeakness",
    // Formats that a standard or Vault defines.
    "api/engines/src/transit/backup.rs",
    "engines IdentityTokenClaims",
    "engines OidcJwsHeader",
    // Messages to the HSM helper process.
    "seal EncryptionFailure",
    "seal LabelSearch",
    "seal SealCiphertext",
    "seal/src/error.rs",
    "seal/src/mechanism.rs",
    "seal/src/pkcs11/config.rs",
    "seal/src/pkcs11/keys/crypto.rs",
    "seal/src/pkcs11/keys/establish.rs",
    "seal/src/pkcs11/keys/provision.rs",
    "seal/src/pkcs11/keys/managed/",
];

/// Constants that are part of a format, although the rules do not find them.
pub(crate) const EXTRA_CONSTANTS: &[&str] = &[
    "api REVOCATION_RETRY_TAG",
    "api BATCH_PREFIX",
    "api EXPIRY_BUCKET_SECS",
    "api LEASE_EXPIRY_TAG",
    "api NAME_LEN",
    "api RESPONSE_NAME",
    "database DUE_INDEX_FOLDER",
    "engines MEMBER_PREFIX",
    "engines MERGED_PREFIX",
    "engines SUBGROUP_FOLDER",
    "engines SEAL_WRAPPED",
    "kit FOLDER_VERSION_FOLDER",
    "kit LOGIN_FIELD",
    "api/kmip/src/layout.rs",
    "methods EXPIRY_INDEX_FOLDER",
    "methods USED_STATE_FOLDER",
    "node FILE",
    "node KMIP_IV_SEPARATOR",
    "node LEFT_MARKER_FILE",
    "node META",
    "node STATE",
    "node SUMS",
    "pki FOLDER",
    "pki USED_NONCES_FOLDER",
    "plugins DATA_FOLDER",
    "plugins SECRET_FIELD",
    "raft FAMILIES",
    "raft FILE",
    "raft MAX_LONG_RESPONSE_BYTES",
    "raft MAX_RESPONSE_BYTES",
    "raft MAX_FRAME",
    "raft IDEMPOTENCY_WINDOW_ENTRIES",
    "raft/src/disk/keys.rs",
    "seal KMIP_KEY_PREFIX",
];

/// Constants that the rules find, and that are no part of a stored format.
pub(crate) const EXCLUDED_CONSTANTS: &[&str] = &[
    // Routes.
    "api FORCE_RESTORE_PATH",
    "api QUOTAS_API_PREFIX",
    "api SNAPSHOT_PATH",
    "api VERIFY_PATH",
    "api WRAP_PATH",
    "api/console/",
    "api/core/src/dispatch/fence.rs",
    "api/core/src/dispatch/secondary.rs",
    "api/core/src/operations/check/",
    "api/core/src/sys/metrics.rs",
    "api/core/src/sys/monitor.rs",
    // Versions of something other than a format.
    "api UNREADABLE_VERSION",
    "engines ECDSA_VERSION_CACHE",
    "methods COMPUTE_API_VERSION",
    "methods IDENTITY_API_VERSION",
    "methods PROVIDERS_API_VERSION",
    "node FORMAT0_SOFTWARE_VERSION",
    "node NON_PROMOTING_VERSION",
    "seal FIRST_KEY_VERSION",
    // The numbers of the KMIP specification.
    "api/kmip/src/spec.rs",
];

/// Functions that determine stored bytes or storage paths, although the rules do not find them.
pub(crate) const EXTRA_ENCODINGS: &[&str] = &[
    // Storage paths.
    "api PendingRevocation::queue_path",
    "api Mount::folder",
    "api Mount::stored_path",
    "api Namespace::storage_path",
    "api accessor_path",
    "api response_path",
    "api expiry_bucket",
    "api expiry_index_path",
    "api salted_id",
    "api salted_accessor",
    "database due_index_path",
    "engines alias_id_folder",
    "engines alias_name_index_path",
    "engines name_index_path",
    "engines code_record_name",
    "engines secret_record_name",
    "plugins CatalogEntry::name_for",
    "plugins storage_path",
    "engines otp_path",
    "engines version_data_path",
    "engines version_path",
    "kmip index_name",
    "kmip indexed_part",
    "methods minute_folder",
    "pki crl_entries_folder",
    "raft segment_file",
    // Bytes.
    "api HttpResponse::to_idempotency_record",
    "api HttpResponse::from_idempotency_record",
    "api add_forwarding_header",
    "engines KvVersionRecord::encode_slot",
    "engines KvVersionsProto::from_versions",
    "engines KvVersionsProto::into_versions",
    "node joiner_proof",
    "node sums",
    "raft Command::decode_timed",
    "raft Command::encode_timed",
    "raft FrameKind::to_u8",
    "raft ConnectionPurpose::to_u32",
    "seal Barrier::encrypt",
    "seal Barrier::hmac",
    "seal DataKey::derive_value_key",
    "seal Keyring::encrypt",
    "seal NameCipher::append_segment",
    "seal NameCipher::siv",
    "seal DataKeyPurpose::tag",
    "seal EnvelopeSuite::from_u8",
    "seal associated_data",
    "seal core_key",
    "seal counter_name",
    "seal encode_dek",
    "seal encode_whole",
];

/// Functions that the rules take for encodings, but that implement no stored format of Strongroom's
/// own.
pub(crate) const EXCLUDED_ENCODINGS: &[&str] = &[
    // Formats that a standard, Vault or RocksDB defines.
    "api/identity/src/oidc/",
    "api/engines/src/ssh/",
    "api/engines/src/totp/",
    "api/identity/src/totp.rs",
    "api/engines/src/transit/",
    "api/external/src/ldap/",
    "api/kit/src/encoding.rs",
    "api/kit/src/external_json.rs",
    "api/kit/src/pem.rs",
    "api/kmip/src/ttlv.rs",
    "api/methods/src/cert/",
    "api/methods/src/jose/",
    "api/methods/src/ldap/",
    "api/pki/src/acme/jws.rs",
    "api/pki/src/acme/challenge_client.rs",
    "api/pki/src/asn1.rs",
    "api/core/src/http/certificate.rs",
    "api/core/src/http/form.rs",
    "api/core/src/sys/seal/shares/",
    "raft/src/disk/manifest.rs",
    "raft/src/recovery/peers.rs",
    // Requests and responses.
    "kit UpdatedFields::decode",
    "methods RoleTagPath::decode",
    "pki PkiOutputFormat::encode",
    // Only in memory.
    "raft/src/disk/state/idempotency/request_index.rs",
    "seal/src/entropy.rs",
    "seal/src/inspect.rs",
];

/// The entry of [`WORD_LISTS`] to which the mount type of every `Endpoints::new` call is added too.
pub(crate) const MOUNT_TYPES_LIST: &str = "mount types and options";

/// Lists of names that are stored as strings. Each has a title, and the functions and constants
/// whose one-word string literals are its names.
pub(crate) const WORD_LISTS: &[(&str, &[&str])] = &[
    (
        MOUNT_TYPES_LIST,
        &["database table", "engines table", "methods TABLES"],
    ),
    (
        "audit device types and options",
        &["api/core/src/audit/settings.rs"],
    ),
    (
        "database plugins",
        &["database DatabaseKind::BY_PLUGIN_NAME"],
    ),
    (
        "policy capabilities",
        &["api CAPABILITY_NAMES", "api parse_policy_shorthand"],
    ),
    ("policy keywords", &["api parse_rule"]),
    (
        "policy template parameters",
        &["api/core/src/state/policy/subject.rs"],
    ),
    ("transit key types", &["engines TransitKeyType::ALL"]),
];

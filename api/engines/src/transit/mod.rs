//! The transit secrets engine: encrypts, signs and hashes data for applications, which need not see
//! the keys.
//!
//! | File | Contents |
//! |---|---|
//! | `crypto.rs`, `signature_options.rs` | result types of cryptographic operations; signature options |
//! | `key_type.rs` | key types |
//! | `material.rs`, `ml_kem.rs`, `rsa_encryption.rs`, `rsa_signatures.rs` | cryptographic operations |
//! | `scheduling.rs` | which operations run on the CPU pool |
//! | `named_key.rs` | stored keys, and loading the versions that a request needs |
//! | `version_cache.rs` | short-lived cache of ECDSA key versions |
//! | `keys.rs` | creating, rotating, configuring and deleting keys |
//! | `ciphers.rs`, `signatures.rs` | endpoints that use keys |
//! | `import.rs`, `agreement.rs` | imported keys; keys derived by ECDH |
//! | `export.rs`, `backup.rs` | export, backup and restore |
//! | `managed.rs` | keys that stay in an HSM |
//! | `certificates.rs` | CSRs and certificate chains |
//!
//! Ciphertexts, signatures and HMACs have Vault's formats, so those created by Vault are valid
//! here. `recorded/transit.json` has examples.
//!
//! Invariants
//! - Key material is stored separately from the key's settings. It is seal-wrapped regardless of
//!   the mount's options, unless `disable_sealwrap` suspends seal wrap.
//! - A request that only uses a key runs on any node and writes nothing, unless the key must first
//!   be created or rotated.
//! - Invalid input in a batch item fails only that item, unless the checks before processing find
//!   it: for `encrypt`, a missing plaintext or a context in only some items, and for `verify`, a
//!   signature in only some. Any other error fails the whole request.
//!
//! The first argument of `vault_equivalents` is the prefix that an added endpoint's path shares
//! with Vault's paths. A policy rule that spells out more of the path than that prefix grants the
//! endpoint even without its equivalents. In an equivalent, `?name` is a flag that the request
//! would set.

mod agreement;
mod backup;
mod certificates;
mod ciphers;
mod crypto;
mod export;
mod import;
mod key_type;
mod keys;
#[cfg(test)]
mod known_answers;
mod managed;
mod material;
mod ml_kem;
mod named_key;
mod rsa_encryption;
mod rsa_signatures;
mod scheduling;
mod signature_options;
mod signatures;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod vault_tests;
mod version_cache;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Endpoint, Endpoints, Failure, Response, UnsupportedField, delete, encoding, exists, list,
    list_records, read, read_record_or_default, tools, write,
};
use strongroom_responses::transit::TransitKeyResponse;
use zeroize::Zeroizing;

pub use self::import::transit_wrapping_key;
use named_key::{TransitCacheConfig, TransitKeyMetadata, TransitKeysConfig};

pub(super) fn endpoints() -> Endpoints {
    let description =
        "Encrypts, decrypts, signs and verifies data with keys that stay on the server";
    Endpoints::new(
        "transit",
        description,
        key_rows().into_iter().chain(crypto_rows()),
    )
}

const HYBRID_KEYS_REASON: &str = "it applies to hybrid keys, which are not available";
const CONTEXT_FIELD: UnsupportedField =
    UnsupportedField::ignored("context", "it applies to reading a key");
const EXTERNAL_KEY_FIELD: UnsupportedField = UnsupportedField::refused(
    "external_key_ref",
    "use the type managed_key for a key in an HSM",
);
const CREATE_KEY_UNSUPPORTED: &[UnsupportedField] = &[
    CONTEXT_FIELD,
    EXTERNAL_KEY_FIELD,
    UnsupportedField::ignored("hybrid_key_type_ec", HYBRID_KEYS_REASON),
    UnsupportedField::ignored("hybrid_key_type_pqc", HYBRID_KEYS_REASON),
];
const NONCE_FIELD: UnsupportedField =
    UnsupportedField::refused("nonce", "the server generates every nonce");
const ENCRYPT_UNSUPPORTED: &[UnsupportedField] = &[
    NONCE_FIELD,
    UnsupportedField::ignored("iv", "it applies to AES-CBC keys, which are not available"),
];
const DECRYPT_UNSUPPORTED: &[UnsupportedField] = &[UnsupportedField::ignored(
    "nonce",
    "the ciphertext contains its nonce",
)];
const VERIFY_UNSUPPORTED: &[UnsupportedField] = &[
    UnsupportedField::refused("cmac", "CMAC keys are not available"),
    UnsupportedField::ignored(
        "mac_length",
        "it applies to CMAC keys, which are not available",
    ),
];

#[rustfmt::skip]
fn key_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::{Delete, Write};
    [
        list  ("keys",                                         list_records::<TransitKeyMetadata>,           "Lists keys"),
        read  ("keys/{name}",                                  keys::read_key,                               "Reads the settings, versions and public keys of a key"),
        write ("keys/{name}",                                  keys::create_key,                             "Creates a key; an existing key is returned unchanged").response_schema::<TransitKeyResponse>().unsupported(CREATE_KEY_UNSUPPORTED),
        delete("keys/{name}",                                  keys::delete_key,                             "Permanently deletes a key that has `deletion_allowed` set"),
        write ("keys/{name}/config",                           keys::update_key_config,                      "Updates the settings of a key"),
        write ("keys/{name}/rotate",                           keys::rotate_key,                             "Rotates a key by generating a new version").unsupported(&[EXTERNAL_KEY_FIELD]).rotates_key(),
        write ("keys/{name}/trim",                             keys::trim_key,                               "Permanently deletes old versions of a key"),
        delete("keys/{name}/soft-delete",                      keys::soft_delete,                            "Soft-deletes a key, which disables it until it is restored")
            .vault_equivalents("keys/{name}/s", &[(Delete, "keys/{name}"), (Write, "keys/{name}/config?deletion_allowed")]),
        write ("keys/{name}/soft-delete-restore",              keys::restore_soft_deleted,                   "Restores a soft-deleted key")
            .vault_equivalents("keys/{name}/s", &[(Write, "keys/{name}/config")]),
        read  ("config/keys",                                  read_record_or_default::<TransitKeysConfig>,  "Reads whether encryption creates missing keys"),
        write ("config/keys",                                  keys::write_keys_config,                      "Sets whether encryption creates missing keys"),
        read  ("export/{type}/{name}",                         export::export_key,                           "Exports the key material, public keys or certificates of a key"),
        read  ("export/{type}/{name}/{version}",               export::export_key,                           "Exports one version of a key"),
        read  ("backup/{name}",                                backup::backup_key,                           "Returns a plaintext backup of a key, with all versions and settings"),
        write ("restore",                                      backup::restore_key,                          "Restores a key from a backup"),
        write ("restore/{name}",                               backup::restore_key,                          "Restores a key from a backup under the given name"),
        read  ("wrapping_key",                                 import::read_wrapping_key,                    "Returns the public key with which keys are wrapped for import"),
        write ("keys/{name}/import",                           import::import_key,                           "Imports an externally generated key").unsupported(&[CONTEXT_FIELD]),
        write ("keys/{name}/import_version",                   import::import_key_version,                   "Imports a new version of an imported key").rotates_key(),
        read  ("byok-export/{destination}/{source}",           import::byok_export,                          "Exports a key, wrapped for import into another server"),
        read  ("byok-export/{destination}/{source}/{version}", import::byok_export,                          "Exports one version of a key, wrapped for import into another server"),
        write ("derive-key/{name}",                            agreement::derive_key,                        "Derives a symmetric key by ECDH from an ECDSA key and a peer's public key").rotates_key()
            .vault_equivalents("de", &[(Write, "keys/{name}/import"), (Write, "keys/{name}/import_version"), (Write, "sign/{base_key_name}")]),
        write ("keys/{name}/csr",                              certificates::generate_csr,                   "Generates a CSR for a key").read_only(),
        write ("keys/{name}/set-certificate",                  certificates::set_certificate,                "Stores the certificate chain of a key version"),
        read  ("cache-config",                                 read_record_or_default::<TransitCacheConfig>, "Reads the key cache size, which has no effect; exists for compatibility with Vault"),
        write ("cache-config",                                 keys::write_cache_config,                     "Sets the key cache size, which has no effect; exists for compatibility with Vault"),
    ]
}

#[rustfmt::skip]
fn crypto_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write("encrypt/{name}",               ciphers::encrypt,           "Encrypts data, and creates the key if it does not exist").read_only().existence_check(exists::<TransitKeyMetadata>).unsupported(ENCRYPT_UNSUPPORTED),
        write("decrypt/{name}",               ciphers::decrypt,           "Decrypts a ciphertext").read_only().unsupported(DECRYPT_UNSUPPORTED),
        write("rewrap/{name}",                ciphers::rewrap,            "Re-encrypts a ciphertext with the latest key version, without returning the plaintext").read_only().unsupported(&[NONCE_FIELD]),
        write("datakey/{form}/{name}",        ciphers::generate_data_key, "Generates a data key, encrypted with the named key").read_only().unsupported(&[NONCE_FIELD]),
        write("sign/{name}",                  signatures::sign,           "Signs data").read_only(),
        write("sign/{name}/{urlalgorithm}",   signatures::sign,           "Signs data, with the hash algorithm in the path").read_only(),
        write("verify/{name}",                signatures::verify,         "Verifies a signature or an HMAC").read_only().unsupported(VERIFY_UNSUPPORTED),
        write("verify/{name}/{urlalgorithm}", signatures::verify,         "Verifies a signature or an HMAC, with the hash algorithm in the path").read_only().unsupported(VERIFY_UNSUPPORTED),
        write("hmac/{name}",                  signatures::generate_hmac,  "Generates an HMAC").read_only(),
        write("hmac/{name}/{urlalgorithm}",   signatures::generate_hmac,  "Generates an HMAC, with the hash algorithm in the path").read_only(),
        write("random",                       tools::random,              "Generates random bytes").read_only(),
        write("random/{urlbytes}",            tools::random,              "Generates the given number of random bytes").read_only(),
        write("random/{source}/{urlbytes}",   tools::random,              "Generates the given number of random bytes from the given source").read_only(),
        write("hash",                         tools::hash,                "Hashes data").read_only(),
        write("hash/{urlalgorithm}",          tools::hash,                "Hashes data, with the algorithm in the path").read_only(),
    ]
}

/// Decodes base64 from a request. As in Vault, line breaks are allowed and the error gives the
/// position of the invalid input.
fn decode_base64(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    if text.is_empty() {
        return Ok(Zeroizing::default());
    }
    encoding::base64(text).map_err(|error| Failure::BadRequest(error.to_string()))
}

/// Decodes the base64 `input` of a request that signs, verifies or generates an HMAC.
fn decode_input(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    decode_base64(text)
        .map_err(|error| Failure::BadRequest(format!("unable to decode input as base64: {error}")))
}

/// Returns the first non-empty candidate, or else `default`.
fn first_non_empty<'t>(candidates: &[&'t str], default: &'t str) -> &'t str {
    let non_empty = candidates.iter().find(|text| !text.is_empty());
    non_empty.copied().unwrap_or(default)
}

/// The status of a batch in which an item failed to encrypt or decrypt, unless the request sets
/// `partial_failure_response_code`.
const BAD_REQUEST: u16 = 400;

/// Results of a batch.
#[derive(Serialize, JsonSchema)]
struct TransitBatchResponse<T> {
    /// Results of the batch items, in the order of `batch_input`.
    batch_results: Vec<T>,
}

/// The successful result for one item.
trait TransitItemResponse: Serialize + Sized {
    /// Returns the fields that the result of a failed item has in addition to its error.
    fn fields_on_error() -> Option<Self> {
        None
    }
}

/// Result of one batch item.
#[derive(Serialize, JsonSchema)]
struct TransitBatchResult<T> {
    #[serde(flatten)]
    output: Option<T>,
    /// Error message, if the item failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The `reference` of the batch item.
    reference: String,
}

/// The items of a request, each paired with its `reference`. A request without `batch_input` has
/// one item.
struct TransitBatchItems<I> {
    items: Vec<(I, String)>,
    is_batch: bool,
}

impl<I> TransitBatchItems<I> {
    fn new(
        batch: Option<Vec<I>>,
        single_item: I,
        reference: fn(&mut I) -> String,
    ) -> Result<Self, Failure> {
        let is_batch = batch.is_some();
        let items = batch.unwrap_or_else(|| vec![single_item]);
        if items.is_empty() {
            return Err(Failure::bad_request("missing batch input to process"));
        }
        let with_reference = |mut item| {
            let reference = reference(&mut item);
            (item, reference)
        };
        Ok(Self {
            items: items.into_iter().map(with_reference).collect(),
            is_batch,
        })
    }

    fn len(&self) -> usize {
        self.items.len()
    }

    fn iter(&self) -> impl Iterator<Item = &I> {
        self.items.iter().map(|(item, _)| item)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut I> {
        self.items.iter_mut().map(|(item, _)| item)
    }

    /// Like [`TransitBatchItems::process`], for operations in an HSM. Items run one at a time, so
    /// that a batch leaves HSM sessions free for other requests.
    async fn process_in_hsm<T: TransitItemResponse, F: Future<Output = Result<T, Failure>>>(
        self,
        partial_failure_status: Option<u16>,
        operation: impl Fn(I) -> F,
    ) -> Result<Response, Failure> {
        let mut items = Vec::with_capacity(self.items.len());
        for (item, reference) in self.items {
            match operation(item).await {
                result @ (Ok(_) | Err(Failure::BadRequest(_))) => items.push((result, reference)),
                Err(other) => return Err(other),
            }
        }
        let is_batch = self.is_batch;
        TransitBatchItems { items, is_batch }.process(partial_failure_status, |result| result)
    }

    /// Applies `operation` to each item, and builds the response.
    ///
    /// A batch gets `partial_failure_status` if some of its items fail, and 400 if all do. With
    /// `None`, its status is always 200.
    fn process<T: TransitItemResponse>(
        self,
        partial_failure_status: Option<u16>,
        mut operation: impl FnMut(I) -> Result<T, Failure>,
    ) -> Result<Response, Failure> {
        let mut results = Vec::with_capacity(self.items.len());
        for (item, reference) in self.items {
            let (output, error) = match operation(item) {
                Ok(output) if !self.is_batch => return Response::from_data(&output),
                Ok(output) => (Some(output), None),
                Err(Failure::BadRequest(reason)) if self.is_batch => {
                    (T::fields_on_error(), Some(reason))
                }
                Err(other) => return Err(other),
            };
            results.push(TransitBatchResult {
                output,
                error,
                reference,
            });
        }

        let failed_count = results
            .iter()
            .filter(|result| result.error.is_some())
            .count();
        let status = match failed_count {
            0 => None,
            failed_count if failed_count == results.len() => {
                partial_failure_status.map(|_| BAD_REQUEST)
            }
            _ => partial_failure_status,
        };

        let response = Response::from_data(&TransitBatchResponse {
            batch_results: results,
        })?;
        Ok(match status {
            None | Some(200..=599) => Response { status, ..response },
            Some(_) => Response {
                status: Some(BAD_REQUEST),
                ..response.with_warning(
                    "partial_failure_response_code is ignored: it must be between 200 and 599",
                )
            },
        })
    }
}

/// Selects a key.
#[derive(Deserialize, JsonSchema)]
struct TransitKeyPath {
    /// Name of the key.
    name: String,
}

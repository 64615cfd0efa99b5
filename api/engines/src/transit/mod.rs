//! `transit`: encrypts, signs and hashes for programs that never see a key.
//!
//! | file | |
//! |---|---|
//! | `crypto.rs`, `manner.rs` | result types of cryptographic operations; options of signatures |
//! | `kind.rs` | types of keys |
//! | `material.rs`, `ml_kem.rs`, `rsa_encryption.rs`, `rsa_signatures.rs` | what is computed with them |
//! | `effort.rs` | which of that runs in the CPU pool |
//! | `ring.rs` | what is stored, and the versions that a request needs |
//! | `recent.rs` | Versions of ECDSA keys that were read a moment ago |
//! | `keys.rs` | named keys: making, rotating, changing, removing |
//! | `ciphers.rs`, `signatures.rs` | what is done with them |
//! | `import.rs`, `agreement.rs` | keys that come from elsewhere, or are made with others |
//! | `export.rs`, `backup.rs` | taking keys out, and back in |
//! | `managed.rs` | keys that stay in an HSM |
//! | `certificates.rs` | certificates for them |
//!
//! Ciphertexts, signatures and HMACs are Vault's, so those made there are good here: `recorded/transit.json` has some.
//!
//! Invariants
//! - Key material lies behind the HSM's layer, whatever the mount was made with, and apart from the settings.
//! - What only uses a key runs on every node and writes nothing, unless the key has to be made, or rotated, first.
//! - A mistake in one item of a batch is that item's; anything else ends the request.

mod agreement;
mod backup;
mod certificates;
mod ciphers;
mod crypto;
mod effort;
mod export;
mod import;
mod keys;
mod kind;
#[cfg(test)]
mod known_answers;
mod managed;
mod manner;
mod material;
mod ml_kem;
mod recent;
mod ring;
mod rsa_encryption;
mod rsa_signatures;
mod signatures;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod vault_tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Endpoint, Endpoints, Failure, Unsupported, delete, encoding, exists, list, names, read,
    show_or_default, tools, write,
};
use zeroize::Zeroizing;

pub use self::import::transit_wrapping_key;
use ring::{Cache, Key, Settings};

/// The table.
pub(super) fn endpoints() -> Endpoints {
    let about = "Encrypts, decrypts, signs and verifies data with keys that stay on the server";
    Endpoints::new("transit", about, key_rows().into_iter().chain(use_rows()))
}

const HYBRID: &str = "it applies to hybrid keys, which are not available";
const CONTEXT: Unsupported = Unsupported::ignored("context", "it applies to reading a key");
const EXTERNAL_KEY: Unsupported = Unsupported::refused(
    "external_key_ref",
    "use the type managed_key for a key in an HSM",
);
const CREATE_KEY: &[Unsupported] = &[
    CONTEXT,
    EXTERNAL_KEY,
    Unsupported::ignored("hybrid_key_type_ec", HYBRID),
    Unsupported::ignored("hybrid_key_type_pqc", HYBRID),
];
const NONCE: Unsupported = Unsupported::refused("nonce", "the server generates every nonce");
const ENCRYPT: &[Unsupported] = &[
    NONCE,
    Unsupported::ignored("iv", "it applies to AES-CBC keys, which are not available"),
];
const DECRYPT: &[Unsupported] = &[Unsupported::ignored(
    "nonce",
    "the ciphertext contains its nonce",
)];
const VERIFY: &[Unsupported] = &[
    Unsupported::refused("cmac", "CMAC keys are not available"),
    Unsupported::ignored(
        "mac_length",
        "it applies to CMAC keys, which are not available",
    ),
];

#[rustfmt::skip]
fn key_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::{Delete, Write};
    [
        list  ("keys",                             names::<Key>,               "Lists keys"),
        read  ("keys/{name}",                      keys::show,                 "Reads the settings, versions and public keys of a key"),
        write ("keys/{name}",                      keys::make,                 "Creates a key; an existing key is returned unchanged").gives::<keys::View>().unsupported(CREATE_KEY),
        delete("keys/{name}",                      keys::remove,               "Permanently deletes a key that has `deletion_allowed` set"),
        write ("keys/{name}/config",               keys::configure,            "Updates the settings of a key"),
        write ("keys/{name}/rotate",               keys::rotate,               "Rotates a key by generating a new version").unsupported(&[EXTERNAL_KEY]).rotates_key(),
        write ("keys/{name}/trim",                 keys::trim,                 "Permanently deletes old versions of a key"),
        delete("keys/{name}/soft-delete",          keys::soft_delete,          "Soft-deletes a key, which disables it until it is restored")
            .guarded_like("keys/{name}/s", &[(Delete, "keys/{name}"), (Write, "keys/{name}/config?deletion_allowed")]),
        write ("keys/{name}/soft-delete-restore",  keys::restore_soft_deleted, "Restores a soft-deleted key")
            .guarded_like("keys/{name}/s", &[(Write, "keys/{name}/config")]),
        read  ("config/keys",                      show_or_default::<Settings>, "Reads whether encryption creates missing keys"),
        write ("config/keys",                      keys::set,                  "Sets whether encryption creates missing keys"),
        read  ("export/{type}/{name}",             export::show,               "Exports the key material, public keys or certificates of a key"),
        read  ("export/{type}/{name}/{version}",   export::show,               "Exports one version of a key"),
        read  ("backup/{name}",                    backup::backup,             "Returns a plaintext backup of a key, with all versions and settings"),
        write ("restore",                          backup::restore,            "Restores a key from a backup"),
        write ("restore/{name}",                   backup::restore,            "Restores a key from a backup under the given name"),
        read  ("wrapping_key",                     import::wrapping_key,       "Returns the public key with which keys are wrapped for import"),
        write ("keys/{name}/import",               import::import,             "Imports an externally generated key").unsupported(&[CONTEXT]),
        write ("keys/{name}/import_version",       import::import_version,     "Imports a new version of an imported key").rotates_key(),
        read  ("byok-export/{destination}/{source}",           import::byok_export, "Exports a key, wrapped for import into another server"),
        read  ("byok-export/{destination}/{source}/{version}", import::byok_export, "Exports one version of a key, wrapped for import into another server"),
        write ("derive-key/{name}",                agreement::derive,          "Derives a symmetric key by ECDH from an ECDSA key and a peer's public key")
            .guarded_like("de", &[(Write, "keys/{name}/import"), (Write, "keys/{name}/import_version"), (Write, "sign/{base_key_name}")]),
        write ("keys/{name}/csr",                  certificates::csr,          "Generates a CSR for a key").only_reads(),
        write ("keys/{name}/set-certificate",      certificates::set,          "Stores the certificate chain of a key version"),
        read  ("cache-config",                     show_or_default::<Cache>,   "Reads the key cache size, which has no effect; exists for compatibility with Vault"),
        write ("cache-config",                     keys::set_cache,            "Sets the key cache size, which has no effect; exists for compatibility with Vault"),
    ]
}

#[rustfmt::skip]
fn use_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write("encrypt/{name}",                  ciphers::encrypt,   "Encrypts data, and creates the key if it does not exist").only_reads().creates_unless(exists::<Key>).unsupported(ENCRYPT),
        write("decrypt/{name}",                  ciphers::decrypt,   "Decrypts a ciphertext").only_reads().unsupported(DECRYPT),
        write("rewrap/{name}",                   ciphers::rewrap,    "Re-encrypts a ciphertext with the latest key version, without returning the plaintext").only_reads().unsupported(&[NONCE]),
        write("datakey/{form}/{name}",           ciphers::data_key,  "Generates a data key, encrypted with the named key").only_reads().unsupported(&[NONCE]),
        write("sign/{name}",                     signatures::sign,   "Signs data").only_reads(),
        write("sign/{name}/{urlalgorithm}",      signatures::sign,   "Signs data, with the hash algorithm in the path").only_reads(),
        write("verify/{name}",                   signatures::verify, "Verifies a signature or an HMAC").only_reads().unsupported(VERIFY),
        write("verify/{name}/{urlalgorithm}",    signatures::verify, "Verifies a signature or an HMAC, with the hash algorithm in the path").only_reads().unsupported(VERIFY),
        write("hmac/{name}",                     signatures::hmac,   "Generates an HMAC").only_reads(),
        write("hmac/{name}/{urlalgorithm}",      signatures::hmac,   "Generates an HMAC, with the hash algorithm in the path").only_reads(),
        write("random",                          tools::random,      "Generates random bytes").only_reads(),
        write("random/{urlbytes}",               tools::random,      "Generates the given number of random bytes").only_reads(),
        write("random/{source}/{urlbytes}",      tools::random,      "Generates the given number of random bytes from the given source").only_reads(),
        write("hash",                            tools::hash,        "Hashes data").only_reads(),
        write("hash/{urlalgorithm}",             tools::hash,        "Hashes data, with the algorithm in the path").only_reads(),
    ]
}

/// What a client sent in base64. Vault's text says where it is wrong; line breaks are allowed, as there.
fn bytes(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    if text.is_empty() {
        return Ok(Zeroizing::default());
    }
    encoding::base64(text).map_err(|invalid| Failure::BadRequest(invalid.to_string()))
}

/// The same for what is signed or hashed.
fn input(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    bytes(text)
        .map_err(|why| Failure::BadRequest(format!("unable to decode input as base64: {why}")))
}

/// The first that says something.
fn first<'t>(texts: &[&'t str], otherwise: &'t str) -> &'t str {
    let said = texts.iter().find(|text| !text.is_empty());
    said.copied().unwrap_or(otherwise)
}

/// The status of a batch with an item that cannot be encrypted or decrypted, unless the request names another.
const BAD_REQUEST: u16 = 400;

/// Results of a batch.
#[derive(Serialize, JsonSchema)]
struct Results<T> {
    /// Results of the batch items, in the order of `batch_input`.
    batch_results: Vec<T>,
}

/// The successful result for one item.
trait ItemResult: Serialize + Sized {
    /// What a failed item has beside its error.
    fn on_error() -> Option<Self> {
        None
    }
}

/// Result of one batch item.
#[derive(Serialize, JsonSchema)]
struct Outcome<T> {
    #[serde(flatten)]
    done: Option<T>,
    /// Error message, if the item failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The `reference` of the batch item.
    reference: String,
}

/// Items with their references, and whether they came as a batch.
struct Items<I> {
    items: Vec<(I, String)>,
    is_batch: bool,
}

impl<I> Items<I> {
    fn of(
        batch: Option<Vec<I>>,
        alone: I,
        reference: fn(&mut I) -> String,
    ) -> Result<Self, Failure> {
        let is_batch = batch.is_some();
        let items = batch.unwrap_or_else(|| vec![alone]);
        if items.is_empty() {
            return Err(Failure::bad("missing batch input to process"));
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

    /// As [`Items::answer`] for work in an HSM: one item after the other, so that a batch leaves its sessions to others, too.
    async fn answer_in_turn<T: ItemResult, F: Future<Output = Result<T, Failure>>>(
        self,
        partly: Option<u16>,
        work: impl Fn(I) -> F,
    ) -> Result<Answer, Failure> {
        let mut items = Vec::with_capacity(self.items.len());
        for (item, reference) in self.items {
            match work(item).await {
                done @ (Ok(_) | Err(Failure::BadRequest(_))) => items.push((done, reference)),
                Err(other) => return Err(other),
            }
        }
        let is_batch = self.is_batch;
        Items { items, is_batch }.answer(partly, |done| done)
    }

    /// Does it with each. `partly`: the status when some items of a batch have failed; it is 400 when all have. `None`: always 200.
    fn answer<T: ItemResult>(
        self,
        partly: Option<u16>,
        mut work: impl FnMut(I) -> Result<T, Failure>,
    ) -> Result<Answer, Failure> {
        let mut results = Vec::with_capacity(self.items.len());
        for (item, reference) in self.items {
            let (done, error) = match work(item) {
                Ok(done) if !self.is_batch => return Answer::of(&done),
                Ok(done) => (Some(done), None),
                Err(Failure::BadRequest(why)) if self.is_batch => (T::on_error(), Some(why)),
                Err(other) => return Err(other),
            };
            results.push(Outcome {
                done,
                error,
                reference,
            });
        }
        let failed = results
            .iter()
            .filter(|result| result.error.is_some())
            .count();
        let status = match failed {
            0 => None,
            failed if failed == results.len() => partly.map(|_| BAD_REQUEST),
            _ => partly,
        };
        let answer = Answer::of(&Results {
            batch_results: results,
        })?;
        Ok(match status {
            None | Some(200..=599) => Answer { status, ..answer },
            Some(_) => Answer {
                status: Some(BAD_REQUEST),
                ..answer.warn(
                    "partial_failure_response_code is ignored: it must be between 200 and 599",
                )
            },
        })
    }
}

/// Selects a key.
#[derive(Deserialize, JsonSchema)]
struct Named {
    /// Name of the key.
    name: String,
}

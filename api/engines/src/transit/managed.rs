//! Keys of type `managed_key`: each version is a key in an HSM, which signs (a key pair) or
//! encrypts (an AES key). Verification needs only the public key, which is stored in the mount.
//!
//! Invariant: no operation with such a key uses secret material outside the HSM. A key pair does
//! not encrypt, because managed key pairs only sign and could not decrypt the result.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{
    Cx, Failure, Secret,
    managed::{ManagedKey, ManagedKeyCipher, ManagedKeyRef, ManagedKeyType},
};

use super::{
    key_type::TransitKeyType,
    named_key::TransitKeyMetadata,
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

/// The type name in requests and responses.
pub(super) const MANAGED_KEY_TYPE: &str = "managed_key";

impl TransitKeyMetadata {
    pub(super) fn is_managed(&self) -> bool {
        !self.managed_key_ids.is_empty()
    }

    /// Whether this is a managed AES key.
    pub(super) fn encrypts_in_hsm(&self) -> bool {
        self.is_managed() && self.kind.is_symmetric_cipher()
    }

    /// Returns the HSM cipher for a version of a managed AES key.
    pub(super) async fn managed_cipher(
        &self,
        cx: Cx<'_>,
        version: u32,
    ) -> Result<Box<dyn ManagedKeyCipher>, Failure> {
        let missing = || Failure::bad_request("no such key version");
        let id = self.managed_key_ids.get(&version).ok_or_else(missing)?;
        let cipher = cx.request.managed_keys.find_cipher(ManagedKeyRef::Id(id));
        cipher.await?.ok_or_else(missing)
    }

    /// Rejects a managed key, for the operations that managed keys do not support.
    pub(super) fn check_not_managed(&self) -> Result<(), Failure> {
        if self.is_managed() {
            return Err(Failure::bad_request(
                "a key of type managed_key only signs (with a key pair) or encrypts (with an AES \
                 key)",
            ));
        }
        Ok(())
    }

    /// Refuses settings that a managed key cannot have.
    pub(super) fn check_settings_if_managed(&self) -> Result<(), Failure> {
        let needs_secret = self.derived
            || self.exportable
            || self.allow_plaintext_backup
            || self.auto_rotate_period.0 > 0;
        if self.is_managed() && needs_secret {
            return Err(Failure::bad_request(
                "derived, exportable, allow_plaintext_backup and auto_rotate_period are not \
                 supported for the type managed_key",
            ));
        }
        Ok(())
    }

    /// Adds the referenced managed key as the next version, and stores the version and the
    /// metadata.
    pub(super) async fn add_managed_version(
        &mut self,
        cx: Cx<'_>,
        name: &str,
        reference: ManagedKeyRef<'_>,
    ) -> Result<(), Failure> {
        let managed_keys = cx.request.managed_keys;
        let (kind, id, public) = if let Some(cipher) = managed_keys.find_cipher(reference).await? {
            (TransitKeyType::Aes256, cipher.id().to_owned(), Vec::new())
        } else {
            let pair = managed_keys.find(reference).await?;
            let kind = TransitKeyType::try_from(match pair.key_type {
                ManagedKeyType::Rsa(bits) => format!("rsa-{bits}"),
                ManagedKeyType::Ec(bits) => format!("ecdsa-p{bits}"),
            })?;
            (kind, pair.id, pair.public)
        };
        if self.is_managed() && kind != self.kind {
            return Err(Failure::BadRequest(format!(
                "the managed key must be of type {}, like the earlier versions",
                self.kind.name()
            )));
        }

        self.kind = kind;
        self.managed_key_ids
            .insert(self.latest_version().saturating_add(1), id);
        self.check_settings_if_managed()?;
        self.add_version(cx, name, Secret::default(), BASE64_STANDARD.encode(public))
    }
}

/// Signs `message` in the HSM. A PSS salt is as long as the hash, also for `salt_length=auto`.
pub(super) async fn sign(
    key: &ManagedKey,
    message: &[u8],
    options: &TransitSignatureOptions,
) -> Result<Vec<u8>, Failure> {
    let digest = options.message_digest(message)?;
    if !matches!(
        (options.hash.as_str(), digest.len()),
        ("sha2-256", 32) | ("sha2-384", 48) | ("sha2-512", 64)
    ) {
        return Err(Failure::bad_request(
            "a managed key can only sign sha2-256, sha2-384 and sha2-512 hashes",
        ));
    }

    let pss = matches!(key.key_type, ManagedKeyType::Rsa(_)) && !options.pkcs1;
    if pss && matches!(options.salt_length, PssSaltLength::Bytes(len) if len != digest.len()) {
        return Err(Failure::bad_request(
            "with a managed key, salt_length must equal the length of the hash",
        ));
    }

    if options.jws {
        key.signer.sign(&digest, pss).await
    } else {
        key.sign_asn1(&digest, pss).await
    }
}

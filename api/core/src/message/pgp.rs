//! Encrypts secrets, such as key shares, to operators' PGP keys.
//!
//! In: a public key as clients send it, and a secret. Out: a PGP message, binary, as
//! `gpg --decrypt` takes it.
//!
//! Invariants
//! - An accepted key is usable for encryption: that is tested before any secret is generated for
//!   it.
//! - Revoked and expired keys are refused, and so are subkeys that the key's owner has not signed.

use bytes::Bytes;
use pgp::{
    composed::{Deserializable as _, MessageBuilder, SignedPublicKey, SignedPublicSubKey},
    crypto::sym::SymmetricKeyAlgorithm,
    packet::{Signature, SignatureType},
    types::{KeyDetails as _, Timestamp},
};
use rand::{rand_core::UnwrapErr, rngs::SysRng};
use strongroom_kit::{Failure, cpu_pool, encoding};
use zeroize::Zeroizing;

/// Maximum length of one key's text, with room for photos and many signatures.
const MAX_KEY_TEXT_BYTES: usize = 100 << 10;

/// An operator's validated public key.
#[derive(Clone)]
pub(crate) struct PgpKey {
    key: SignedPublicKey,
    /// The primary key or subkey to encrypt to.
    encryption_key: PgpEncryptionKey,
}

#[derive(Clone, Copy)]
enum PgpEncryptionKey {
    Primary,
    Subkey(usize),
}

impl PgpKey {
    /// Reads a public key, binary in base64 or armored, and verifies its signatures in the CPU
    /// pool.
    pub(crate) async fn from_text(text: &str, now_ms: u64) -> Result<Self, Failure> {
        let text = text.to_owned();
        cpu_pool::run_on_cpu_pool(move || Self::parse(&text, now_ms)).await?
    }

    fn parse(text: &str, now_ms: u64) -> Result<Self, Failure> {
        let bad_request =
            |reason: &str| Failure::BadRequest(format!("error decoding given PGP key: {reason}"));
        let text = encoding::trimmed(text);
        if text.starts_with("keybase:") {
            return Err(bad_request(
                "Keybase names are not supported; provide the base64-encoded public key \
                 (gpg --export NAME | base64 -w0)",
            ));
        }
        if text.len() > MAX_KEY_TEXT_BYTES {
            return Err(bad_request(
                "the key is too long; export it without photos and third-party signatures",
            ));
        }

        let key = if text.starts_with("-----BEGIN") {
            SignedPublicKey::from_string(text).map(|(key, _headers)| key)
        } else {
            let binary =
                encoding::base64(text).map_err(|_| bad_request("the key is not valid base64"))?;
            SignedPublicKey::from_bytes(binary.as_slice())
        };
        let key = key.map_err(|_| bad_request("the data is not a PGP public key"))?;

        let now = Timestamp::from_secs(u32::try_from(now_ms / 1000).unwrap_or(u32::MAX));
        let encryption_key = select_encryption_key(&key, now).map_err(bad_request)?;
        let key = Self {
            key,
            encryption_key,
        };
        key.encrypt(b"")
            .map_err(|_| bad_request("the key cannot be used for encryption"))?;
        Ok(key)
    }

    /// Like [`PgpKey::from_text`], for each of `texts`.
    pub(crate) async fn from_texts(texts: &[String], now_ms: u64) -> Result<Vec<Self>, Failure> {
        cpu_pool::map_on_cpu_pool(texts.to_vec(), move |text| Self::parse(&text, now_ms)).await
    }

    /// The primary key's fingerprint, in hexadecimal.
    pub(crate) fn fingerprint(&self) -> String {
        self.key.primary_key.fingerprint().to_string()
    }

    /// Encrypts `secret` so that only the key's owner can read it.
    pub(crate) fn encrypt(&self, secret: &[u8]) -> Result<Vec<u8>, Failure> {
        let secret = Bytes::from_owner(Zeroizing::new(secret.to_vec()));
        let rng = &mut UnwrapErr(SysRng);
        // SEIPD version 1, because GnuPG cannot read version 2.
        let mut message =
            MessageBuilder::from_bytes("", secret).seipd_v1(rng, SymmetricKeyAlgorithm::AES256);
        let subkey = match self.encryption_key {
            PgpEncryptionKey::Primary => None,
            PgpEncryptionKey::Subkey(index) => self.key.public_subkeys.get(index),
        };
        let encrypted = match subkey {
            Some(subkey) => message.encrypt_to_key(rng, &subkey.key).map(drop),
            None => message.encrypt_to_key(rng, &self.key.primary_key).map(drop),
        };
        encrypted
            .and_then(|()| message.to_vec(rng))
            .map_err(|error| Failure::Internal(format!("PGP encryption failed: {error}")))
    }
}

/// Selects the newest subkey that is valid for encryption at `now`, or else the primary key.
fn select_encryption_key(
    key: &SignedPublicKey,
    now: Timestamp,
) -> Result<PgpEncryptionKey, &'static str> {
    let primary = &key.primary_key;
    let details = &key.details;
    let is_self_signature = |signature: &&Signature| signature.verify_key(primary).is_ok();
    if details
        .revocation_signatures
        .iter()
        .any(|signature| is_self_signature(&signature))
    {
        return Err("the key is revoked");
    }

    let user_certifications = details.users.iter().flat_map(|user| {
        let signatures = user.signatures.iter();
        signatures.filter(|signature| {
            let tag = pgp::types::Tag::UserId;
            let verified = signature.verify_certification(primary, tag, &user.id);
            signature.is_certification() && verified.is_ok()
        })
    });
    let direct_signatures = details.direct_signatures.iter().filter(is_self_signature);
    let Some(newest) = direct_signatures
        .chain(user_certifications)
        .max_by_key(|signature| signature.created())
    else {
        return Err("the key has no valid self-signature");
    };
    if is_expired(newest, primary.created_at(), now) {
        return Err("the key has expired");
    }

    let subkeys = key.public_subkeys.iter().enumerate();
    let usable = subkeys.filter(|(_, subkey)| is_for_encryption(key, subkey, now));
    let newest_subkey = usable.max_by_key(|(_, subkey)| subkey.key.created_at());
    match newest_subkey {
        Some((index, _)) => Ok(PgpEncryptionKey::Subkey(index)),
        None if may_encrypt(newest) => Ok(PgpEncryptionKey::Primary),
        None => Err("the key has no valid encryption key or subkey"),
    }
}

fn is_for_encryption(key: &SignedPublicKey, subkey: &SignedPublicSubKey, now: Timestamp) -> bool {
    let public_key = &subkey.key;
    let bindings: Vec<_> = subkey
        .signatures
        .iter()
        .filter(|signature| {
            signature
                .verify_subkey_binding(&key.primary_key, public_key)
                .is_ok()
        })
        .collect();
    let is_revoked = bindings
        .iter()
        .any(|binding| binding.typ() == Some(SignatureType::SubkeyRevocation));
    let newest = bindings.into_iter().max_by_key(|binding| binding.created());
    let is_usable = newest.is_some_and(|binding| {
        may_encrypt(binding) && !is_expired(binding, public_key.created_at(), now)
    });
    is_usable && !is_revoked
}

fn may_encrypt(signature: &Signature) -> bool {
    let flags = signature.key_flags();
    flags.encrypt_comms() || flags.encrypt_storage()
}

fn is_expired(signature: &Signature, created: Timestamp, now: Timestamp) -> bool {
    signature
        .key_expiration_time()
        .and_then(|validity| validity.as_secs())
        .is_some_and(|validity| created.as_secs().saturating_add(validity) <= now.as_secs())
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
    use pgp::{
        composed::{
            EncryptionCaps, KeyType, Message, SecretKeyParamsBuilder, SignedSecretKey,
            SubkeyParamsBuilder,
        },
        crypto::ecc_curve::ECCCurve,
        ser::Serialize as _,
        types::Password,
    };

    use super::*;

    /// The day on which GnuPG 2.2 generated the keys in `tests/vectors/pgp`.
    const NOW_MS: u64 = 1_797_533_143_000;

    fn generate_key() -> SignedSecretKey {
        let subkey_params = SubkeyParamsBuilder::default()
            .key_type(KeyType::ECDH(ECCCurve::Curve25519Legacy))
            .can_encrypt(EncryptionCaps::All)
            .build()
            .unwrap();
        let params = SecretKeyParamsBuilder::default()
            .key_type(KeyType::Ed25519Legacy)
            .can_certify(true)
            .primary_user_id("operator <operator@example.org>".to_owned())
            .subkey(subkey_params)
            .build()
            .unwrap();
        params.generate(&mut UnwrapErr(SysRng)).unwrap()
    }

    #[test]
    fn only_the_keys_owner_can_decrypt_the_message() {
        let (owner, other) = (generate_key(), generate_key());
        let public = SignedPublicKey::from(owner.clone()).to_bytes().unwrap();
        let now_ms = u64::from(owner.primary_key.created_at().as_secs() + 1) * 1000;
        let key = PgpKey::parse(&BASE64.encode(&public), now_ms).unwrap();
        assert_eq!(key.fingerprint(), owner.fingerprint().to_string());
        assert_eq!(key.fingerprint().len(), 40);
        let message = key.encrypt(b"a share").unwrap();
        let read = |by: &SignedSecretKey| {
            let message = Message::from_bytes(message.as_slice()).unwrap();
            let mut decrypted = message.decrypt(&Password::empty(), by).ok()?;
            decrypted.as_data_vec().ok()
        };
        assert_eq!(read(&owner).as_deref(), Some(b"a share".as_slice()));
        assert_eq!(read(&other), None);
        assert_ne!(
            message,
            key.encrypt(b"a share").unwrap(),
            "each message must use a new session key"
        );
    }

    #[test]
    fn keys_exported_by_gnupg_are_accepted_only_if_usable() {
        for (name, text, outcome) in [
            (
                "RSA",
                include_str!("../../../tests/vectors/pgp/rsa.txt"),
                Ok("97a664b2de5737e82c56a759aec75f8f0e76631d"),
            ),
            (
                "Curve25519",
                include_str!("../../../tests/vectors/pgp/curve25519.txt"),
                Ok("9683191fcd8b0fa54503a4cb41e449987b79eb9b"),
            ),
            (
                "armored",
                include_str!("../../../tests/vectors/pgp/rsa.asc"),
                Ok("97a664b2de5737e82c56a759aec75f8f0e76631d"),
            ),
            (
                "expired",
                include_str!("../../../tests/vectors/pgp/expired.txt"),
                Err("has expired"),
            ),
            (
                "revoked",
                include_str!("../../../tests/vectors/pgp/revoked.txt"),
                Err("is revoked"),
            ),
            (
                "for signatures",
                include_str!("../../../tests/vectors/pgp/signs.txt"),
                Err("no valid encryption key"),
            ),
            ("a name", "keybase:hashicorp", Err("Keybase names")),
            ("no base64", "zz", Err("not valid base64")),
            ("something else", "aGVsbG8=", Err("not a PGP public key")),
            ("nothing", "", Err("not a PGP public key")),
        ] {
            match (PgpKey::parse(text, NOW_MS), outcome) {
                (Ok(key), Ok(want)) => assert_eq!(key.fingerprint(), want, "{name}"),
                (Err(error), Err(want)) => {
                    assert!(error.to_string().contains(want), "{name}: {error}");
                }
                (got, _) => panic!("{name}: {:?}", got.map(|key| key.fingerprint())),
            }
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
        /// PGP parsers have a history of panics on malformed input.
        #[test]
        fn a_corrupted_or_truncated_key_does_not_panic(index in 0_usize..400, byte in proptest::prelude::any::<u8>(), cut in proptest::prelude::any::<bool>()) {
            let text = include_str!("../../../tests/vectors/pgp/curve25519.txt");
            let mut binary = BASE64.decode(text.trim()).unwrap();
            let index = index % binary.len();
            binary[index] = byte;
            binary.truncate(if cut { index } else { binary.len() });
            let _ = PgpKey::parse(&BASE64.encode(binary), NOW_MS);
        }
    }
}

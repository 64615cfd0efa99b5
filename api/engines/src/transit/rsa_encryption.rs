//! RSA encryption (RFC 8017 §7). aws-lc-rs checks both paddings in constant time.

use aws_lc_rs::rsa::{
    OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    Pkcs1PrivateDecryptingKey, Pkcs1PublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::Failure;
use zeroize::Zeroizing;

use super::crypto::{ZeroizingBytes, crypto_failure};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum RsaEncryptionPadding {
    #[default]
    #[serde(alias = "")]
    Oaep,
    Pkcs1v15,
}

/// Encrypts `plaintext` with a public key given as `SubjectPublicKeyInfo`.
pub(super) fn encrypt(
    public: &[u8],
    plaintext: &[u8],
    padding: RsaEncryptionPadding,
) -> Result<Vec<u8>, Failure> {
    let key = PublicEncryptingKey::from_der(public).map_err(crypto_failure)?;
    let check_length = |max_len| {
        if plaintext.len() > max_len {
            return Err(Failure::bad_request(
                "failed to RSA encrypt the plaintext: message too long for RSA key size",
            ));
        }
        Ok(())
    };

    let mut out = vec![0; key.key_size_bytes()];
    let ciphertext = match padding {
        RsaEncryptionPadding::Oaep => {
            let key = OaepPublicEncryptingKey::new(key).map_err(crypto_failure)?;
            check_length(key.max_plaintext_size(&OAEP_SHA256_MGF1SHA256))?;
            key.encrypt(&OAEP_SHA256_MGF1SHA256, plaintext, &mut out, None)
        }
        RsaEncryptionPadding::Pkcs1v15 => {
            let key = Pkcs1PublicEncryptingKey::new(key).map_err(crypto_failure)?;
            check_length(key.max_plaintext_size())?;
            key.encrypt(plaintext, &mut out)
        }
    };
    Ok(ciphertext.map_err(crypto_failure)?.to_vec())
}

/// Decrypts with a key in PKCS #8. Every invalid ciphertext gives the same error.
///
/// OAEP is accepted regardless of `padding`: version 0.1.0 used it for requests that named PKCS #1
/// v1.5, and those clients name PKCS #1 v1.5 again to decrypt. OAEP is tried first, because about
/// one OAEP block in 400 is also valid in PKCS #1 v1.5.
pub(super) fn decrypt(
    private: &[u8],
    ciphertext: &[u8],
    padding: RsaEncryptionPadding,
) -> Result<ZeroizingBytes, Failure> {
    let key = PrivateDecryptingKey::from_pkcs8(private).map_err(crypto_failure)?;
    let mut out = Zeroizing::new(vec![0; key.key_size_bytes()]);
    let oaep = OaepPrivateDecryptingKey::new(key.clone()).map_err(crypto_failure)?;
    let plaintext = oaep.decrypt(&OAEP_SHA256_MGF1SHA256, ciphertext, &mut out, None);
    let mut len = plaintext.map(|plaintext| plaintext.len());
    if len.is_err() && padding == RsaEncryptionPadding::Pkcs1v15 {
        let key = Pkcs1PrivateDecryptingKey::new(key).map_err(crypto_failure)?;
        len = key
            .decrypt(ciphertext, &mut out)
            .map(|plaintext| plaintext.len());
    }
    let invalid =
        |_| Failure::bad_request("failed to RSA decrypt the ciphertext: decryption error");
    out.truncate(len.map_err(invalid)?);
    Ok(out)
}

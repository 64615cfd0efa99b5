//! RSA signatures, with every hash that Vault accepts for them.
//!
//! aws-lc-rs signs with the hashes and salt lengths that it supports, and the `rsa` crate with all
//! others. That crate also verifies, because verification involves no secret and the crate can
//! detect the salt length. The `fips` build verifies in the FIPS module where it can.

use aws_lc_rs::{
    digest,
    rand::SystemRandom,
    rsa::KeyPair,
    signature::{self, RsaParameters, RsaPssSaltLength, RsaSignatureEncoding, UnparsedPublicKey},
};
use rsa::{
    Pkcs1v15Sign, PrivateKey, Pss, PublicKey,
    pkcs8::{DecodePrivateKey as _, DecodePublicKey as _},
    traits::PublicKeyParts as _,
};
use sha1::Sha1;
use sha2::{
    Sha224, Sha256, Sha384, Sha512,
    digest::{Digest, FixedOutputReset, const_oid::AssociatedOid},
};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use strongroom_kit::{Failure, fips};

use super::{
    crypto::crypto_failure,
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

/// The aws-lc-rs algorithms for one hash.
struct AwsLcRsaAlgorithms {
    hash_name: &'static str,
    hash: &'static digest::Algorithm,
    pkcs1: &'static RsaSignatureEncoding,
    pss: &'static RsaSignatureEncoding,
    pss_max_salt: &'static RsaSignatureEncoding,
    pkcs1_verification: &'static RsaParameters,
    /// Requires a salt as long as the hash.
    pss_verification: &'static RsaParameters,
}

const MAX_SALT: RsaPssSaltLength = RsaPssSaltLength::Max;

static AWS_LC_ALGORITHMS: [AwsLcRsaAlgorithms; 3] = [
    AwsLcRsaAlgorithms {
        hash_name: "sha2-256",
        hash: &digest::SHA256,
        pkcs1: &signature::RSA_PKCS1_SHA256,
        pss: &signature::RSA_PSS_SHA256,
        pss_max_salt: &signature::RSA_PSS_SHA256.with_pss_salt_length(MAX_SALT),
        pkcs1_verification: &signature::RSA_PKCS1_2048_8192_SHA256,
        pss_verification: &signature::RSA_PSS_2048_8192_SHA256,
    },
    AwsLcRsaAlgorithms {
        hash_name: "sha2-384",
        hash: &digest::SHA384,
        pkcs1: &signature::RSA_PKCS1_SHA384,
        pss: &signature::RSA_PSS_SHA384,
        pss_max_salt: &signature::RSA_PSS_SHA384.with_pss_salt_length(MAX_SALT),
        pkcs1_verification: &signature::RSA_PKCS1_2048_8192_SHA384,
        pss_verification: &signature::RSA_PSS_2048_8192_SHA384,
    },
    AwsLcRsaAlgorithms {
        hash_name: "sha2-512",
        hash: &digest::SHA512,
        pkcs1: &signature::RSA_PKCS1_SHA512,
        pss: &signature::RSA_PSS_SHA512,
        pss_max_salt: &signature::RSA_PSS_SHA512.with_pss_salt_length(MAX_SALT),
        pkcs1_verification: &signature::RSA_PKCS1_2048_8192_SHA512,
        pss_verification: &signature::RSA_PSS_2048_8192_SHA512,
    },
];

/// Calls `$function` with the hash that `$options` names as its type parameter. For the hash
/// `none`, evaluates `$without_hash` instead.
macro_rules! with_hash {
    ($options:expr, $function:ident($($arg:expr),*), $without_hash:expr) => {
        match $options.hash.as_str() {
            "none" => $without_hash,
            "sha1" => $function::<Sha1>($($arg),*),
            "sha2-224" => $function::<Sha224>($($arg),*),
            "sha2-256" => $function::<Sha256>($($arg),*),
            "sha2-384" => $function::<Sha384>($($arg),*),
            "sha2-512" => $function::<Sha512>($($arg),*),
            "sha3-224" => $function::<Sha3_224>($($arg),*),
            "sha3-256" => $function::<Sha3_256>($($arg),*),
            "sha3-384" => $function::<Sha3_384>($($arg),*),
            "sha3-512" => $function::<Sha3_512>($($arg),*),
            other => return Err(Failure::BadRequest(format!("invalid hash algorithm {other:?}"))),
        }
    };
}

/// Signs `message` with a key in PKCS#8.
pub(super) fn sign(
    key: &[u8],
    message: &[u8],
    options: &TransitSignatureOptions,
) -> Result<Vec<u8>, Failure> {
    let hash: &[u8] = &options.message_digest(message)?;
    let algorithms = AWS_LC_ALGORITHMS
        .iter()
        .find(|algorithms| algorithms.hash_name == options.hash);
    let encoding = algorithms.and_then(|algorithms| match (options.pkcs1, options.salt_length) {
        (true, _) => Some((algorithms.hash, algorithms.pkcs1)),
        (false, PssSaltLength::Auto) => Some((algorithms.hash, algorithms.pss_max_salt)),
        (false, PssSaltLength::HashLength) => Some((algorithms.hash, algorithms.pss)),
        (false, PssSaltLength::Bytes(_)) => None,
    });
    let invalid_input = || {
        Failure::bad_request(
            "salt_length is too large for this key, or the prehashed input has the wrong length \
             for the hash algorithm",
        )
    };

    if let Some((algorithm, encoding)) = encoding {
        let hash =
            digest::Digest::import_less_safe(hash, algorithm).map_err(|_| invalid_input())?;
        let pair = KeyPair::from_pkcs8(key).map_err(crypto_failure)?;
        let mut signature = vec![0; pair.public_modulus_len()];
        // The FIPS module counts signing as approved only if it also hashes the message.
        let result = if fips::ENABLED && !options.prehashed {
            pair.sign(encoding, &SystemRandom::new(), message, &mut signature)
        } else {
            pair.sign_digest(encoding, &hash, &mut signature)
        };
        result.map_err(crypto_failure)?;
        return Ok(signature);
    }

    // aws-lc-rs does not support this hash or salt length.
    let key = PrivateKey::from_pkcs8_der(key).map_err(crypto_failure)?;
    let sign_unprefixed = || key.sign(Pkcs1v15Sign::new_unprefixed(), hash);
    let result = with_hash!(options, sign_with(&key, hash, options), sign_unprefixed());
    result.map_err(|_| invalid_input())
}

fn sign_with<D: Digest + FixedOutputReset + AssociatedOid>(
    key: &PrivateKey,
    hash: &[u8],
    options: &TransitSignatureOptions,
) -> rsa::Result<Vec<u8>> {
    if options.pkcs1 {
        return key.sign(Pkcs1v15Sign::new::<D>(), hash);
    }
    let len = <D as Digest>::output_size();
    let salt = match options.salt_length {
        PssSaltLength::Auto => key.size().saturating_sub(len + 2),
        PssSaltLength::HashLength => len,
        PssSaltLength::Bytes(bytes) => bytes,
    };
    key.sign(Pss::<D>::new_with_salt(salt), hash)
}

/// Whether `signature` is valid for `message`. `key` is a `SubjectPublicKeyInfo`.
pub(super) fn verify(
    key: &[u8],
    message: &[u8],
    signature: &[u8],
    options: &TransitSignatureOptions,
) -> Result<bool, Failure> {
    if fips::ENABLED
        && let Some(is_valid) = verify_in_fips_module(key, message, signature, options)
    {
        return Ok(is_valid);
    }
    let hash: &[u8] = &options.message_digest(message)?;
    let key = PublicKey::from_public_key_der(key).map_err(crypto_failure)?;
    let verify_unprefixed = || key.verify(Pkcs1v15Sign::new_unprefixed(), hash, signature);
    let result = with_hash!(
        options,
        verify_with(&key, hash, signature, options),
        verify_unprefixed()
    );
    Ok(result.is_ok())
}

/// Verifies in the FIPS module. Returns `None` if the module cannot decide whether the signature is
/// valid.
fn verify_in_fips_module(
    key: &[u8],
    message: &[u8],
    signature: &[u8],
    options: &TransitSignatureOptions,
) -> Option<bool> {
    let algorithms = AWS_LC_ALGORITHMS
        .iter()
        .find(|algorithms| algorithms.hash_name == options.hash)?;
    let verify = |parameters: &'static RsaParameters| {
        let key = UnparsedPublicKey::new(parameters, key);
        if options.prehashed {
            digest::Digest::import_less_safe(message, algorithms.hash)
                .is_ok_and(|hash| key.verify_digest(&hash, signature).is_ok())
        } else {
            key.verify(message, signature).is_ok()
        }
    };
    match (options.pkcs1, options.salt_length) {
        (true, _) => Some(verify(algorithms.pkcs1_verification)),
        (false, PssSaltLength::HashLength) => Some(verify(algorithms.pss_verification)),
        // A failure proves nothing, because the salt may have another length.
        (false, PssSaltLength::Auto) => verify(algorithms.pss_verification).then_some(true),
        (false, PssSaltLength::Bytes(_)) => None,
    }
}

fn verify_with<D: Digest + FixedOutputReset + AssociatedOid>(
    key: &PublicKey,
    hash: &[u8],
    signature: &[u8],
    options: &TransitSignatureOptions,
) -> rsa::Result<()> {
    if options.pkcs1 {
        return key.verify(Pkcs1v15Sign::new::<D>(), hash, signature);
    }
    let salt_len = match options.salt_length {
        PssSaltLength::Auto => None,
        PssSaltLength::HashLength => Some(<D as Digest>::output_size()),
        PssSaltLength::Bytes(bytes) => Some(bytes),
    };
    let scheme = Pss {
        salt_len,
        ..Pss::<D>::new()
    };
    key.verify(scheme, hash, signature)
}

//! Tests what a module actually supports for a key by trial encryptions, because its mechanism list
//! can claim more than it implements. Unrelated to the server's periodic unseal trial.
//!
//! In: the handles of a seal key or a managed AES key. Out: the [`EncryptMethod`] that works for it,
//! and its [`KeyCapabilities`].
//!
//! Invariants
//! - Only random values are encrypted here, and no result is stored, so an attempt with an all-zero
//!   IV leaks nothing.
//! - Each attempt has its own session, one at a time: an error may leave a session unusable, and
//!   some tokens allow only a few sessions.
//! - Decrypting a stored value needs none of these tests, so a key that may no longer encrypt can
//!   still unseal.

use cryptoki::{
    context::Function,
    error::{Error as Pkcs11Error, RvError},
    mechanism::{Mechanism as Pkcs11Mechanism, MechanismType},
    object::{Attribute, AttributeType},
};

use super::{
    conn::{HsmConnection, SessionAccess},
    crypto::{self, EncryptMethod, KeyHandles},
};
use crate::{
    blob::{MAX_WHOLE_VALUE_BYTES, MEASURED_AAD_BYTES, SealCipher as _},
    capabilities::{IvSource, KeyCapabilities},
    constant_time_eq,
    envelope::SealCiphertext,
    error::{
        HsmError, HsmFault, Pkcs11ErrorClass, classify, describe_pkcs11_error, misconfigured_fault,
        unavailable,
    },
    mechanism::Mechanism,
    pkcs11::busy,
    secret::{SecretBytes, random_array},
    sync::lock,
};

const AAD: &[u8; MEASURED_AAD_BYTES] =
    b"strongroom-trial/2..............................................";
/// A path of 4,096 bytes, and the rest of a chunk's associated data.
const LONGEST_UNHASHED_AAD_BYTES: usize = 4096 + MEASURED_AAD_BYTES;
/// How often the search for the largest input is repeated if its result cannot be confirmed.
const MAX_SEARCHES: usize = 3;
/// The deadline for [`measure`], as a multiple of the call deadline.
pub(crate) const DEADLINE_FACTOR: u32 = 3;
/// The length of a data key.
const SHORT_VALUE_BYTES: usize = 32;

/// Describes `fault` if it may mean that the attempted method is unsupported. Returns `None` if the
/// HSM or the connection is failing.
pub(crate) fn unsupported_reason(fault: &HsmFault) -> Option<String> {
    match fault {
        HsmFault::Classified(HsmError::Misconfigured { why: reason }) => Some(reason.clone()),
        HsmFault::Classified(_) => None,
        // NSS reports too small an output size for AES-GCM.
        HsmFault::Module(
            error @ Pkcs11Error::Pkcs11(RvError::BufferTooSmall | RvError::VendorDefined(_), _),
        ) => Some(describe_pkcs11_error(error)),
        HsmFault::Module(error) => match classify(error) {
            Pkcs11ErrorClass::Config | Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous => {
                Some(describe_pkcs11_error(error))
            }
            Pkcs11ErrorClass::Session
            | Pkcs11ErrorClass::Login
            | Pkcs11ErrorClass::Device
            | Pkcs11ErrorClass::Pin => None,
        },
    }
}

/// Measures what `key` can do on this connection, with inputs of up to `up_to_bytes` and
/// [`MEASURED_AAD_BYTES`] of associated data. An RSA key is tried only with a data key.
pub(crate) fn measure(
    conn: &HsmConnection,
    key: &KeyHandles,
    up_to_bytes: usize,
) -> Result<KeyCapabilities, HsmFault> {
    detect_encrypt_method(conn, key)?;
    let up_to_bytes = match key.mechanism {
        Mechanism::RsaOaep => up_to_bytes.min(SHORT_VALUE_BYTES),
        Mechanism::AesGcm | Mechanism::AesCbcPadHmac => up_to_bytes,
    };

    let _guard = lock(&conn.method_detection_lock);
    Ok(KeyCapabilities {
        mechanism: key.mechanism,
        max_input_bytes: largest_input(up_to_bytes, |len| round_trip(conn, key, len).map(drop))?,
        iv_source: iv_source(conn, key)?,
        encrypts_in_software: matches!(
            key.method.get(),
            Some(EncryptMethod::LocalPublicKey { .. })
        ),
    })
}

/// Returns the largest length up to `up_to_bytes` for which `attempt` succeeds.
///
/// Modules report a long input with almost any code. So a limit counts only if one more byte fails
/// again, twice, each time between two attempts that succeed.
pub(crate) fn largest_input(
    up_to_bytes: usize,
    mut attempt: impl FnMut(usize) -> Result<(), HsmFault>,
) -> Result<usize, HsmFault> {
    let mut works = SHORT_VALUE_BYTES.min(up_to_bytes);
    'search: for _ in 0..MAX_SEARCHES {
        if succeeds(attempt(up_to_bytes))? {
            return Ok(up_to_bytes);
        }
        attempt(works)?;
        if works == up_to_bytes {
            return Ok(works);
        }

        let mut fails = up_to_bytes;
        while fails - works > 1 {
            let middle = works + (fails - works) / 2;
            if succeeds(attempt(middle))? {
                works = middle;
            } else {
                fails = middle;
            }
        }

        attempt(works)?;
        for _ in 0..2 {
            if succeeds(attempt(fails))? {
                works = fails;
                continue 'search;
            }
            attempt(works)?;
        }
        return Ok(works);
    }
    Err(unavailable("it fails intermittently, so its largest input cannot be measured").into())
}

/// Whether an attempt succeeded. Returns a fault that the input cannot have caused.
fn succeeds(outcome: Result<(), HsmFault>) -> Result<bool, HsmFault> {
    match outcome {
        Ok(()) => Ok(true),
        Err(HsmFault::Module(error))
            if !matches!(
                classify(&error),
                Pkcs11ErrorClass::Session | Pkcs11ErrorClass::Login | Pkcs11ErrorClass::Pin
            ) =>
        {
            Ok(false)
        }
        // The module truncated the input.
        Err(HsmFault::Classified(HsmError::Misconfigured { .. })) => Ok(false),
        Err(fault) => Err(fault),
    }
}

fn iv_source(conn: &HsmConnection, key: &KeyHandles) -> Result<IvSource, HsmFault> {
    Ok(match (key.mechanism, key.method.get()) {
        (Mechanism::RsaOaep, _) => IvSource::None,
        (Mechanism::AesCbcPadHmac, _) => IvSource::Server,
        (Mechanism::AesGcm, Some(EncryptMethod::MessageApi)) => IvSource::HsmMessageApi,
        (Mechanism::AesGcm, Some(EncryptMethod::ZeroedIv)) => IvSource::HsmOverwritesZeros,
        (Mechanism::AesGcm, Some(EncryptMethod::NoIv)) => IvSource::HsmAppends,
        (Mechanism::AesGcm, _) => {
            let session = conn.open_session(SessionAccess::ReadOnly)?;
            let offered = *random_array()?;
            let value = SecretBytes::random(SHORT_VALUE_BYTES)?;
            let used = crypto::encrypt_gcm_with_iv(&session, key, offered, AAD, &value)?.iv;
            if offered.starts_with(&used) {
                IvSource::Server
            } else {
                IvSource::HsmReplaces
            }
        }
    })
}

/// Detects how `key` encrypts on this connection, unless that is already cached.
pub(crate) fn detect_encrypt_method(
    conn: &HsmConnection,
    key: &KeyHandles,
) -> Result<(), HsmFault> {
    let _guard = lock(&conn.method_detection_lock);
    if key.method.get().is_some() {
        return Ok(());
    }

    let attempt = |method| try_method(conn, key, method);
    let try_local = || attempt(local_public_key_method(conn, key)?);
    let method = match (key.mechanism, conn.rsa_encrypt_local) {
        (Mechanism::AesGcm, _) => detect_gcm_method(conn, key),
        (Mechanism::AesCbcPadHmac, _) => Ok(EncryptMethod::SingleCall),
        (Mechanism::RsaOaep, Some(false)) => attempt(EncryptMethod::SingleCall),
        (Mechanism::RsaOaep, Some(true)) => try_local(),
        (Mechanism::RsaOaep, None) => {
            fall_back_if_unsupported(|| attempt(EncryptMethod::SingleCall), try_local)
        }
    }?;

    key.method.get_or_init(|| {
        let description = match method {
            EncryptMethod::SingleCall => "C_Encrypt",
            EncryptMethod::MessageApi => "C_EncryptMessage",
            EncryptMethod::ZeroedIv => "C_Encrypt, which writes its IV back",
            EncryptMethod::NoIv => "C_Encrypt, which appends its IV",
            EncryptMethod::LocalPublicKey { .. } => "its public key, outside the HSM",
        };
        tracing::info!(
            version = key.version,
            "the key encrypts with {} by {description}",
            key.mechanism.name()
        );
        method
    });
    Ok(())
}

/// Tries the message API first, because FIPS 140-3 IG C.H requires an IV that is generated in the
/// HSM.
fn detect_gcm_method(conn: &HsmConnection, key: &KeyHandles) -> Result<EncryptMethod, HsmFault> {
    let attempt = |method| try_method(conn, key, method);
    let info = busy::retry(|| {
        conn.pkcs11
            .get_mechanism_info(conn.slot, MechanismType::AES_GCM)
    })?;
    let single_call = || {
        let zeroed_or_none =
            || attempt(EncryptMethod::ZeroedIv).or_else(|_| attempt(EncryptMethod::NoIv));
        fall_back_if_unsupported(|| attempt(EncryptMethod::SingleCall), zeroed_or_none)
    };
    if !info.message_encrypt() {
        return single_call();
    }

    attempt(EncryptMethod::MessageApi).or_else(|fault| {
        tracing::debug!(
            ?fault,
            "the token offers C_EncryptMessage, but the call failed"
        );
        // If the cause was an outage, this attempt reports it too.
        let method = single_call()?;
        // The key works now, so the error may have been temporary.
        attempt(EncryptMethod::MessageApi).or(Ok(method))
    })
}

/// Tries `second` if `first` is unsupported. If both fail, returns the first error, because modules
/// reject the unusual methods with arbitrary codes (NSS returns `CKR_HOST_MEMORY` for a missing
/// IV).
fn fall_back_if_unsupported(
    first: impl Fn() -> Result<EncryptMethod, HsmFault>,
    second: impl FnOnce() -> Result<EncryptMethod, HsmFault>,
) -> Result<EncryptMethod, HsmFault> {
    match first() {
        Err(fault) if unsupported_reason(&fault).is_some() => {
            let method = second().or(Err(fault))?;
            // The key works now, so the error may have been temporary.
            first().or(Ok(method))
        }
        result => result,
    }
}

/// Returns `method` if `key` decrypts what it encrypts that way and, with AES-GCM, two encryptions
/// get different IVs.
fn try_method(
    conn: &HsmConnection,
    key: &KeyHandles,
    method: EncryptMethod,
) -> Result<EncryptMethod, HsmFault> {
    let key = KeyHandles {
        method: method.clone().into(),
        ..key.clone()
    };
    let first = round_trip(conn, &key, SHORT_VALUE_BYTES)?;
    // Each round trip has its own session, which also detects an IV counter that restarts in every
    // session.
    if key.mechanism == Mechanism::AesGcm
        && round_trip(conn, &key, SHORT_VALUE_BYTES)?.iv == first.iv
    {
        return Err(misconfigured_fault("the HSM reused an IV".to_owned()));
    }
    Ok(method)
}

fn round_trip(
    conn: &HsmConnection,
    key: &KeyHandles,
    len: usize,
) -> Result<SealCiphertext, HsmFault> {
    round_trip_with_aad(conn, key, AAD, len)
}

fn round_trip_with_aad(
    conn: &HsmConnection,
    key: &KeyHandles,
    aad: &[u8],
    len: usize,
) -> Result<SealCiphertext, HsmFault> {
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    let key = key.in_session(&session);
    let value = SecretBytes::random(len)?;
    let encrypted = key.encrypt(aad, &value)?;
    if !constant_time_eq(&key.decrypt(aad, encrypted.as_ref())?, &value) {
        return Err(misconfigured_fault(
            "the HSM's decryption does not return the data that it encrypted".to_owned(),
        ));
    }
    Ok(encrypted)
}

fn local_public_key_method(
    conn: &HsmConnection,
    key: &KeyHandles,
) -> Result<EncryptMethod, HsmFault> {
    let attribute_types = [AttributeType::Modulus, AttributeType::PublicExponent];
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    let attributes = busy::attributes(&session, key.encrypt, &attribute_types)?;
    let [
        Attribute::Modulus(modulus),
        Attribute::PublicExponent(exponent),
    ] = attributes.as_slice()
    else {
        return Err(misconfigured_fault(
            "the HSM does not return the public key; set rsa_encrypt_local = false".to_owned(),
        ));
    };

    let strip_leading_zeros = |number: &[u8]| {
        number
            .iter()
            .copied()
            .skip_while(|byte| *byte == 0)
            .collect()
    };
    Ok(EncryptMethod::LocalPublicKey {
        modulus: strip_leading_zeros(modulus),
        exponent: strip_leading_zeros(exponent),
    })
}

/// Checks that `key` decrypts its own ciphertext, and rejects it with other associated data.
pub(crate) fn check_authentication(conn: &HsmConnection, key: &KeyHandles) -> Result<(), HsmFault> {
    detect_encrypt_method(conn, key)?;
    let encrypted = round_trip(conn, key, SHORT_VALUE_BYTES)?;

    // OAEP without an HMAC key authenticates nothing.
    if key.mechanism == Mechanism::RsaOaep && key.hmac.is_none() {
        return Ok(());
    }
    let decrypt = |aad: &[u8]| {
        let session = conn.open_session(SessionAccess::ReadOnly)?;
        key.in_session(&session).decrypt(aad, encrypted.as_ref())
    };
    // Any error counts as a rejection, because modules use many different codes. So it must recur,
    // between decryptions that succeed.
    for _ in 0..2 {
        if decrypt(b"elsewhere").is_ok() {
            return Err(misconfigured_fault(
                "the HSM does not authenticate associated data".to_owned(),
            ));
        }
        decrypt(AAD)?;
    }
    Ok(())
}

/// Whether the AES key `key` accepts a full chunk with the longest path as associated data, which
/// direct seal wrap sends below feature level 3.
pub(crate) fn accepts_long_paths(conn: &HsmConnection, key: &KeyHandles) -> Result<bool, HsmFault> {
    let aad = [b'.'; LONGEST_UNHASHED_AAD_BYTES];
    let attempt =
        || succeeds(round_trip_with_aad(conn, key, &aad, MAX_WHOLE_VALUE_BYTES).map(drop));
    Ok(attempt()? || attempt()?)
}

/// Whether `fault` shows that the token does not support the mechanism with `key`: its code says
/// so, and the key responds to another mechanism. A key that is still being replicated may fail
/// with the same codes.
pub(crate) fn is_mechanism_refused(
    conn: &HsmConnection,
    key: &KeyHandles,
    fault: &HsmFault,
) -> bool {
    use Function::{Decrypt, DecryptInit, Encrypt, EncryptInit};
    use RvError::{
        ArgumentsBad, BufferTooSmall, FunctionNotSupported, MechanismInvalid, MechanismParamInvalid,
    };
    if !matches!(
        fault,
        HsmFault::Module(Pkcs11Error::Pkcs11(
            MechanismInvalid
                | MechanismParamInvalid
                | ArgumentsBad
                | FunctionNotSupported
                | BufferTooSmall,
            EncryptInit | Encrypt | DecryptInit | Decrypt
        ))
    ) {
        return false;
    }

    let responds = |mechanism: &Pkcs11Mechanism<'_>| -> Result<(), HsmFault> {
        let session = conn.open_session(SessionAccess::ReadOnly)?;
        let value = SecretBytes::random(SHORT_VALUE_BYTES)?;
        let encrypted = session.encrypt(mechanism, key.encrypt, &value)?;
        session.decrypt(mechanism, key.decrypt, &encrypted)?;
        Ok(())
    };
    let others: &[_] = match key.mechanism {
        Mechanism::RsaOaep => &[Pkcs11Mechanism::RsaPkcs],
        Mechanism::AesGcm | Mechanism::AesCbcPadHmac => {
            &[Pkcs11Mechanism::AesCbcPad([0; 16]), Pkcs11Mechanism::AesEcb]
        }
    };
    others.iter().any(|other| responds(other).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: RvError) -> HsmFault {
        Pkcs11Error::Pkcs11(code, Function::Encrypt).into()
    }

    #[test]
    fn a_temporary_error_is_not_taken_for_a_limit() {
        for limit in [32, 2000, 8191, 8192] {
            for (first, count) in (0..24).flat_map(|first| (0..5).map(move |count| (first, count)))
            {
                let mut calls = 0..;
                let found = largest_input(8192, |len| {
                    if (first..first + count).contains(&calls.next().unwrap()) {
                        Err(failure(RvError::GeneralError))
                    } else if len > limit {
                        Err(failure(RvError::DeviceMemory))
                    } else {
                        Ok(())
                    }
                });
                match found {
                    Ok(found) => assert_eq!(found, limit, "{first} {count}"),
                    Err(_) => assert!(count > 0),
                }
            }
        }
    }

    #[test]
    fn a_lost_session_is_not_taken_for_a_limit() {
        let found = largest_input(8192, |len| match len {
            ..100 => Ok(()),
            _ => Err(failure(RvError::SessionClosed)),
        });
        assert!(found.is_err());
    }
}

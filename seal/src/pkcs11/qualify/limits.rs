//! Measures the size limits of an AES key, its IVs, and the codes with which it refuses data.

use std::ffi::c_ulong;

use cryptoki::error::{Error as Pkcs11Error, Rv, RvError};

use super::report::Device;
use crate::{
    blob::{MEASURED_AAD_BYTES, SealCipher as _},
    envelope::SealCiphertext,
    error::HsmFault,
    mechanism::Mechanism,
    pkcs11::keys::{
        conn::{HsmConnection, SessionAccess},
        crypto::KeyHandles,
        trial,
    },
};

/// Limits above these are not looked for.
const MAX_INPUT_TRIED: usize = 32 * 1024;
const MAX_AAD_TRIED: usize = 16 * 1024;
const SHORT_INPUT_BYTES: usize = 32;
const AES_BLOCK_BYTES: usize = 16;
/// No return code of PKCS#11 3.1 is larger, apart from the vendors' own.
const MAX_STANDARD_CODE: c_ulong = 0x2ff;

/// Returns `device` with the facts that `key` shows.
pub(super) fn measure(
    conn: &HsmConnection,
    key: &KeyHandles,
    mut device: Device,
) -> Result<Device, HsmFault> {
    let capabilities = trial::measure(conn, key, MAX_INPUT_TRIED)?;
    let max_input = capabilities.max_input_bytes;
    let is_gcm = key.mechanism == Mechanism::AesGcm;
    if max_input < MAX_INPUT_TRIED {
        let padded = (max_input / AES_BLOCK_BYTES + 1) * AES_BLOCK_BYTES;
        device.max_input_bytes = Some(if is_gcm { max_input } else { padded });
        device.too_long_error =
            return_code(round_trip(conn, key, MEASURED_AAD_BYTES, max_input + 1));
    }
    // CBC passes no associated data to AES, and has no tag.
    if !is_gcm {
        return Ok(device);
    }

    let mut encrypted = round_trip(conn, key, MEASURED_AAD_BYTES, SHORT_INPUT_BYTES)?;
    device.gcm_iv = Some(capabilities.iv_source);
    device.gcm_iv_bytes = Some(encrypted.iv.len());
    if let Some(last) = encrypted.ciphertext.last_mut() {
        *last ^= 1;
    }
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    let aad = [0; MEASURED_AAD_BYTES];
    device.wrong_tag_error =
        return_code(key.in_session(&session).decrypt(&aad, encrypted.as_ref()));
    drop(session);

    measure_associated_data(conn, key, max_input, &mut device)?;
    Ok(device)
}

fn measure_associated_data(
    conn: &HsmConnection,
    key: &KeyHandles,
    max_input: usize,
    device: &mut Device,
) -> Result<(), HsmFault> {
    let largest_aad = |input_len, up_to| {
        trial::largest_input(up_to, |len| round_trip(conn, key, len, input_len).map(drop))
    };
    let max_aad = largest_aad(SHORT_INPUT_BYTES, MAX_AAD_TRIED)?;
    if max_aad < MAX_AAD_TRIED {
        device.max_aad_bytes = Some(max_aad);
        if device.too_long_error.is_none() {
            let refused = round_trip(conn, key, max_aad + 1, SHORT_INPUT_BYTES);
            device.too_long_error = return_code(refused);
        }
    }

    let aad_with_max_input = largest_aad(max_input, max_aad)?;
    if aad_with_max_input < max_aad {
        let combined = max_input + aad_with_max_input;
        device.max_combined_bytes = Some(combined);
        // Drop the limits that follow from this one.
        (device.max_input_bytes).take_if(|input| *input + MEASURED_AAD_BYTES == combined);
        (device.max_aad_bytes).take_if(|aad| *aad + SHORT_INPUT_BYTES == combined);
    }
    Ok(())
}

/// Has a session of its own, because an error may leave the operation active.
fn round_trip(
    conn: &HsmConnection,
    key: &KeyHandles,
    aad_len: usize,
    input_len: usize,
) -> Result<SealCiphertext, HsmFault> {
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    let (key, aad) = (key.in_session(&session), vec![0; aad_len]);
    let encrypted = key.encrypt(&aad, &vec![0; input_len])?;
    key.decrypt(&aad, encrypted.as_ref())?;
    Ok(encrypted)
}

/// Returns the module's code in hexadecimal. cryptoki converts only from numbers, so this searches.
fn return_code<T>(outcome: Result<T, HsmFault>) -> Option<String> {
    let Err(HsmFault::Module(Pkcs11Error::Pkcs11(error, _))) = outcome else {
        return None;
    };
    let code = if let RvError::VendorDefined(code) | RvError::UnknownErrorCode(code) = error {
        code
    } else {
        (1..=MAX_STANDARD_CODE).find(|code| Rv::from(*code) == Rv::Error(error))?
    };
    Some(format!("{code:#x}"))
}

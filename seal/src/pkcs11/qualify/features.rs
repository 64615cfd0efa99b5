//! Does with a seal key what a node does to unseal and to seal-wrap. Each test returns what it has
//! shown.

use cryptoki::session::Session;

use super::seal_key::TestedKey;
use crate::{
    blob::{self, MAX_WHOLE_VALUE_BYTES},
    chunked, constant_time_eq,
    datakey::{DataKey, DataKeyPurpose},
    direct::{self, ChunkPosition},
    envelope::{self, SealBlob},
    error::{HsmFault, misconfigured_fault},
    pkcs11::keys::{
        conn::{HsmConnection, ResolvedSealKey},
        proof::ProvingCipher,
        trial,
    },
    secret::{SecretBytes, random_array},
};

const PATH: &str = "core/qualify";
/// The sizes of a root key, of the largest keyring without a data key, and of a longer one.
const CORE_PARAMETER_SIZES: [usize; 3] = [32, MAX_WHOLE_VALUE_BYTES, MAX_WHOLE_VALUE_BYTES + 1];
/// Takes several chunks on any token.
const DIRECT_VALUE_BYTES: usize = 20_000;

fn open(conn: &HsmConnection, key: &TestedKey) -> Result<ResolvedSealKey, HsmFault> {
    let key = key.resolve(conn)?;
    trial::detect_encrypt_method(conn, &key.handles)?;
    Ok(key)
}

pub(super) fn unseal(
    conn: &HsmConnection,
    session: &Session,
    key: &TestedKey,
) -> Result<String, HsmFault> {
    let resolved = open(conn, key)?;
    let cipher = ProvingCipher::new(&resolved, session);
    for len in CORE_PARAMETER_SIZES {
        let value = SecretBytes::random(len)?;
        let stored = chunked::encrypt_core_parameter(&cipher, key.layout, PATH, &value)?;
        let parsed = envelope::parse(&stored).ok_or_else(changed_data)?;
        require_equal(
            &chunked::decrypt_core_parameter(&cipher, PATH, &parsed)?,
            &value,
        )?;
    }

    let origin = if key.is_generated() {
        "a generated"
    } else {
        "the existing"
    };
    let mechanism = key.record.mechanism.name();
    Ok(format!(
        "{origin} key protects a root key and a keyring with {mechanism}"
    ))
}

pub(super) fn envelope(
    conn: &HsmConnection,
    session: &Session,
    key: &TestedKey,
) -> Result<String, HsmFault> {
    let resolved = open(conn, key)?;
    let cipher = ProvingCipher::new(&resolved, session);
    let dek = DataKey::generate()?;
    let prefix = blob::wrap_dek(&cipher, &dek)?;
    let stored = dek.encrypt(&prefix, DataKeyPurpose::CoreParameter, PATH, &[]);
    let Some(SealBlob::Enveloped(parsed)) = stored.as_deref().and_then(envelope::parse) else {
        return Err(changed_data());
    };
    let unwrapped = blob::unwrap_dek(
        &cipher,
        parsed.header,
        parsed.aad_prefix,
        parsed.wrapped_dek,
    )?;
    require_equal(unwrapped.bytes(), dek.bytes())?;
    Ok("the key wraps and unwraps data keys".to_owned())
}

pub(super) fn direct(
    conn: &HsmConnection,
    session: &Session,
    key: &TestedKey,
) -> Result<String, HsmFault> {
    if let Some(reason) = key.record.direct_unsupported_reason() {
        return Err(misconfigured_fault(reason));
    }
    let resolved = open(conn, key)?;
    let cipher = ProvingCipher::new(&resolved, session);
    let value = SecretBytes::random(DIRECT_VALUE_BYTES)?;
    let chunks = key.layout.split(&value);
    let count = u32::try_from(chunks.len()).unwrap_or(u32::MAX);
    let id = *random_array()?;
    for (index, chunk) in (0..).zip(chunks) {
        let position = ChunkPosition {
            path: PATH.into(),
            id,
            index,
            count,
        };
        let stored = key.layout.encrypt_chunk()(&cipher, &position, chunk)?;
        require_equal(&direct::decrypt_chunk(&cipher, &position, &stored)?, chunk)?;
    }
    Ok(format!(
        "the HSM encrypts a value of {DIRECT_VALUE_BYTES} bytes in {count} chunks"
    ))
}

fn require_equal(decrypted: &[u8], original: &[u8]) -> Result<(), HsmFault> {
    if constant_time_eq(decrypted, original) {
        Ok(())
    } else {
        Err(changed_data())
    }
}

fn changed_data() -> HsmFault {
    misconfigured_fault(
        "the HSM's decryption does not return the data that it encrypted".to_owned(),
    )
}

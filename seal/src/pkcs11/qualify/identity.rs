//! What a token and its library say about themselves.

use cryptoki::{mechanism::MechanismType, slot::Limit};

use super::report::Device;
use crate::{
    error::{HsmFault, Pkcs11ErrorClass, classify},
    pkcs11::{
        config::{HsmConfig, trim_padding},
        keys::{conn::HsmConnection, provision::supports_mechanisms},
        login::{library, token::token_info},
    },
};

/// The mechanisms with which seals and managed keys encrypt and sign.
const MECHANISMS: [(&str, MechanismType); 8] = [
    ("CKM_AES_GCM", MechanismType::AES_GCM),
    ("CKM_AES_CBC_PAD", MechanismType::AES_CBC_PAD),
    ("CKM_AES_ECB", MechanismType::AES_ECB),
    ("CKM_SHA256_HMAC", MechanismType::SHA256_HMAC),
    ("CKM_RSA_PKCS_OAEP", MechanismType::RSA_PKCS_OAEP),
    ("CKM_RSA_PKCS", MechanismType::RSA_PKCS),
    ("CKM_RSA_PKCS_PSS", MechanismType::RSA_PKCS_PSS),
    ("CKM_ECDSA", MechanismType::ECDSA),
];

/// Returns the facts that need no key.
pub(super) fn describe(conn: &HsmConnection, config: &HsmConfig) -> Result<Device, HsmFault> {
    let library = conn.pkcs11.get_library_info()?;
    let info = token_info(
        &conn.pkcs11,
        &library::checked_path(&config.lib)?,
        conn.slot,
    )?;
    let mut mechanisms = Vec::new();
    for (name, mechanism) in MECHANISMS {
        if supports_mechanisms(conn, &[mechanism])? {
            mechanisms.push(name);
        }
    }

    Ok(Device {
        manufacturer: conn.token.manufacturer.clone(),
        model: conn.token.model.clone(),
        firmware: conn.token.firmware.clone(),
        hardware: conn.token.hardware.clone(),
        library: trim_padding(library.library_description()).to_owned(),
        library_version: library.library_version().to_string(),
        pkcs11_version: library.cryptoki_version().to_string(),
        mechanisms: Some(mechanisms),
        read_only_sessions: Some(opens_read_only_sessions(conn)?),
        max_sessions: match info.max_session_count() {
            Limit::Max(limit) => Some(limit),
            Limit::Unavailable | Limit::Infinite => None,
        },
        ..Device::default()
    })
}

/// A token has none if it refuses one both before and after it opens a read-write session.
fn opens_read_only_sessions(conn: &HsmConnection) -> Result<bool, HsmFault> {
    let open = || conn.pkcs11.open_ro_session(conn.slot).map(drop);
    if open().is_ok() {
        return Ok(true);
    }
    drop(conn.pkcs11.open_rw_session(conn.slot)?);
    match open() {
        Ok(()) => Ok(true),
        Err(error) if classify(&error) == Pkcs11ErrorClass::Session => Err(error.into()),
        Err(_) => Ok(false),
    }
}

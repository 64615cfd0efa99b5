//! Searches for a seal key and reads its attributes, for the seal report.
//!
//! Invariant: an error while reading an attribute makes it unknown and is not a fault, so an
//! attribute that the module does not support causes no reconnect or login.

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::{
    conn::HsmConnection,
    find::{self, KeySearchResult},
    objects::SearchById,
};
use crate::{
    capabilities::KeyStrength,
    config::SealConfig,
    error::{HsmError, HsmFault},
    pkcs11::{busy, config::HsmConfig, login::token::token_info},
    report::{KeyInspection, KeyObjectAttributes, KeyPresence, ProvedKeyObject},
};

/// Searches for the key of `version` anew, because a pinned handle outlives a destroyed key.
pub(crate) fn inspect(
    conn: &HsmConnection,
    session: &Session,
    config: &SealConfig,
    version: u32,
    hsm_config: &HsmConfig,
) -> Result<KeyInspection, HsmFault> {
    let record = config.key(version);
    let record = record.ok_or(HsmError::KeyUnknown { version })?;
    let inspection = |key, hmac| KeyInspection {
        token: Some(conn.token.clone()),
        key,
        hmac: record.hmac_label.as_ref().and(hmac),
    };
    let proved = |object| {
        KeyPresence::Proved(ProvedKeyObject {
            attributes: read_object_attributes(session, object),
            strength: read_judged_strength(conn, session, object),
        })
    };

    let (key, hmac) = match find::resolve_key(conn, config, record, hsm_config) {
        Ok(key) => {
            let handles = key.handles;
            return Ok(inspection(
                proved(handles.decrypt),
                handles.hmac.map(proved),
            ));
        }
        Err(HsmFault::Classified(HsmError::KeyForeign { .. })) => {
            (KeyPresence::Replaced, KeyPresence::Unproved)
        }
        Err(missing @ HsmFault::Classified(HsmError::KeyMissing { .. })) => {
            let siblings = config.keys().iter().filter(|key| key.version != version);
            let siblings: Vec<_> = siblings.collect();
            let by_id = SearchById::from_config(hsm_config);
            let KeySearchResult::Incomplete { has_key, has_hmac } =
                find::locate(session, record, by_id, &siblings)?
            else {
                return Err(missing);
            };
            let presence = |is_found| match is_found {
                true => KeyPresence::Unproved,
                false => KeyPresence::Missing,
            };
            (presence(has_key), presence(has_hmac))
        }
        Err(fault) => return Err(fault),
    };

    // A module that has lost its token or its login may find no key at all.
    if let Some(active) = conn.active_key() {
        find::resolve_key(conn, config, &active.record, hsm_config)?;
    }
    Ok(inspection(key, Some(hmac)))
}

pub(crate) fn read_object_attributes(
    session: &Session,
    object: ObjectHandle,
) -> KeyObjectAttributes {
    let flag = |attribute_type| read_flag(session, object, attribute_type);
    KeyObjectAttributes {
        sensitive: flag(AttributeType::Sensitive),
        always_sensitive: flag(AttributeType::AlwaysSensitive),
        extractable: flag(AttributeType::Extractable),
        never_extractable: flag(AttributeType::NeverExtractable),
        local: flag(AttributeType::Local),
    }
}

/// Like [`read_strength`], but `CKA_PRIVATE` does not count against a key whose token requires no
/// login. Such a token controls access in another way, and no other key on it would be better.
pub(crate) fn read_judged_strength(
    conn: &HsmConnection,
    session: &Session,
    object: ObjectHandle,
) -> KeyStrength {
    let mut strength = read_strength(session, object);
    strength.private = strength
        .private
        .filter(|is_private| *is_private || requires_login(conn));
    strength
}

/// Also true if the token does not respond, so that an error hides no weakness.
pub(crate) fn requires_login(conn: &HsmConnection) -> bool {
    let info = token_info(&conn.pkcs11, &conn.lib, conn.slot).ok();
    info.is_none_or(|info| info.login_required())
}

/// Reads the strength of a secret key, or of the private half of an RSA key.
pub(crate) fn read_strength(session: &Session, object: ObjectHandle) -> KeyStrength {
    let bits = |attribute_type| {
        let attribute = read_one(session, object, attribute_type)?;
        if let Attribute::ValueLen(bytes) = attribute {
            return u64::from(bytes).checked_mul(8);
        }
        let Attribute::Modulus(modulus) = attribute else {
            return None;
        };
        let significant = modulus.iter().skip_while(|byte| **byte == 0).count();
        u64::try_from(significant).ok()?.checked_mul(8)
    };
    let size_attributes = [AttributeType::ValueLen, AttributeType::Modulus];

    KeyStrength {
        // Some modules report a length of 0 for a sensitive key.
        bits: size_attributes
            .into_iter()
            .filter_map(bits)
            .find(|bits| *bits > 0),
        private: read_flag(session, object, AttributeType::Private),
        sensitive: read_flag(session, object, AttributeType::Sensitive),
    }
}

fn read_flag(
    session: &Session,
    object: ObjectHandle,
    attribute_type: AttributeType,
) -> Option<bool> {
    let (Attribute::Sensitive(value)
    | Attribute::AlwaysSensitive(value)
    | Attribute::Extractable(value)
    | Attribute::NeverExtractable(value)
    | Attribute::Private(value)
    | Attribute::Local(value)) = read_one(session, object, attribute_type)?
    else {
        return None;
    };
    Some(value)
}

/// Reads one attribute at a time, because some modules fail a whole template if they do not know
/// one of its attributes.
fn read_one(
    session: &Session,
    object: ObjectHandle,
    attribute_type: AttributeType,
) -> Option<Attribute> {
    busy::attributes(session, object, &[attribute_type])
        .ok()?
        .pop()
}

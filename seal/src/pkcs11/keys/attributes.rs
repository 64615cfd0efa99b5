//! Reads the attributes of a seal key, for the seal report.
//!
//! Invariant: an error makes an attribute unknown and is not a fault, so an attribute that the
//! module does not support causes no reconnect or login.

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::crypto::KeyHandles;
use crate::{capabilities::KeyStrength, report::KeyObjectAttributes};

/// The attributes of the decryption key, and of its HMAC key if it has one.
pub(crate) type SealKeyAttributes = (KeyObjectAttributes, Option<KeyObjectAttributes>);

pub(crate) fn read(session: &Session, key: &KeyHandles) -> SealKeyAttributes {
    let read_object = |object| read_object_attributes(session, object);
    (read_object(key.decrypt), key.hmac.map(read_object))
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

/// Reads the strength of a secret key, or of the private half of an RSA key.
pub(crate) fn read_strength(session: &Session, object: ObjectHandle) -> KeyStrength {
    let bits = |attribute_type| {
        let attribute = read_one(session, object, attribute_type)?;
        let bytes = if let Attribute::ValueLen(bytes) = attribute {
            u64::from(bytes)
        } else if let Attribute::Modulus(modulus) = attribute {
            u64::try_from(modulus.iter().skip_while(|byte| **byte == 0).count()).ok()?
        } else {
            return None;
        };
        bytes.checked_mul(8)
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
    session
        .get_attributes(object, &[attribute_type])
        .ok()?
        .pop()
}

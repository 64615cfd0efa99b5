//! Reads the attributes of a seal key, for the seal report.
//!
//! Invariant: an error makes an attribute unknown and is not a fault, so an attribute that the
//! module does not support causes no reconnect or login.

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::crypto::KeyHandles;
use crate::report::KeyObjectAttributes;

/// The attributes of the decryption key, and of its HMAC key if it has one.
pub(crate) type SealKeyAttributes = (KeyObjectAttributes, Option<KeyObjectAttributes>);

pub(crate) fn read(session: &Session, key: &KeyHandles) -> SealKeyAttributes {
    let read_object = |object| read_object_attributes(session, object);
    (read_object(key.decrypt), key.hmac.map(read_object))
}

fn read_object_attributes(session: &Session, object: ObjectHandle) -> KeyObjectAttributes {
    // Read one attribute at a time: some modules fail a whole template if they do not know one of
    // its attributes.
    let read_flag = |attribute_type| {
        let attributes = session.get_attributes(object, &[attribute_type]).ok()?;
        let (Attribute::Sensitive(value)
        | Attribute::AlwaysSensitive(value)
        | Attribute::Extractable(value)
        | Attribute::NeverExtractable(value)
        | Attribute::Local(value)) = attributes.first()?
        else {
            return None;
        };
        Some(*value)
    };
    KeyObjectAttributes {
        sensitive: read_flag(AttributeType::Sensitive),
        always_sensitive: read_flag(AttributeType::AlwaysSensitive),
        extractable: read_flag(AttributeType::Extractable),
        never_extractable: read_flag(AttributeType::NeverExtractable),
        local: read_flag(AttributeType::Local),
    }
}

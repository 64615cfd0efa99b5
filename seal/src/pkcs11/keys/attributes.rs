//! Reads the attributes of a seal key, for the seal report.
//!
//! Invariant: an error makes an attribute unknown and is no fault, so a report never causes a reconnect or a login.

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::crypto::KeyHandles;
use crate::report::Attributes;

/// Of the key that decrypts, and of its HMAC key if it has one.
pub(crate) type KeyAttributes = (Attributes, Option<Attributes>);

pub(crate) fn read(session: &Session, key: &KeyHandles) -> KeyAttributes {
    let of = |object| of_object(session, object);
    (of(key.decrypt), key.hmac.map(of))
}

fn of_object(session: &Session, object: ObjectHandle) -> Attributes {
    // One at a time: some modules fail a whole template for one attribute that they do not know.
    let flag = |wanted| {
        let found = session.get_attributes(object, &[wanted]).ok()?;
        let (Attribute::Sensitive(value)
        | Attribute::AlwaysSensitive(value)
        | Attribute::Extractable(value)
        | Attribute::NeverExtractable(value)
        | Attribute::Local(value)) = found.first()?
        else {
            return None;
        };
        Some(*value)
    };
    Attributes {
        sensitive: flag(AttributeType::Sensitive),
        always_sensitive: flag(AttributeType::AlwaysSensitive),
        extractable: flag(AttributeType::Extractable),
        never_extractable: flag(AttributeType::NeverExtractable),
        local: flag(AttributeType::Local),
    }
}

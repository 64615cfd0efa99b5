//! Strict decoding of stored JSON records.
//!
//! A field that this build does not know was written by a newer one and may be a restriction.
//! Ignoring it would fail open, and the next update would erase it, so the record is rejected
//! instead. Requests are not decoded here: see [`fields`](crate::fields).
//!
//! Invariants
//! - The error contains nothing from the record, not even a field's name, because the keys of a map
//!   are user data.
//! - Serde's attributes `flatten`, `untagged` and `tag` buffer their input, which hides unknown
//!   fields from this decoder. A test in `node/schema` rejects them in stored types.

use serde::de::DeserializeOwned;

/// Why a stored record was rejected. The caller adds the kind of record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Not JSON of the expected type. An enum variant of a newer version ends up here too.
    #[error("the record is malformed")]
    Malformed,
    /// Valid, except for a field that this version does not know.
    #[error("the record has a field that this version does not know")]
    UnknownField,
}

/// Decodes a stored JSON record, and rejects it if it has an unknown field at any depth.
pub fn decode<T: DeserializeOwned>(stored: &[u8]) -> Result<T, RecordError> {
    let mut json = serde_json::Deserializer::from_slice(stored);
    let mut has_unknown_field = false;
    // One callback type for all records, so that the code for the types they share is generated
    // once.
    let on_unknown: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |_| has_unknown_field = true;
    let record = serde_ignored::deserialize(&mut json, on_unknown);
    match (record, json.end()) {
        (Ok(_), Ok(())) if has_unknown_field => Err(RecordError::UnknownField),
        (Ok(record), Ok(())) => Ok(record),
        (Err(_), _) | (_, Err(_)) => Err(RecordError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde::{Deserialize, Serialize};
    use serde_json::{Value, json};

    use super::*;
    use crate::{Seconds, Secret};

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Limit {
        #[serde(rename(serialize = "max_ttl"), alias = "max_ttl")]
        ttl: Seconds,
    }

    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Usage {
        Sign,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Source {
        Inline { limit: Limit },
        Named(Limit),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Role {
        secret: Secret,
        rate: f64,
        optional: Option<Limit>,
        list: Vec<Source>,
        by_number: BTreeMap<u32, Limit>,
        by_usage: BTreeMap<Usage, Limit>,
        by_seconds: BTreeMap<Seconds, bool>,
        networks: BTreeSet<ipnet::IpNet>,
        user_data: Value,
    }

    fn stored() -> Value {
        let limit = json!({ "max_ttl": 5 });
        json!({
            "secret": "s",
            "rate": 0.5,
            "optional": limit,
            "list": [{ "Inline": { "limit": limit } }, { "Named": limit }],
            "by_number": { "7": limit },
            "by_usage": { "Sign": limit },
            "by_seconds": { "60": true },
            "networks": ["10.0.0.0/8"],
            "user_data": { "any": [1.25, { "name": null }], "large": u128::MAX },
        })
    }

    fn role(stored: &Value) -> Result<Role, RecordError> {
        decode(stored.to_string().as_bytes())
    }

    #[test]
    fn what_was_encoded_decodes_unchanged() {
        let role = role(&stored()).unwrap();
        assert_eq!(serde_json::to_value(role).unwrap(), stored());
    }

    #[test]
    fn an_unknown_field_is_refused_at_any_depth() {
        for pointer in [
            "",
            "/optional",
            "/list/0/Inline",
            "/list/0/Inline/limit",
            "/list/1/Named",
            "/by_number/7",
            "/by_usage/Sign",
        ] {
            for value in [json!(null), json!(["10.0.0.1"])] {
                let mut stored = stored();
                stored.pointer_mut(pointer).unwrap()["newer"] = value;
                assert_eq!(role(&stored), Err(RecordError::UnknownField), "{pointer}");
            }
        }
    }

    #[test]
    fn malformed_json_and_unknown_variants_are_refused() {
        for stored in ["", "{", "{} x", r#"{"max_ttl":"a"}"#, "[1,2]"] {
            let limit = decode::<Limit>(stored.as_bytes());
            assert_eq!(limit, Err(RecordError::Malformed), "{stored}");
        }
        assert_eq!(decode::<Usage>(br#""Newer""#), Err(RecordError::Malformed));
    }
}

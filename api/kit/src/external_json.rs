//! Decodes JSON that another service or its tools wrote. Many of them write `null` for a member
//! that has no value.
//!
//! Invariants
//! - A struct's member that is `null` is absent: an optional one gets its default, and a required
//!   one is an error. So `null` never passes a check that omitting the member would fail.
//! - Maps and lists keep their `null`s, because the presence of a key, such as a label, may matter.

use serde::{
    Deserializer,
    de::{
        DeserializeOwned, IntoDeserializer, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
};
use serde_json::{Error, Value};

use crate::fields::wipe;

/// Decodes `json`, which may begin with a byte order mark.
///
/// # Errors
/// It is not JSON of this type. The message may quote a value.
pub fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    let mut value = parse(json)?;
    let decoded = T::deserialize(NullAsAbsent(&value));
    wipe(&mut value);
    decoded
}

fn parse(json: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json))
}

struct NullAsAbsent<'v>(&'v Value);

impl<'v> IntoDeserializer<'v, Error> for NullAsAbsent<'v> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'v> Deserializer<'v> for NullAsAbsent<'v> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'v>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                SeqDeserializer::new(items.iter().map(Self)).deserialize_any(visitor)
            }
            Value::Object(members) => visit_members(members.iter(), visitor),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                self.0.deserialize_any(visitor)
            }
        }
    }

    fn deserialize_struct<V: Visitor<'v>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Value::Object(members) = self.0 else {
            return Err(serde::de::Error::custom("expected an object"));
        };
        visit_members(
            members.iter().filter(|(_, value)| !value.is_null()),
            visitor,
        )
    }

    fn deserialize_option<V: Visitor<'v>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'v>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'v>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'v>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

fn visit_members<'v, V: Visitor<'v>>(
    members: impl Iterator<Item = (&'v String, &'v Value)>,
    visitor: V,
) -> Result<V::Value, Error> {
    let members = members.map(|(name, value)| (name.as_str(), NullAsAbsent(value)));
    visitor.visit_map(MapDeserializer::new(members))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;
    use crate::fields::StringMap;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Group {
        id: u64,
        #[serde(default)]
        labels: StringMap,
        #[serde(default)]
        children: Vec<Self>,
        parent: Option<Box<Self>>,
    }

    #[test]
    fn a_null_member_is_absent_at_any_depth() {
        let nulls = br#"{"id": 1, "labels": null, "parent": {"id": 2, "children": null},
            "children": [{"id": 3, "labels": null, "parent": null}]}"#;
        let absent = br#"{"id": 1, "parent": {"id": 2}, "children": [{"id": 3}]}"#;
        let expected: Group = serde_json::from_slice(absent).unwrap();
        assert_eq!(decode::<Group>(nulls).unwrap(), expected);
    }

    #[test]
    fn null_replaces_no_required_member_map_value_or_list_item() {
        for json in [
            "null",
            r#"{"id": null}"#,
            r#"{"id": 1, "labels": {"blocked": null}}"#,
            r#"{"id": 1, "children": [null]}"#,
        ] {
            assert!(decode::<Group>(json.as_bytes()).is_err(), "{json}");
        }
    }

    #[test]
    fn an_untyped_value_loses_only_its_byte_order_mark() {
        let json = r#"{"a":null,"b":[null,-1,1.50,123456789012345678901234567890]}"#;
        let value: Value = decode(format!("\u{feff}{json}\r").as_bytes()).unwrap();
        assert_eq!(value.to_string(), json);
    }
}

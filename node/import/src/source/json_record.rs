//! A JSON record of the source whose fields are taken out one by one, so that
//! [`JsonRecord::into_request`] can detect any that was not handled.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use strongroom_kit::{RequestFields, fields::wipe};

use super::time;
use crate::error::ConversionError;

/// Vault's token types, indexed by their stored number.
const TOKEN_TYPES: [&str; 5] = [
    "default",
    "service",
    "batch",
    "default-service",
    "default-batch",
];

/// A stored JSON object, and the request fields that are built from it. What remains of both is
/// wiped on drop.
///
/// In a list of mappings, `"stored"` keeps the stored name in the request, and `"Stored=field"`
/// renames it to `field`. A field that is absent or `null` is not sent.
#[derive(Default)]
pub(crate) struct JsonRecord {
    stored: Map<String, Value>,
    request: Map<String, Value>,
}

impl Drop for JsonRecord {
    fn drop(&mut self) {
        self.stored.values_mut().for_each(wipe);
        self.request.values_mut().for_each(wipe);
    }
}

/// Whether `value` is Go's zero value of its type. An object counts as zero if all its fields do.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty() || text == "0001-01-01T00:00:00Z",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

fn split_field_mapping(mapping: &str) -> (&str, &str) {
    mapping.split_once('=').unwrap_or((mapping, mapping))
}

fn unexpected_type(name: &str) -> ConversionError {
    ConversionError::Skipped(format!(
        "the field {name} has an unexpected type; write the object again in the source"
    ))
}

impl From<Map<String, Value>> for JsonRecord {
    fn from(stored: Map<String, Value>) -> Self {
        Self {
            stored,
            request: Map::new(),
        }
    }
}

impl JsonRecord {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, ConversionError> {
        Ok(Self::from(serde_json::from_slice::<Map<_, _>>(json)?))
    }

    /// Returns a stored field without taking it, or `None` if it is absent, `null` or already
    /// taken.
    pub(crate) fn peek(&self, name: &str) -> Option<&Value> {
        self.stored.get(name).filter(|value| !value.is_null())
    }

    /// Takes a field; `None` if it is absent or `null`.
    pub(crate) fn take_optional<T: DeserializeOwned>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ConversionError> {
        let value = self.stored.remove(name).filter(|value| !value.is_null());
        let value = value.map(serde_json::from_value).transpose();
        value.map_err(|_| unexpected_type(name))
    }

    /// Takes a field, or the default if it is absent or `null`.
    pub(crate) fn take<T: DeserializeOwned + Default>(
        &mut self,
        name: &str,
    ) -> Result<T, ConversionError> {
        Ok(self.take_optional(name)?.unwrap_or_default())
    }

    /// Takes a text that must not be empty.
    pub(crate) fn take_required(&mut self, name: &str) -> Result<String, ConversionError> {
        let value = self
            .take_optional::<String>(name)?
            .filter(|text| !text.is_empty());
        value.ok_or_else(|| ConversionError::Skipped(format!("it has no {name}")))
    }

    /// Replaces a nested object with its fields.
    pub(crate) fn flatten(&mut self, name: &str) -> Result<(), ConversionError> {
        let fields: Map<String, Value> = self.take(name)?;
        self.stored.extend(fields);
        Ok(())
    }

    /// Takes a nested object.
    pub(crate) fn take_object(&mut self, name: &str) -> Result<Self, ConversionError> {
        Ok(Self::from(self.take::<Map<_, _>>(name)?))
    }

    /// Takes a duration in nanoseconds, as seconds.
    pub(crate) fn take_seconds(&mut self, name: &str) -> Result<u64, ConversionError> {
        Ok(time::nanos_to_seconds(self.take(name)?))
    }

    /// Takes an RFC 3339 time, as milliseconds since the Unix epoch; 0 if it is not set.
    pub(crate) fn take_unix_ms(&mut self, name: &str) -> Result<u64, ConversionError> {
        time::parse_unix_ms(&self.take::<String>(name)?)
    }

    /// Sets a request field.
    pub(crate) fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.request.insert(field.to_owned(), value.into());
    }

    /// Moves fields to the request as they are. Use it where a zero value differs from the default.
    pub(crate) fn copy(&mut self, mappings: &[&str]) {
        self.copy_if(mappings, |value| !value.is_null());
    }

    /// Moves fields to the request, unless they have their zero value.
    pub(crate) fn copy_nonzero(&mut self, mappings: &[&str]) {
        self.copy_if(mappings, |value| !is_zero(value) || is_map_with_keys(value));
    }

    fn copy_if(&mut self, mappings: &[&str], is_sent: fn(&Value) -> bool) {
        for (name, field) in mappings.iter().map(|mapping| split_field_mapping(mapping)) {
            if let Some(value) = self.stored.remove(name).filter(is_sent) {
                self.set(field, value);
            }
        }
    }

    /// Moves durations in nanoseconds to the request as seconds, unless they are 0.
    pub(crate) fn copy_durations(&mut self, mappings: &[&str]) -> Result<(), ConversionError> {
        for (name, field) in mappings.iter().map(|mapping| split_field_mapping(mapping)) {
            let seconds = self.take_seconds(name)?;
            if seconds != 0 {
                self.set(field, seconds);
            }
        }
        Ok(())
    }

    /// Moves the `token_*` fields and `alias_metadata`, which all auth methods and token roles
    /// have, unless they have their zero value.
    pub(crate) fn copy_token_settings(&mut self) -> Result<(), ConversionError> {
        self.copy_nonzero(&[
            "alias_metadata",
            "token_bound_cidrs",
            "token_no_default_policy",
            "token_num_uses",
            "token_policies",
        ]);
        self.copy_durations(&[
            "token_explicit_max_ttl",
            "token_max_ttl",
            "token_period",
            "token_ttl",
        ])?;
        let token_type = self.take_token_type()?;
        if token_type != "default" {
            self.set("token_type", token_type);
        }
        Ok(())
    }

    /// Takes `token_type`: a number, or a name in records from before Vault 1.2.
    pub(crate) fn take_token_type(&mut self) -> Result<&'static str, ConversionError> {
        let stored: Value = self.take("token_type")?;
        if is_zero(&stored) {
            return Ok("default");
        }
        let mut types = TOKEN_TYPES.into_iter().zip(0_u64..);
        let found = types.find(|(name, number)| stored == *name || stored == *number);
        found
            .map(|(name, _)| name)
            .ok_or_else(|| unexpected_type("token_type"))
    }

    /// Drops fields that are known to be unneeded.
    pub(crate) fn ignore(&mut self, names: &[&str]) {
        for mut value in names.iter().filter_map(|name| self.stored.remove(*name)) {
            wipe(&mut value);
        }
    }

    /// Fails if a stored field that was not taken has a nonzero value. For a record that is not
    /// converted to a request.
    pub(crate) fn reject_unhandled_fields(self) -> Result<(), ConversionError> {
        self.into_request().map(drop)
    }

    /// Returns the request fields. Fails if a stored field that was not taken has a nonzero value,
    /// because it may be a restriction.
    pub(crate) fn into_request(mut self) -> Result<RequestFields, ConversionError> {
        let unhandled = self.stored.iter().filter(|(_, value)| !is_zero(value));
        let unhandled: Vec<_> = unhandled.map(|(name, _)| name.as_str()).collect();
        if unhandled.is_empty() {
            return Ok(RequestFields::from(std::mem::take(&mut self.request)));
        }
        Err(ConversionError::Skipped(format!(
            "it has settings that are not supported: {}",
            unhandled.join(", ")
        )))
    }
}

/// Whether `value` is a map with at least one key. Keys may be significant even if their values are
/// empty.
fn is_map_with_keys(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| !fields.is_empty())
}

#[cfg(test)]
mod tests {
    use super::JsonRecord;

    #[test]
    fn a_token_type_is_a_number_or_a_name() {
        for (stored, expected) in [
            ("null", Some("default")),
            (r#""""#, Some("default")),
            (r#""default""#, Some("default")),
            (r#""default-batch""#, Some("default-batch")),
            ("2", Some("batch")),
            ("5", None),
            (r#""other""#, None),
        ] {
            let json = format!(r#"{{"token_type":{stored}}}"#);
            let mut record = JsonRecord::parse(json.as_bytes()).unwrap();
            assert_eq!(record.take_token_type().ok(), expected, "{stored}");
        }
    }
}

//! Decodes request fields into a handler's parameter struct, as leniently as Vault does.
//!
//! The decoder does the type coercion, so fields have plain types: `"5"` is accepted for a `u64`,
//! `1` for a `bool`, `7` for a `String` and `"a,b"` for a `Vec<String>`. Errors never quote a
//! value, because it may be a secret.
//!
//! `null` is an empty list, an empty map or `false`, as in Vault: Go clients encode a nil slice
//! that way. In a [`PartialUpdate`] it is also an empty string or 0. For any other type, durations
//! and secrets included, and inside a nested struct, the field counts as not sent.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
    fmt::Display,
    marker::PhantomData,
    ops::Deref,
    str::FromStr,
};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        DeserializeOwned, Error as _, Expected, IntoDeserializer, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Map, Value};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::{Failure, duration};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::fields::*;

/// The fields of a request's body or query, as the client sent them. Never printed. String values
/// are wiped on drop; names and numbers are not.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RequestFields(Map<String, Value>);

impl From<Map<String, Value>> for RequestFields {
    fn from(fields: Map<String, Value>) -> Self {
        Self(fields)
    }
}

/// Whether hashing or decoding `values` inline would delay other requests. Stops counting at the
/// threshold.
fn are_large<'v>(mut values: impl Iterator<Item = &'v Value>) -> bool {
    /// The fixed cost of a value, expressed as the number of bytes that take as long to hash.
    const VALUE_OVERHEAD_BYTES: usize = 512;
    fn exceeds(value: &Value, bytes: &mut usize) -> bool {
        *bytes += VALUE_OVERHEAD_BYTES + value.as_str().map_or(0, str::len);
        *bytes > crate::cpu_pool::MAX_INLINE_BYTES
            || match value {
                Value::Array(items) => items.iter().any(|item| exceeds(item, bytes)),
                Value::Object(fields) => fields.values().any(|field| exceeds(field, bytes)),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
            }
    }
    let mut bytes = 0;
    values.any(|value| exceeds(value, &mut bytes))
}

/// Like [`RequestFields::is_large`], for raw fields.
pub(crate) fn is_large(raw_fields: &[RawField<'_>]) -> bool {
    are_large(raw_fields.iter().filter_map(|field| match field.value {
        RawFieldValue::Json(value) => Some(value),
        RawFieldValue::Path(_)
        | RawFieldValue::Text(_)
        | RawFieldValue::NullAsEmptyValue
        | RawFieldValue::NullAsAbsent => None,
    }))
}

impl RequestFields {
    /// Whether hashing or decoding the fields inline would delay other requests.
    #[must_use]
    pub fn is_large(&self) -> bool {
        are_large(self.0.values())
    }

    /// Rejects a request that sets a field of Vault's which is not implemented, and which would be
    /// unsafe to ignore. An empty, `false` or zero value is accepted, because clients send those
    /// for settings that they do not use.
    pub fn reject_unsupported(&self, is_unsupported: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let is_set = |value: &Value| match value {
            Value::Null => false,
            Value::Bool(flag) => *flag,
            Value::Number(number) => number.as_u64() != Some(0),
            Value::String(text) => !matches!(text.as_str(), "" | "false" | "0" | "0s"),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
        };
        let mut fields = self.0.iter();
        match fields.find(|(name, value)| is_unsupported(name) && is_set(value)) {
            Some((name, _)) => Err(Failure::BadRequest(format!("{name} is not supported"))),
            None => Ok(()),
        }
    }
}

impl Deref for RequestFields {
    type Target = Map<String, Value>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl fmt::Debug for RequestFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} fields", self.0.len())
    }
}

impl Drop for RequestFields {
    fn drop(&mut self) {
        self.0.values_mut().for_each(wipe);
    }
}

/// Wipes the strings in `value`. The JSON parser has bounded the recursion depth.
pub fn wipe(value: &mut Value) {
    match value {
        Value::String(text) => wipe_text(text),
        Value::Array(items) => items.iter_mut().for_each(wipe),
        Value::Object(fields) => fields.values_mut().for_each(wipe),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Clears the string first: `zeroize` wipes the contents byte by byte, but spare capacity as one
/// block, which is faster.
fn wipe_text(text: &mut String) {
    text.clear();
    text.zeroize();
}

/// A request field that has not been decoded yet.
#[derive(Clone)]
pub struct RawField<'a> {
    name: Cow<'a, str>,
    value: RawFieldValue<'a>,
}

#[derive(Clone)]
enum RawFieldValue<'a> {
    /// A path parameter. It is not reported as unknown if the handler does not declare it.
    Path(&'a str),
    Json(&'a Value),
    /// An item of a list, or the value of a `name=value`.
    Text(Cow<'a, str>),
    /// A `null` that also stands for an empty string or 0.
    NullAsEmptyValue,
    /// A `null` that stands for no value, whatever the type.
    NullAsAbsent,
}

impl<'a> RawField<'a> {
    /// Creates a field from a path parameter.
    #[must_use]
    pub fn from_path(name: &'a str, value: &'a str) -> Self {
        Self {
            name: name.into(),
            value: RawFieldValue::Path(value),
        }
    }

    /// Creates a field from the body or the query.
    #[must_use]
    pub fn from_json(name: &'a str, value: &'a Value) -> Self {
        Self {
            name: name.into(),
            value: RawFieldValue::Json(value),
        }
    }

    /// Creates a field from data that this server has stored, where `null` means `None`.
    pub(crate) fn from_stored(name: &'a str, value: &'a Value) -> Self {
        Self::from_json(name, value).null_as(RawFieldValue::NullAsAbsent)
    }
}

/// The parameter type of a handler: `()`, a struct of request fields, a [`PartialUpdate`] of such a
/// struct, or [`UntypedParams`].
pub trait Params: Send + Sized + 'static {
    /// The type whose JSON Schema documents the accepted fields.
    type Fields: JsonSchema;

    /// Decodes the parameters. If a field occurs twice, the first value wins. The names of
    /// unrecognized fields are appended to `unknown_fields`.
    fn take(raw_fields: &[RawField<'_>], unknown_fields: &mut Vec<String>)
    -> Result<Self, Failure>;
}

impl<A: DeserializeOwned + JsonSchema + Send + 'static> Params for A {
    type Fields = A;

    fn take(
        raw_fields: &[RawField<'_>],
        unknown_fields: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        decode_struct(raw_fields, unknown_fields)
    }
}

fn decode_struct<T: DeserializeOwned>(
    raw_fields: &[RawField<'_>],
    unknown_fields: &mut Vec<String>,
) -> Result<T, Failure> {
    match T::deserialize(StructDeserializer {
        raw_fields,
        unknown_fields,
        accepts_null: accepts_null::<T>,
    }) {
        Ok(decoded) => Ok(decoded),
        Err(error) => Err(Failure::BadRequest(error.to_string())),
    }
}

/// Whether the type of this field of `T` has a value for `null`. Serde reveals a field's type only
/// by decoding it.
fn accepts_null<T: DeserializeOwned>(field: &RawField<'_>) -> bool {
    decodes_single_field(field, |deserializer| T::deserialize(deserializer).err())
}

/// The part of [`accepts_null`] that is not generic. `decode_error` decodes the struct, and returns
/// its error.
fn decodes_single_field(
    field: &RawField<'_>,
    decode_error: fn(StructDeserializer<'_, '_>) -> Option<FieldDecodeError>,
) -> bool {
    let deserializer = StructDeserializer {
        raw_fields: std::slice::from_ref(field),
        unknown_fields: &mut Vec::new(),
        accepts_null: |_| true,
    };
    // Serde reports other fields as missing only after it has accepted this one.
    decode_error(deserializer)
        .is_none_or(|FieldDecodeError(kind)| matches!(kind, FieldErrorKind::Missing(_)))
}

/// A `deserialize_with` function for a list where `null` must mean "not sent" instead of an empty
/// list.
pub fn ignore_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    struct IgnoreNull<T>(T);
    IgnoreNull::deserialize(deserializer).map(|IgnoreNull(value)| value)
}

/// A `deserialize_with` function for a string or number outside a [`PartialUpdate`] where `null`
/// must mean an empty string or 0.
pub fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    struct NullAsEmpty<T>(T);
    NullAsEmpty::deserialize(deserializer).map(|NullAsEmpty(value)| value)
}

/// A `deserialize_with` function for a map that also accepts `a=1,b=2` as two entries. Vault
/// accepts no string for such a field.
pub fn comma_pairs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<StringMap, D::Error> {
    #[derive(Deserialize)]
    struct CommaPairs(StringMap);
    CommaPairs::deserialize(deserializer).map(|CommaPairs(pairs)| pairs)
}

/// New values for some fields of a `T`. Fields that were not sent keep their values, as in most of
/// Vault's write endpoints.
pub struct PartialUpdate<T> {
    /// The first path parameter, or empty if the path has none.
    pub name: String,
    values: UpdatedFields,
    marker: PhantomData<fn() -> T>,
}

/// The part of a [`PartialUpdate`] that does not depend on its type, so that its code is compiled
/// once.
struct UpdatedFields {
    fields: RequestFields,
    /// The fields that were sent. Those that the type omits when they are empty may be missing from
    /// `fields`.
    sent_names: BTreeSet<String>,
}

/// Decodes raw fields into the target struct and serializes that again, which yields the values in
/// canonical form.
type NormalizeFn = fn(&[RawField<'_>], &mut Vec<String>) -> Result<Map<String, Value>, Failure>;

impl<T: Serialize + DeserializeOwned + JsonSchema + 'static> Params for PartialUpdate<T> {
    type Fields = T;

    fn take(
        raw_fields: &[RawField<'_>],
        unknown_fields: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let normalize: NormalizeFn = |raw_fields, unknown_fields| {
            to_object(&decode_struct::<T>(raw_fields, unknown_fields)?)
        };
        let (name, values) =
            UpdatedFields::decode(raw_fields, unknown_fields, normalize, accepts_null::<T>)?;
        Ok(Self {
            name,
            values,
            marker: PhantomData,
        })
    }
}

impl UpdatedFields {
    /// Returns the first path parameter and the updated fields.
    fn decode(
        raw_fields: &[RawField<'_>],
        unknown_fields: &mut Vec<String>,
        normalize: NormalizeFn,
        accepts_null: AcceptsNullFn,
    ) -> Result<(String, Self), Failure> {
        let raw_fields = raw_fields
            .iter()
            .map(|field| field.clone().null_as(RawFieldValue::NullAsEmptyValue));
        let raw_fields: Vec<_> = raw_fields.collect();
        let mut fields = normalize(&raw_fields, unknown_fields)?;
        let names = accepted_field_names(&raw_fields, unknown_fields, accepts_null);
        fields.retain(|name, _| names.contains(name));
        let name_field = raw_fields.iter().find(|field| field.is_in_path());
        let name = name_field.and_then(|field| field.text(&"a name").ok());
        let values = Self {
            fields: fields.into(),
            sent_names: names,
        };
        Ok((name.unwrap_or_default().into_owned(), values))
    }

    fn apply_to(&self, mut old: Map<String, Value>) -> Map<String, Value> {
        old.retain(|name, _| !self.sent_names.contains(name));
        old.extend(self.fields.0.clone());
        old
    }
}

/// The names of the body fields that supplied a value to the struct.
fn accepted_field_names(
    raw_fields: &[RawField<'_>],
    unknown_fields: &[String],
    accepts_null: AcceptsNullFn,
) -> BTreeSet<String> {
    let unknown_fields: BTreeSet<_> = unknown_fields.iter().map(String::as_str).collect();
    let recognized = raw_fields
        .iter()
        .filter(|field| !field.is_in_path() && !unknown_fields.contains(&*field.name));
    let accepted = recognized.filter(|field| field.counts_as_sent(accepts_null));
    accepted.map(|field| field.name.to_string()).collect()
}

impl<T: Serialize + DeserializeOwned + Default> PartialUpdate<T> {
    /// Returns `old` with the update applied. If `old` is `None`, the update is applied to
    /// `T::default()`.
    pub fn apply_to(&self, old: Option<T>) -> Result<T, Failure> {
        let old = to_object(&old.unwrap_or_default())?;
        from_object(self.values.apply_to(old))
    }

    /// Whether the field was sent.
    #[must_use]
    pub fn has_field(&self, field: &str) -> bool {
        self.values.sent_names.contains(field)
    }

    /// Reconciles a renamed field with its old name, which is still accepted and is returned in
    /// responses if the last update used it. Each argument is a field's name and its value in the
    /// result of [`PartialUpdate::apply_to`].
    pub fn sync_renamed_field<V: Clone>(
        &self,
        (old_name, old_value): (&str, &mut Option<V>),
        (new_name, new_value): (&str, &mut V),
    ) {
        if self.has_field(new_name) {
            *old_value = None;
        } else if self.has_field(old_name)
            && let Some(value) = old_value
        {
            *new_value = value.clone();
        }
    }
}

/// Serializes a struct to a JSON object.
pub fn to_object(value: &impl Serialize) -> Result<Map<String, Value>, Failure> {
    expect_object(serde_json::to_value(value))
}

fn expect_object(value: serde_json::Result<Value>) -> Result<Map<String, Value>, Failure> {
    match value {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) | Err(_) => Err(Failure::Internal("a value is not a JSON object".to_owned())),
    }
}

/// Deserializes a struct from a JSON object. The inverse of [`to_object`].
pub fn from_object<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, Failure> {
    serde_json::from_value(Value::Object(fields))
        .map_err(|_| Failure::Internal("the fields do not match the expected type".to_owned()))
}

/// Decodes only the path parameters, as a `P`. Use it for a handler that stores the body verbatim
/// or validates it itself, and reads it from [`Request::fields`](crate::Request::fields). `T` only
/// documents the accepted fields.
pub struct UntypedParams<P = (), T = Map<String, Value>> {
    /// The path parameters.
    pub path: P,
    marker: PhantomData<fn() -> T>,
}

impl<P: DeserializeOwned + Send + 'static, T: JsonSchema + 'static> Params for UntypedParams<P, T> {
    type Fields = T;

    fn take(raw_fields: &[RawField<'_>], _unknown: &mut Vec<String>) -> Result<Self, Failure> {
        Ok(Self {
            path: decode_struct(&path_fields(raw_fields), &mut Vec::new())?,
            marker: PhantomData,
        })
    }
}

fn path_fields<'a>(raw_fields: &[RawField<'a>]) -> Vec<RawField<'a>> {
    let path = raw_fields.iter().filter(|field| field.is_in_path());
    path.cloned().collect()
}

/// Why a field cannot be decoded. It never contains the value: serde's own messages are discarded.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct FieldDecodeError(FieldErrorKind);

#[derive(Debug, thiserror::Error)]
enum FieldErrorKind {
    #[error("missing {0}")]
    Missing(&'static str),
    #[error(
        "Field validation failed: error converting input for field \"{name}\": expected {expected}"
    )]
    WrongType { name: String, expected: String },
    #[error("a field has an invalid value")]
    InvalidValue,
}

impl serde::de::Error for FieldDecodeError {
    fn custom<T: Display>(_: T) -> Self {
        Self(FieldErrorKind::InvalidValue)
    }

    fn missing_field(name: &'static str) -> Self {
        Self(FieldErrorKind::Missing(name))
    }
}

type StaticFieldNames = &'static [&'static str];
/// See [`accepts_null`].
type AcceptsNullFn = fn(&RawField<'_>) -> bool;

/// Deserializes a list of raw fields into one struct.
struct StructDeserializer<'f, 'a> {
    raw_fields: &'f [RawField<'a>],
    /// Receives the names of the fields that the struct does not have.
    unknown_fields: &'f mut Vec<String>,
    accepts_null: AcceptsNullFn,
}

impl<'a> StructDeserializer<'_, 'a> {
    /// Returns the first value of each known field, and records the unknown fields. Separate from
    /// its generic caller, which is compiled once per struct.
    fn select_fields(
        self,
        field_names: StaticFieldNames,
    ) -> std::vec::IntoIter<(Cow<'a, str>, RawField<'a>)> {
        let Self {
            raw_fields,
            unknown_fields,
            accepts_null,
        } = self;
        let mut selected: Vec<(_, RawField<'a>)> = Vec::with_capacity(raw_fields.len());
        for field in raw_fields {
            if !field_names.contains(&&*field.name) {
                if !field.is_in_path() {
                    unknown_fields.push(field.name.to_string());
                }
            } else if field.counts_as_sent(accepts_null)
                && !selected
                    .iter()
                    .any(|(selected_name, _)| *selected_name == field.name)
            {
                selected.push((field.name.clone(), field.clone()));
            }
        }
        selected.into_iter()
    }
}

impl<'de> Deserializer<'de> for StructDeserializer<'_, 'de> {
    type Error = FieldDecodeError;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        field_names: StaticFieldNames,
        visitor: V,
    ) -> Result<V::Value, FieldDecodeError> {
        visitor.visit_map(MapDeserializer::new(self.select_fields(field_names)))
    }

    /// Handles the parameter type `()`, for which every body field is unknown.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        let fields = self.raw_fields.iter().filter(|field| !field.is_in_path());
        self.unknown_fields
            .extend(fields.map(|field| field.name.to_string()));
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'a> RawField<'a> {
    fn is_null(&self) -> bool {
        matches!(
            self.value,
            RawFieldValue::Json(Value::Null) | RawFieldValue::NullAsEmptyValue
        )
    }

    /// Replaces a `null` by `value`, which says how to interpret it.
    fn null_as(self, value: RawFieldValue<'a>) -> Self {
        if self.is_null() {
            Self { value, ..self }
        } else {
            self
        }
    }

    /// Whether the field counts as sent.
    fn counts_as_sent(&self, accepts_null: AcceptsNullFn) -> bool {
        !matches!(self.value, RawFieldValue::NullAsAbsent)
            && (!self.is_null() || accepts_null(self))
    }

    fn is_in_path(&self) -> bool {
        matches!(self.value, RawFieldValue::Path(_))
    }

    fn type_error(&self, expected: &dyn Expected) -> FieldDecodeError {
        FieldDecodeError(FieldErrorKind::WrongType {
            name: self.name.to_string(),
            expected: expected.to_string(),
        })
    }

    /// Converts a string, number or boolean to text.
    fn text(&self, expected: &dyn Expected) -> Result<Cow<'a, str>, FieldDecodeError> {
        match &self.value {
            RawFieldValue::Text(text) => Ok(text.clone()),
            RawFieldValue::Path(text) => Ok((*text).into()),
            RawFieldValue::Json(Value::String(text)) => Ok(text.as_str().into()),
            RawFieldValue::Json(Value::Number(number)) => Ok(number.to_string().into()),
            RawFieldValue::Json(Value::Bool(flag)) => {
                Ok((if *flag { "true" } else { "false" }).into())
            }
            RawFieldValue::NullAsEmptyValue => Ok("".into()),
            RawFieldValue::Json(Value::Null | Value::Array(_) | Value::Object(_))
            | RawFieldValue::NullAsAbsent => Err(self.type_error(expected)),
        }
    }

    fn number<T: FromStr + Default>(&self) -> Result<T, FieldDecodeError> {
        let text = self.text(&"a number")?;
        match text.trim() {
            "" => Ok(T::default()),
            text => text.parse().map_err(|_| self.type_error(&"a number")),
        }
    }

    fn with_value(&self, value: RawFieldValue<'a>) -> Self {
        Self {
            name: self.name.clone(),
            value,
        }
    }

    /// The entries of a map: an object, `name=value`, or an array of either. As in Vault, a comma
    /// in a value is part of it.
    fn map_entries(&self, expected: &dyn Expected) -> Result<Vec<Self>, FieldDecodeError> {
        if self.is_null() {
            return Ok(Vec::new());
        }
        if let RawFieldValue::Json(Value::Object(fields)) = self.value {
            return Ok(fields
                .iter()
                .map(|(name, value)| RawField::from_json(name, value))
                .collect());
        }
        if let RawFieldValue::Json(Value::Array(items)) = self.value {
            let items = items.iter().map(|item| {
                self.with_value(RawFieldValue::Json(item))
                    .map_entries(expected)
            });
            return Ok(items.collect::<Result<Vec<_>, _>>()?.concat());
        }

        let text = self.text(expected)?;
        if text.trim().is_empty() {
            return Ok(Vec::new());
        }
        let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = pair.ok_or_else(|| self.type_error(expected))?;
        Ok(vec![Self {
            name: name.to_owned().into(),
            value: RawFieldValue::Text(value.to_owned().into()),
        }])
    }

    /// The items of an array or of a comma-separated string, each trimmed.
    fn list_items(&self, expected: &dyn Expected) -> Result<Vec<Self>, FieldDecodeError> {
        if self.is_null() {
            return Ok(Vec::new());
        }
        if let RawFieldValue::Json(Value::Array(items)) = self.value {
            let trimmed = |item: &'a Value| match item.as_str() {
                Some(text) => RawFieldValue::Text(text.trim().into()),
                None => RawFieldValue::Json(item),
            };
            return Ok(items
                .iter()
                .map(|item| self.with_value(trimmed(item)))
                .collect());
        }

        let text = self.text(expected)?;
        let mut items: Vec<_> = text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect();
        // A string such as `","`, which `"$A,$B"` yields in a shell with empty variables, must not
        // clear a list of restrictions, such as bound CIDRs. It yields one empty item instead.
        if items.is_empty() && !text.is_empty() {
            items.push("");
        }
        Ok(items
            .into_iter()
            .map(|item| self.with_value(RawFieldValue::Text(item.to_owned().into())))
            .collect())
    }
}

/// Parses each number as the field's own type, so that its range is checked here.
macro_rules! numbers {
    ($($deserialize:ident $visit:ident)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
            visitor.$visit(self.number()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for RawField<'de> {
    type Error = FieldDecodeError;

    numbers! {
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32 deserialize_u64 visit_u64
        deserialize_i32 visit_i32 deserialize_i64 visit_i64 deserialize_f64 visit_f64
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        if self.is_null() {
            return visitor.visit_bool(false);
        }
        match parse_bool(&self.text(&visitor)?) {
            Some(flag) => visitor.visit_bool(flag),
            None => Err(self.type_error(&visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        let text = self.text(&visitor)?;
        visitor.visit_string(text.into_owned())
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        self.deserialize_string(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, FieldDecodeError> {
        // The name of the newtype selects the special cases.
        match name {
            "IgnoreNull" | "Seconds" | "Secret" if self.is_null() => {
                return Err(self.type_error(&visitor));
            }
            "NullAsEmpty" => {
                return visitor.visit_newtype_struct(self.null_as(RawFieldValue::NullAsEmptyValue));
            }
            "CommaPairs" if matches!(self.value, RawFieldValue::Json(Value::String(_))) => {
                let items = self.list_items(&visitor)?;
                let pairs = items.iter().map(|pair| pair.map_entries(&visitor));
                let fields = pairs.collect::<Result<Vec<_>, _>>()?.concat();
                let entries = fields.into_iter().map(|entry| (entry.name.clone(), entry));
                return visitor.visit_newtype_struct(MapDeserializer::new(entries));
            }
            "Seconds" => {}
            _ => return visitor.visit_newtype_struct(self),
        }

        // Only `Seconds` gets here.
        let expected = &"seconds, or a duration such as 1h30m";
        let text = self.text(expected)?;
        let seconds = match text.trim() {
            "" => 0,
            text => duration::parse(text).ok_or_else(|| self.type_error(expected))?,
        };
        visitor.visit_newtype_struct(seconds.into_deserializer())
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        let items = self.list_items(&visitor)?;
        visitor.visit_seq(SeqDeserializer::new(items.into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        let entries = self.map_entries(&visitor)?.into_iter();
        visitor.visit_map(MapDeserializer::new(
            entries.map(|entry| (entry.name.clone(), entry)),
        ))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        field_names: StaticFieldNames,
        visitor: V,
    ) -> Result<V::Value, FieldDecodeError> {
        // PHP and Lua encode an empty object as `[]`, and HCL 1 wraps an object in a list.
        let is_object = match self.value {
            RawFieldValue::Json(Value::Array(items)) => items.iter().all(Value::is_object),
            RawFieldValue::Json(value) => value.is_object(),
            RawFieldValue::Path(_)
            | RawFieldValue::Text(_)
            | RawFieldValue::NullAsEmptyValue
            | RawFieldValue::NullAsAbsent => false,
        };
        if !is_object {
            return Err(self.type_error(&"an object"));
        }

        let fields = self.map_entries(&visitor)?;
        let deserializer = StructDeserializer {
            raw_fields: &fields,
            unknown_fields: &mut Vec::new(),
            accepts_null: |_| false,
        };
        deserializer.deserialize_struct(name, field_names, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: StaticFieldNames,
        visitor: V,
    ) -> Result<V::Value, FieldDecodeError> {
        let text = self.text(&visitor)?.into_owned();
        visitor
            .visit_enum(text.into_deserializer())
            .map_err(|FieldDecodeError(_)| self.type_error(&"one of the allowed values"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, FieldDecodeError> {
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldDecodeError> {
        match self.value {
            RawFieldValue::Text(text) => visitor.visit_str(&text),
            RawFieldValue::Path(text) => visitor.visit_str(text),
            RawFieldValue::Json(json) => json
                .deserialize_any(visitor)
                .map_err(FieldDecodeError::custom),
            RawFieldValue::NullAsEmptyValue | RawFieldValue::NullAsAbsent => visitor.visit_unit(),
        }
    }

    forward_to_deserialize_any! {
        i8 i16 i128 u128 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

impl<'de> IntoDeserializer<'de, FieldDecodeError> for RawField<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Parses a boolean in the spellings that Vault's clients use. An empty string is `false`.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" | "" => Some(false),
        _ => None,
    }
}

/// A duration in seconds. Accepts `3600`, `"3600"` or `"1h30m"`, and is stored and returned as a
/// number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seconds(pub u64);

impl JsonSchema for Seconds {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Seconds".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "integer", "format": "duration" })
    }
}

impl Seconds {
    /// Returns the seconds, or `default` if they are 0.
    #[must_use]
    pub fn or(self, default: u64) -> u64 {
        if self.0 == 0 { default } else { self.0 }
    }
}

/// A secret string. `Debug` omits it, and it is wiped on drop. It is serialized as plaintext, for
/// storage and responses.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(String);

impl Secret {
    /// Returns the plaintext.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<Zeroizing<String>> for Secret {
    fn from(mut text: Zeroizing<String>) -> Self {
        Self(std::mem::take(&mut *text))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        wipe_text(&mut self.0);
    }
}

impl ZeroizeOnDrop for Secret {}

impl JsonSchema for Secret {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Secret".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "format": "password" })
    }
}

/// A map from string to string, such as metadata.
pub type StringMap = BTreeMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    struct Role {
        count: u64,
        on: bool,
        ttl: Seconds,
        list: Vec<String>,
        word: String,
        perhaps: Option<u64>,
        texts: StringMap,
        inner: Inner,
        whole: Value,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    struct Inner {
        cas: Option<u64>,
    }

    fn take<A: Params>(json: &str) -> Result<(A, Vec<String>), Failure> {
        let fields: Map<String, Value> = serde_json::from_str(json).unwrap();
        let mut raw_fields = vec![RawField::from_path("name", "web")];
        raw_fields.extend(
            fields
                .iter()
                .map(|(name, value)| RawField::from_json(name, value)),
        );
        let mut unknown_fields = Vec::new();
        A::take(&raw_fields, &mut unknown_fields).map(|taken| (taken, unknown_fields))
    }

    #[test]
    fn values_are_coerced_to_the_field_type() {
        for json in [
            r#"{"count":5,"on":true,"ttl":5400,"list":["a","b"],"word":"7","perhaps":3,"texts":{"k":"v"},"inner":{"cas":1}}"#,
            r#"{"count":"5","on":"1","ttl":"1h30m","list":"a, b","word":7,"perhaps":"3","texts":"k=v","inner":{"cas":"1"}}"#,
            r#"{"count":"5","on":1,"ttl":"5400","list":["a","b"],"word":7,"perhaps":3,"texts":["k=v"],"inner":{"cas":1,"x":null}}"#,
        ] {
            let (role, unknown_fields) = take::<Role>(json).unwrap();
            assert_eq!(
                role,
                Role {
                    count: 5,
                    on: true,
                    ttl: Seconds(5400),
                    list: vec!["a".to_owned(), "b".to_owned()],
                    word: "7".to_owned(),
                    perhaps: Some(3),
                    texts: StringMap::from([("k".to_owned(), "v".to_owned())]),
                    inner: Inner { cas: Some(1) },
                    whole: Value::Null,
                },
                "{json}"
            );
            assert!(unknown_fields.is_empty());
        }
    }

    #[test]
    fn lists_and_maps_are_read_as_vault_does() {
        let role = |json| take::<Role>(json).unwrap().0;
        assert_eq!(role(r#"{"list":[" a ","b,c\n"]}"#).list, ["a", "b,c"]);
        for (json, want) in [
            (r#"{"texts":"dn=cn=x,ou=y"}"#, &[("dn", "cn=x,ou=y")][..]),
            (
                r#"{"texts":[{"a":""},"b=1,2",{"c":3}]}"#,
                &[("a", ""), ("b", "1,2"), ("c", "3")],
            ),
            (r#"{"texts":[]}"#, &[]),
            (r#"{"texts":""}"#, &[]),
        ] {
            let texts = role(json).texts;
            let texts: Vec<_> = texts
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect();
            assert_eq!(texts, want, "{json}");
        }
        assert_eq!(role(r#"{"inner":[]}"#).inner.cas, None);
        assert_eq!(role(r#"{"inner":[{"cas":2}]}"#).inner.cas, Some(2));
    }

    #[test]
    fn numbers_in_values_keep_their_digits() {
        let (role, _) =
            take::<Role>(r#"{"whole":{"n":1.10,"a":[12345678901234567890123]}}"#).unwrap();
        assert_eq!(
            role.whole.to_string(),
            r#"{"a":[12345678901234567890123],"n":1.10}"#
        );
    }

    #[test]
    fn errors_name_the_field_but_not_its_value() {
        let field = |name: &str, wanted: &str| {
            format!(
                "Field validation failed: error converting input for field \"{name}\": expected {wanted}"
            )
        };
        for (json, want) in [
            (r#"{"count":"hunter2"}"#, field("count", "a number")),
            (r#"{"count":-1}"#, field("count", "a number")),
            (r#"{"on":"hunter2"}"#, field("on", "a boolean")),
            (
                r#"{"ttl":"hunter2"}"#,
                field("ttl", "seconds, or a duration such as 1h30m"),
            ),
            (r#"{"word":{"a":"hunter2"}}"#, field("word", "a string")),
            (r#"{"inner":"hunter2"}"#, field("inner", "an object")),
            (r#"{"texts":"hunter2"}"#, field("texts", "a map")),
        ] {
            assert_eq!(
                take::<Role>(json).unwrap_err(),
                Failure::BadRequest(want),
                "{json}"
            );
        }
    }

    #[test]
    fn a_partial_update_keeps_fields_that_were_not_sent() {
        let (change, unknown_fields) =
            take::<PartialUpdate<Role>>(r#"{"count":"9","more":1}"#).unwrap();
        assert_eq!(
            (change.name.as_str(), unknown_fields),
            ("web", vec!["more".to_owned()])
        );
        let old = Role {
            count: 1,
            on: true,
            word: "stays".to_owned(),
            ..Role::default()
        };
        let new = change.apply_to(Some(old)).unwrap();
        assert_eq!((new.count, new.on, new.word.as_str()), (9, true, "stays"));
    }

    #[test]
    fn null_in_a_partial_update_empties_all_but_durations_and_structs() {
        let kept = || Role {
            ttl: Seconds(5),
            inner: Inner { cas: Some(1) },
            ..Role::default()
        };
        let old = Role {
            count: 1,
            on: true,
            list: vec!["a".to_owned()],
            word: "a".to_owned(),
            texts: StringMap::from([("k".to_owned(), "v".to_owned())]),
            whole: 1.into(),
            ..kept()
        };
        let nulls = r#"{"count":null,"on":null,"ttl":null,"list":null,"word":null,"texts":null,"inner":null,"whole":null,"more":null}"#;
        let (change, unknown_fields) = take::<PartialUpdate<Role>>(nulls).unwrap();
        assert_eq!(change.apply_to(Some(old)).unwrap(), kept());
        assert_eq!(unknown_fields, ["more"]);
        assert!(change.has_field("list") && !change.has_field("ttl") && !change.has_field("more"));
    }

    #[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
    struct Update {
        name: String,
        list: Option<Vec<String>>,
        texts: Option<StringMap>,
        on: Option<bool>,
        word: Option<String>,
        count: Option<u64>,
        ttl: Option<Seconds>,
        #[serde(default, deserialize_with = "ignore_null")]
        batch: Option<Vec<String>>,
        #[serde(default, deserialize_with = "null_as_empty")]
        template: Option<String>,
    }

    const NULLS: &str = r#"{"name":null,"list":null,"texts":null,"on":null,"word":null,"count":null,"ttl":null,"batch":null,"template":null}"#;

    #[test]
    fn null_in_a_request_is_an_empty_collection_or_false() {
        let want = Update {
            name: "web".to_owned(),
            list: Some(Vec::new()),
            texts: Some(StringMap::new()),
            on: Some(false),
            template: Some(String::new()),
            ..Update::default()
        };
        assert_eq!(take::<Update>(NULLS).unwrap(), (want, Vec::new()));
    }

    #[test]
    fn a_stored_null_is_none() {
        let fields: Map<String, Value> = serde_json::from_str(NULLS).unwrap();
        let mut sent = vec![RawField::from_path("name", "")];
        sent.extend(
            fields
                .iter()
                .map(|(name, value)| RawField::from_stored(name, value)),
        );
        assert_eq!(Update::take(&sent, &mut Vec::new()), Ok(Update::default()));
    }

    #[test]
    fn a_partial_update_empties_a_field_that_is_not_serialized_when_empty() {
        #[derive(Default, Serialize, Deserialize, JsonSchema)]
        #[serde(default)]
        struct Sparse {
            #[serde(skip_serializing_if = "Vec::is_empty")]
            list: Vec<u8>,
        }
        for (sent, want) in [("{}", 1), (r#"{"list":[]}"#, 0), (r#"{"list":null}"#, 0)] {
            let (change, _) = take::<PartialUpdate<Sparse>>(sent).unwrap();
            let new = change.apply_to(Some(Sparse { list: vec![1] })).unwrap();
            assert_eq!(new.list.len(), want, "{sent}");
        }
    }

    #[test]
    fn an_unsupported_field_is_refused_unless_it_is_empty() {
        let check = |value: &str| {
            let json = format!(r#"{{"other":1,"bound":{value}}}"#);
            let fields = RequestFields(serde_json::from_str(&json).unwrap());
            fields.reject_unsupported(|name| name == "bound")
        };
        for value in ["null", "false", "0", r#""""#, r#""0s""#, "[]", "{}"] {
            assert_eq!(check(value), Ok(()), "{value}");
        }
        for value in ["true", "-1", r#""a""#, r#"[""]"#, r#"{"a":1}"#] {
            assert_eq!(
                check(value),
                Err(Failure::bad_request("bound is not supported"))
            );
        }
    }

    #[test]
    fn the_old_name_of_a_renamed_field_applies_until_the_new_one_is_sent() {
        let (mut old, mut new) = (None, 1);
        for (sent, want) in [
            (r#"{"perhaps":2}"#, (Some(2), 2)),
            (r#"{"on":true}"#, (Some(2), 2)),
            (r#"{"count":3}"#, (None, 3)),
            (r#"{"count":4,"perhaps":5}"#, (None, 4)),
        ] {
            let (change, _) = take::<PartialUpdate<Role>>(sent).unwrap();
            let before = Role {
                perhaps: old,
                count: new,
                ..Role::default()
            };
            let after = change.apply_to(Some(before)).unwrap();
            (old, new) = (after.perhaps, after.count);
            change.sync_renamed_field(("perhaps", &mut old), ("count", &mut new));
            assert_eq!((old, new), want, "{sent}");
        }
    }

    #[test]
    fn only_an_empty_string_is_an_empty_list() {
        for (text, want) in [("", 0), (",", 1), (" ", 1), ("a,,b,", 2)] {
            let (role, _) = take::<Role>(&format!(r#"{{"list":"{text}"}}"#)).unwrap();
            assert_eq!(role.list.len(), want, "{text:?}");
        }
    }

    #[test]
    fn a_map_can_be_given_as_comma_separated_pairs() {
        #[derive(Deserialize, JsonSchema)]
        struct Options {
            #[serde(deserialize_with = "comma_pairs")]
            all: StringMap,
        }
        for json in [r#"{"all":"a=1, b=2"}"#, r#"{"all":{"a":1,"b":"2"}}"#] {
            let (options, _) = take::<Options>(json).unwrap();
            assert_eq!(options.all.into_values().collect::<Vec<_>>(), ["1", "2"]);
        }
    }

    #[test]
    fn debug_output_omits_secrets() {
        let secret = Secret::from("hunter2".to_owned());
        let fields =
            RequestFields::from(Map::from_iter([("a".to_owned(), Value::from("hunter2"))]));
        assert_eq!(format!("{secret:?} {fields:?}"), "Secret 1 fields");
    }
}

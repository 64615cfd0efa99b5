//! Converts the JSON Schema of a request or response to the dialect of OpenAPI 3.0.

use serde_json::{Map, Value, json};

use crate::duration;

/// Whether a schema describes a request or a response. Clients send a duration as a string or a
/// number, and receive a number of seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SchemaDirection {
    Request,
    Response,
}

pub(super) fn to_openapi_schema(schema: &Value, direction: SchemaDirection) -> Value {
    // `true` accepts any value.
    let Some(schema) = schema.as_object() else {
        return json!({});
    };

    let mut schema = schema.clone();
    for keyword in ["$schema", "$defs", "$ref", "title", "propertyNames"] {
        schema.remove(keyword);
    }

    flatten_alternatives(&mut schema, direction);
    flatten_type_array(&mut schema);
    convert_children(&mut schema, direction);
    if let Some(constant) = schema.remove("const") {
        schema.insert("enum".to_owned(), json!([constant]));
    }
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }

    // An empty `default` is not published: it is only what serde fills in for an omitted field, and
    // the handler then chooses the real default.
    if direction == SchemaDirection::Response || schema.get("default").is_some_and(is_empty_value) {
        schema.remove("default");
    }
    convert_format(&mut schema, direction);
    schema.into()
}

fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(_) => false,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty_value),
    }
}

/// Turns alternatives that are constants into an `enum`, and an alternative that is `null` into
/// `nullable`.
fn flatten_alternatives(schema: &mut Map<String, Value>, direction: SchemaDirection) {
    for keyword in ["anyOf", "oneOf"] {
        let Some(Value::Array(alternatives)) = schema.remove(keyword) else {
            continue;
        };

        let is_null =
            |alternative: &&Value| alternative.get("type").is_some_and(|kind| kind == "null");
        let non_null: Vec<Value> = alternatives
            .iter()
            .filter(|alternative| !is_null(alternative))
            .map(|alternative| to_openapi_schema(alternative, direction))
            .collect();
        if non_null.len() < alternatives.len() {
            schema.insert("nullable".to_owned(), true.into());
        }

        let constants = non_null
            .iter()
            .map(|alternative| alternative.get("enum")?.as_array());
        match (non_null.as_slice(), constants.collect::<Option<Vec<_>>>()) {
            ([Value::Object(only)], _) => {
                for (name, value) in only {
                    schema.entry(name).or_insert_with(|| value.clone());
                }
            }
            (_, Some(constants)) => {
                let constants = constants.into_iter().flatten().cloned().collect();
                schema.insert("type".to_owned(), "string".into());
                schema.insert("enum".to_owned(), constants);
            }
            (_, None) => {
                schema.insert("anyOf".to_owned(), non_null.into());
            }
        }
    }
}

fn flatten_type_array(schema: &mut Map<String, Value>) {
    if let Some(Value::Array(values)) = schema.get_mut("enum") {
        values.retain(|value| !value.is_null());
    }
    let kinds = match schema.remove("type") {
        Some(Value::Array(kinds)) => kinds,
        kind => kind.into_iter().collect(),
    };
    let (null, kinds): (Vec<_>, Vec<_>) = kinds.into_iter().partition(|kind| kind == "null");
    if !null.is_empty() {
        schema.insert("nullable".to_owned(), true.into());
    }
    if let [kind] = kinds.as_slice() {
        schema.insert("type".to_owned(), kind.clone());
    }
}

fn convert_children(schema: &mut Map<String, Value>, direction: SchemaDirection) {
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        for property in properties.values_mut() {
            *property = to_openapi_schema(property, direction);
        }
    }
    // Maps with numeric keys have `patternProperties`, which OpenAPI 3.0 lacks.
    if let Some(Value::Object(patterns)) = schema.remove("patternProperties") {
        let values = patterns.into_iter().next().map(|(_, values)| values);
        schema.extend(values.map(|values| ("additionalProperties".to_owned(), values)));
    }
    if let Some(values @ Value::Object(_)) = schema.get_mut("additionalProperties") {
        *values = to_openapi_schema(values, direction);
    }
    schema.remove("prefixItems");
    if schema.get("type").is_some_and(|kind| kind == "array") {
        let items = schema.entry("items").or_insert(Value::Null);
        *items = to_openapi_schema(items, direction);
    }
}

fn convert_format(schema: &mut Map<String, Value>, direction: SchemaDirection) {
    let is_integer = schema.get("type").is_some_and(|kind| kind == "integer");
    let is_duration = schema.get("format").is_some_and(|name| name == "duration");
    if is_duration && direction == SchemaDirection::Request {
        schema.insert("type".to_owned(), "string".into());
        schema.remove("minimum");
        if let Some(seconds) = schema.get("default").and_then(Value::as_u64) {
            schema.insert("default".to_owned(), duration::format_short(seconds).into());
        }
    } else if is_integer {
        schema.insert("format".to_owned(), "int64".into());
    }
}

#[cfg(test)]
mod tests {
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{Seconds, json_schema::json_schema_for};

    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "lowercase")]
    enum Format {
        /// Text.
        #[default]
        Pem,
        /// Binary.
        Der,
    }

    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    struct Request {
        name: String,
        #[schemars(extend("enum" = ["rsa", "ec"], "default" = "rsa"))]
        key_type: Option<String>,
        #[schemars(extend("default" = 86_400))]
        ttl: Seconds,
        format: Option<Format>,
        items: Vec<Value>,
    }

    #[test]
    fn requests_have_enums_durations_and_only_non_empty_defaults() {
        let published = to_openapi_schema(&json_schema_for::<Request>(), SchemaDirection::Request);
        assert_eq!(
            published["properties"],
            json!({
                "name": { "type": "string" },
                "key_type": { "type": "string", "nullable": true, "enum": ["rsa", "ec"], "default": "rsa" },
                "ttl": { "type": "string", "format": "duration", "default": "24h" },
                "format": { "type": "string", "nullable": true, "enum": ["pem", "der"] },
                "items": { "type": "array", "items": {} },
            })
        );
    }

    #[test]
    fn a_duration_in_a_response_is_a_number() {
        let published = to_openapi_schema(&json_schema_for::<Request>(), SchemaDirection::Response);
        let expected = json!({ "type": "integer", "format": "int64" });
        assert_eq!(published["properties"]["ttl"], expected);
    }
}

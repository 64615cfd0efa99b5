//! `?help=1` and OpenAPI, generated from the endpoint tables and the doc comments of their request
//! and response types.
//!
//! A field declares constraints that its type does not express with `#[schemars(extend("enum" =
//! […], "default" = …, "format" = "duration"))]`.
//!
//! A row is `listed` if it appears in help and in the OpenAPI document.

mod openapi;
mod schema;

use std::fmt::Write as _;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

pub use self::openapi::openapi;
use self::schema::{SchemaDirection, to_openapi_schema};
use super::{Failure, IntoResponse as _, PlainJson, Response, Row};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::reference::*;

/// Returns the name, type and description of each field of a schema.
pub fn fields(schema: &Value) -> impl Iterator<Item = (&str, &str, &str)> {
    properties(schema).map(|(name, field)| {
        let text = |key| field.get(key).and_then(Value::as_str);
        let kind = text("type").or_else(|| {
            // An `Option` has an array of its inner type and `null`.
            field.get("type")?.as_array()?.first()?.as_str()
        });
        (
            name.as_str(),
            kind.unwrap_or("any"),
            text("description").unwrap_or_default(),
        )
    })
}

/// The request of an endpoint, as an OpenAPI schema.
#[must_use]
pub fn request_schema(row: &Row) -> Value {
    to_openapi_schema(&(row.ask)(), SchemaDirection::Request)
}

/// The response data of an endpoint, as an OpenAPI schema.
#[must_use]
pub fn response_schema(row: &Row) -> Value {
    to_openapi_schema(&(row.answer)(), SchemaDirection::Response)
}

/// A field of an OpenAPI schema, as help and the manual show it.
pub struct SchemaField<'a> {
    /// The field's name.
    pub name: &'a str,
    /// `string`, `integer`, `duration`, `array` and so on.
    pub kind: &'a str,
    /// The field's doc comment.
    pub description: &'a str,
    /// Whether a request must include the field.
    pub is_required: bool,
    /// The allowed values of the field or of its items. Empty if any value is allowed.
    pub values: Vec<String>,
    /// The value that applies if the field is omitted.
    pub default: Option<String>,
}

/// The fields of a schema from [`request_schema`] or [`response_schema`].
pub fn describe_fields(schema: &Value) -> impl Iterator<Item = SchemaField<'_>> {
    let required = schema.get("required").and_then(Value::as_array);
    let pairs = fields(schema).zip(properties(schema));
    pairs.map(move |((name, kind, description), (_, field))| {
        let is_duration = field.get("format").is_some_and(|name| name == "duration");
        let values = field.get("items").unwrap_or(field).get("enum");
        let values = values.and_then(Value::as_array).into_iter().flatten();
        SchemaField {
            name,
            kind: if is_duration { "duration" } else { kind },
            description,
            is_required: required.is_some_and(|names| names.iter().any(|item| item == name)),
            values: values
                .map(format_value)
                .filter(|item| !item.is_empty())
                .collect(),
            default: field.get("default").map(format_value),
        }
    })
}

/// Formats a value as it is written on the command line.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_value).collect::<Vec<_>>().join(","),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let properties = schema.get("properties").and_then(Value::as_object);
    properties.into_iter().flatten()
}

#[derive(Serialize, JsonSchema)]
struct PathHelpResponse {
    help: String,
    see_also: Vec<String>,
    openapi: Value,
}

/// Builds the `?help=1` response for a mount, which lists the documented rows of the table `name`.
pub(crate) fn mount_help(
    name: &str,
    description: &str,
    rows: &[&Row],
) -> Result<Response, Failure> {
    let mut help = format!("## DESCRIPTION\n\n{description}\n\n## PATHS\n");
    for row in rows.iter().filter(|row| row.listed) {
        let _ = write!(
            help,
            "\n    {:?} {}\n        {}\n",
            row.operation, row.pattern, row.help
        );
    }
    PlainJson(PathHelpResponse {
        help,
        see_also: Vec::new(),
        openapi: openapi(rows.iter().map(|row| (String::new(), name, *row))),
    })
    .answer()
}

/// Builds the `?help=1` response for a path. As in Vault, it covers every operation on `pattern`.
pub(crate) fn path_help(
    name: &str,
    description: &str,
    rows: &[&Row],
    pattern: &str,
    path: &str,
) -> Result<Response, Failure> {
    let rows = || rows.iter().filter(|row| row.pattern == pattern);
    let mut help = format!("Request:        {path}\nMatching Route: {pattern}\n\n{description}\n");
    for row in rows() {
        // Writing to a String cannot fail.
        let _ = write!(help, "\n## {:?}: {}\n", row.operation, row.help);
        for field in describe_fields(&request_schema(row)) {
            let _ = write!(
                help,
                "\n    {} ({})\n        {}\n",
                field.name, field.kind, field.description
            );
            if !field.values.is_empty() {
                let _ = writeln!(help, "        Values: {}", field.values.join(", "));
            }
            if let Some(default) = field.default {
                let _ = writeln!(help, "        Default: {default}");
            }
        }
    }

    PlainJson(PathHelpResponse {
        help,
        see_also: Vec::new(),
        openapi: openapi(rows().map(|row| (String::new(), name, *row))),
    })
    .answer()
}

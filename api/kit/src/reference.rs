//! `?help=1` and OpenAPI, generated from the endpoint tables and the doc comments of their request and response types.
//!
//! A field declares what its type does not show with `#[schemars(extend("enum" = […], "default" = …, "format" = "duration"))]`.

mod openapi;
mod schema;

use std::fmt::Write as _;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

pub use self::openapi::openapi;
use self::schema::{Direction, publish};
use super::{Answer, Failure, Plain, Reply as _, Row};

/// The fields of a schema: name, type, description.
pub fn fields(schema: &Value) -> impl Iterator<Item = (&str, &str, &str)> {
    properties(schema).map(|(name, field)| {
        let text = |key| field.get(key).and_then(Value::as_str);
        let kind = text("type").or_else(|| {
            // Of an `Option`: its type, and null.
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
    publish(&(row.ask)(), Direction::Request)
}

/// The response data of an endpoint, as an OpenAPI schema.
#[must_use]
pub fn response_schema(row: &Row) -> Value {
    publish(&(row.answer)(), Direction::Response)
}

/// A field of an OpenAPI schema, as help and the manual show it.
pub struct Field<'a> {
    /// Its name.
    pub name: &'a str,
    /// `string`, `integer`, `duration`, `array` and so on.
    pub kind: &'a str,
    /// Its doc comment.
    pub description: &'a str,
    /// Whether a request must have it.
    pub is_required: bool,
    /// The values that it or its items may have; empty if they are not fixed.
    pub values: Vec<String>,
    /// The value that applies if it is omitted.
    pub default: Option<String>,
}

/// The fields of a schema from [`request_schema`] or [`response_schema`].
pub fn described(schema: &Value) -> impl Iterator<Item = Field<'_>> {
    let required = schema.get("required").and_then(Value::as_array);
    let both = fields(schema).zip(properties(schema));
    both.map(move |((name, kind, description), (_, field))| {
        let is_duration = field.get("format").is_some_and(|name| name == "duration");
        let values = field.get("items").unwrap_or(field).get("enum");
        let values = values.and_then(Value::as_array).into_iter().flatten();
        Field {
            name,
            kind: if is_duration { "duration" } else { kind },
            description,
            is_required: required.is_some_and(|all| all.iter().any(|one| one == name)),
            values: values.map(plain).filter(|one| !one.is_empty()).collect(),
            default: field.get("default").map(plain),
        }
    })
}

/// A value as it is written on the command line.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let properties = schema.get("properties").and_then(Value::as_object);
    properties.into_iter().flatten()
}

#[derive(Serialize, JsonSchema)]
struct Help {
    help: String,
    see_also: Vec<String>,
    openapi: Value,
}

/// The answer to `?help=1` for a mount: all rows of the table `name`.
pub(crate) fn overview(name: &str, about: &str, rows: &[&Row]) -> Result<Answer, Failure> {
    let mut help = format!("## DESCRIPTION\n\n{about}\n\n## PATHS\n");
    for row in rows.iter().filter(|row| row.listed) {
        let _ = write!(
            help,
            "\n    {:?} {}\n        {}\n",
            row.operation, row.pattern, row.help
        );
    }
    Plain(Help {
        help,
        see_also: Vec::new(),
        openapi: openapi(rows.iter().map(|row| (String::new(), name, *row))),
    })
    .answer()
}

/// The answer to `?help=1`: as in Vault about a path, whatever the operation.
pub(crate) fn help(
    name: &str,
    about: &str,
    rows: &[&Row],
    pattern: &str,
    path: &str,
) -> Result<Answer, Failure> {
    let rows = || rows.iter().filter(|row| row.pattern == pattern);
    let mut help = format!("Request:        {path}\nMatching Route: {pattern}\n\n{about}\n");
    for row in rows() {
        // Writing to a String cannot fail.
        let _ = write!(help, "\n## {:?}: {}\n", row.operation, row.help);
        for field in described(&request_schema(row)) {
            let (name, kind, about) = (field.name, field.kind, field.description);
            let _ = write!(help, "\n    {name} ({kind})\n        {about}\n");
            if !field.values.is_empty() {
                let _ = writeln!(help, "        Values: {}", field.values.join(", "));
            }
            if let Some(default) = field.default {
                let _ = writeln!(help, "        Default: {default}");
            }
        }
    }
    Plain(Help {
        help,
        see_also: Vec::new(),
        openapi: openapi(rows().map(|row| (String::new(), name, *row))),
    })
    .answer()
}

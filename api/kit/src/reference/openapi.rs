//! Generates the OpenAPI document from endpoint tables.
//!
//! Rows that are not `listed` are undocumented, and are omitted. `{*name}` and `{+name}` are
//! catch-all path parameters.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{properties, request_schema, response_schema};
use crate::{AuthRequirement, Operation, Row};

/// Generates the OpenAPI document. Each row comes with the path of its mount (such as `""` or
/// `kv/`) and its OpenAPI tag.
pub fn openapi<'r>(rows: impl Iterator<Item = (String, &'r str, &'r Row)>) -> Value {
    let mut paths = Map::new();
    let mut id_counts = BTreeMap::new();
    for (mount, tag, row) in rows.filter(|(_, _, row)| row.listed) {
        let path = row.pattern.replace("{*", "{").replace("{+", "{");
        // As in Vault, a list operation has its own path, with a trailing slash.
        let (method, slash) = match row.operation {
            Operation::Read => ("get", ""),
            Operation::List if path.ends_with('/') => ("get", ""),
            Operation::List => ("get", "/"),
            Operation::Write => ("post", ""),
            Operation::Patch => ("patch", ""),
            Operation::Delete => ("delete", ""),
        };

        let path = format!("{mount}{path}");
        let entry = paths.entry(format!("/{path}{slash}"));
        if let Some(operations) = entry.or_insert_with(|| json!({})).as_object_mut() {
            let id = operation_id(&mount, row);
            // Paths that differ only in punctuation have the same ID, so duplicates are numbered.
            let count: &mut usize = id_counts.entry(id.clone()).or_default();
            *count += 1;
            let id = if *count == 1 {
                id
            } else {
                format!("{id}-{count}")
            };
            operations.insert(method.to_owned(), operation_object(&path, id, tag, row));
        }
    }

    let info = json!({
        "title": "Strongroom HTTP API",
        "description": "The HTTP API of Strongroom. Every path is below `/v1/`.",
        "version": env!("CARGO_PKG_VERSION"),
        "license": { "name": "Apache-2.0", "url": "https://www.apache.org/licenses/LICENSE-2.0" },
    });
    json!({ "openapi": "3.0.2", "info": info, "paths": paths })
}

/// Builds an operation ID, such as `pki-write-roles-by-name` for a write to `roles/{name}` on the
/// mount `pki/` or `{pki_mount_path}/`.
fn operation_id(mount: &str, row: &Row) -> String {
    let mount = mount.replace("_mount_path}", "");
    let pattern = row.pattern.replace('{', "-by-");
    let id = format!("{mount}-{:?}-{pattern}", row.operation).to_ascii_lowercase();
    let words = id.split(|character: char| !character.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words.join("-")
}

fn operation_object(path: &str, id: String, tag: &str, row: &Row) -> Value {
    let request = request_schema(row);
    let generate_response_schema = row.answer;
    let response = generate_response_schema();
    let has_body = row.operation.has_body();
    let in_path = |name: &str| path.contains(&format!("{{{name}}}"));

    let path_names = path.split(['{', '}']).skip(1).step_by(2);
    let path_parameters = path_names.map(|name| {
        let declared = properties(&request).find(|(field, _)| *field == name);
        let keywords = declared.and_then(|(_, schema)| schema.as_object());
        let mut schema: Map<_, _> = keywords
            .into_iter()
            .flatten()
            .filter(|(keyword, _)| matches!(keyword.as_str(), "description" | "enum"))
            .map(|(keyword, value)| (keyword.clone(), value.clone()))
            .collect();
        schema.insert("type".to_owned(), "string".into());
        let fallback = format!("The {} in the request path.", name.replace('_', " "));
        schema.entry("description").or_insert(fallback.into());
        json!({ "name": name, "in": "path", "required": true, "schema": schema })
    });

    // The remaining fields are in the body if the operation has one, and otherwise in the query.
    let other_fields = properties(&request).filter(|(name, _)| !in_path(name));
    let (body_fields, query_parameters): (Vec<_>, Vec<_>) = other_fields.partition(|_| has_body);
    let query_parameters = query_parameters
        .iter()
        .map(|(name, schema)| json!({ "name": name, "in": "query", "schema": schema }));
    let mut parameters: Vec<Value> = path_parameters.chain(query_parameters).collect();
    if row.operation == Operation::List {
        let list_schema = json!({ "type": "string", "enum": ["true"] });
        parameters.push(
            json!({ "name": "list", "in": "query", "required": true, "schema": list_schema }),
        );
    }

    let content = |schema: Value| json!({ "application/json": { "schema": schema } });
    let mut operation = Map::new();
    let mut put = |name: &str, value: Value| operation.insert(name.to_owned(), value);
    put("operationId", id.into());
    put("summary", row.help.into());
    put("tags", json!([tag]));
    put("parameters", parameters.into());
    if matches!(
        row.auth,
        AuthRequirement::None | AuthRequirement::ValidIfPresent | AuthRequirement::Optional
    ) {
        put("x-vault-unauthenticated", true.into());
    }
    if row.auth == AuthRequirement::Sudo {
        put("x-vault-sudo", true.into());
    }

    if !body_fields.is_empty() {
        let fields: Map<_, _> = body_fields
            .into_iter()
            .map(|(name, schema)| (name.clone(), schema.clone()))
            .collect();
        let required = request.get("required").and_then(Value::as_array);
        let required: Vec<_> = required
            .into_iter()
            .flatten()
            .filter(|name| name.as_str().is_some_and(|name| fields.contains_key(name)))
            .cloned()
            .collect();
        let mut schema = json!({ "type": "object", "properties": fields });
        if !required.is_empty()
            && let Some(schema) = schema.as_object_mut()
        {
            schema.insert("required".to_owned(), required.into());
        }
        put(
            "requestBody",
            json!({ "required": true, "content": content(schema) }),
        );
    }

    let is_empty_response = response.get("type").is_some_and(|kind| kind == "null");
    let responses = if is_empty_response {
        json!({ "204": { "description": "empty body" } })
    } else {
        json!({ "200": { "description": "OK", "content": content(response_schema(row)) } })
    };
    put("responses", responses);
    operation.into()
}

//! Generates requests from the rows of the tables.

use std::fmt;

use bytes::Bytes;
use http::Request;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};
use strongroom_api::reference::parts;
use strongroom_kit::{Operation, Row, reference::fields};

use super::fixture::Fixture;

/// The planted secret. It is too long for a DNS label, so it is never looked up, whatever field
/// takes it for a host name.
pub(crate) const SECRET: &str =
    "planted0secret0q7zk3vw9xj5hq2mfy8rtb6ndc4lgp1sa0eu7ik3ow9xj5hq2mfy8rtb6n";
/// A secret that is a JSON number, as a PIN can be.
pub(crate) const NUMBER: u64 = 739_184_620_571_893;

/// A row, and where it is mounted.
pub(crate) struct Endpoint {
    /// Below `/v1/`, with the row's `{parameters}`.
    pub(crate) pattern: String,
    /// `pattern` with `{*parameter}` and `{+parameter}` as in the row.
    pub(crate) route: String,
    pub(crate) row: &'static Row,
    /// Names and JSON types of the fields that are not in the path.
    fields: Vec<(String, String)>,
}

/// A request, before it is encoded.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    /// The body, or the query if the method has no body.
    pub(crate) fields: Map<String, Value>,
    pub(crate) token: String,
    pub(crate) headers: Vec<(&'static str, String)>,
}

pub(crate) fn endpoints() -> impl Iterator<Item = Endpoint> {
    parts().into_iter().flat_map(|part| {
        part.rows.into_iter().map(move |row| {
            let pattern = row.pattern.replace("{*", "{").replace("{+", "{");
            let schema = (row.ask)();
            let fields = fields(&schema)
                .filter(|(name, ..)| !pattern.contains(&format!("{{{name}}}")))
                .map(|(name, kind, _)| (name.to_owned(), kind.to_owned()))
                .collect();
            Endpoint {
                pattern: [part.path.as_str(), &pattern].concat(),
                route: [part.path.as_str(), row.pattern].concat(),
                row,
                fields,
            }
        })
    })
}

/// Replaces each `{parameter}` of `pattern`.
pub(crate) fn fill(pattern: &str, value: impl Fn(&str) -> String) -> String {
    let parts = pattern.split(['{', '}']).enumerate();
    let parts = parts.map(|(at, part)| match at % 2 {
        0 => part.to_owned(),
        _ => value(part),
    });
    parts.collect::<String>().trim_end_matches('/').to_owned()
}

pub(crate) fn method(operation: Operation) -> &'static str {
    match operation {
        Operation::Read => "GET",
        Operation::List => "LIST",
        Operation::Write => "POST",
        Operation::Patch => "PATCH",
        Operation::Delete => "DELETE",
    }
}

/// Whether the server may connect to what the field names.
fn is_address(name: &str) -> bool {
    let ends = ["url", "uri", "endpoint", "addr", "_host"];
    ends.iter().any(|end| name.ends_with(end))
}

impl Endpoint {
    pub(crate) fn method(&self) -> &'static str {
        method(self.row.operation)
    }

    /// A request that is meant to succeed, with the root token unless the fixture names another.
    pub(crate) fn valid_call(&self, fixture: &Fixture) -> Call {
        let values = fixture.values_for(self.method(), &self.pattern);
        let text = |name: &str| values.get(name).and_then(Value::as_str);
        let path = fill(&self.pattern, |name| text(name).unwrap_or("x").to_owned());
        let fields = self.fields.iter().filter_map(|(name, kind)| {
            // So that no default address is dialed.
            let mock = (is_address(name) && kind == "string").then(|| json!(fixture.mocks.url()));
            let value = values.get(name).cloned().or(mock);
            Some((name.clone(), value.filter(|value| !value.is_null())?))
        });
        let mut call = Call::new(self.method(), &path, text("TOKEN").unwrap_or(&fixture.root));
        call.fields = fields.collect();
        if let Some(Value::Object(body)) = values.get("BODY") {
            call.fields.extend(body.clone());
        }
        call.headers
            .extend(text("AUTHORIZATION").map(|value| ("authorization", value.to_owned())));
        call
    }

    /// For each field, and one that the endpoint does not have, the valid request with a secret in
    /// that field.
    pub(crate) fn planted_calls(&self, fixture: &Fixture) -> Vec<(&str, Call)> {
        let valid = self.valid_call(fixture);
        let planted = self.fields.iter().map(|(name, kind)| {
            let text = match is_address(name) {
                true => format!("{}/{SECRET}", fixture.mocks.url()),
                false => SECRET.to_owned(),
            };
            let value = match kind.as_str() {
                "array" => json!([text]),
                "object" => json!({ "key": text }),
                _ => json!(text),
            };
            (name.as_str(), value)
        });
        let unknown = ("unknown_field", json!([SECRET, NUMBER]));
        let calls = planted.chain([unknown]);
        calls
            .map(|(name, value)| (name, valid.clone().field(name, value)))
            .collect()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method(), self.pattern)
    }
}

impl Call {
    pub(crate) fn new(method: &'static str, path: &str, token: &str) -> Self {
        Self {
            method,
            path: path.to_owned(),
            fields: Map::new(),
            token: token.to_owned(),
            headers: Vec::new(),
        }
    }

    pub(crate) fn field(mut self, name: &str, value: Value) -> Self {
        self.fields.insert(name.to_owned(), value);
        self
    }

    pub(crate) fn token(mut self, token: &str) -> Self {
        token.clone_into(&mut self.token);
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Asks for the help of the same path.
    pub(crate) fn help(&self) -> Self {
        Self::new("GET", &self.path, &self.token).field("help", json!("1"))
    }

    pub(crate) fn encode(&self) -> Request<Bytes> {
        let mut uri = format!("/v1/{}", self.path);
        let mut body = Bytes::new();
        if matches!(self.method, "POST" | "PATCH") {
            body = json!(self.fields).to_string().into();
        } else if !self.fields.is_empty() {
            let pairs = self.fields.iter().map(|(name, value)| {
                let text = value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned);
                format!("{name}={}", utf8_percent_encode(&text, NON_ALPHANUMERIC))
            });
            uri = format!("{uri}?{}", pairs.collect::<Vec<_>>().join("&"));
        }
        let mut request = Request::builder().method(self.method).uri(uri);
        if !self.token.is_empty() {
            request = request.header("x-vault-token", &self.token);
        }
        if self.method == "PATCH" {
            request = request.header("content-type", "application/merge-patch+json");
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        request.body(body).unwrap()
    }
}

//! Decodes the parts of an HTTP request, with every limit applied.
//!
//! Invariants
//! - Nothing that a client sends can cause a panic; what does not decode is a client error (4xx).
//! - No error text repeats content of a body: it may be a secret.

use std::fmt::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{HeaderMap, Method, Uri, header};
use serde_json::{Map, Value, error::Category};
use strongroom_identity::MfaPasscodes;
use strongroom_kit::{Operation, duration};
use strongroom_responses::phrases::JSON_INPUT;
use zeroize::Zeroizing;

use super::{
    form,
    json_limits::{JsonLimits, skip_string},
};
pub(super) use crate::message::fields::{client_token, first_header, parse_bool};
use crate::{
    message::{error::ApiError, headers::CONSISTENCY_NAME},
    ports::RequestId,
    state::namespaces,
};

/// Parsed bodies up to this size, which nearly all are, are not counted against the memory limit.
const MAX_UNCOUNTED_KIB: usize = 16;
/// `serde_json` parses an object whose first field has this name as a number. A secret with such a
/// field would be changed, or could not be parsed again once it is stored.
const RESERVED_NAME: &str = "$serde_json::private::Number";
/// `v1:` in base64, with which Vault Enterprise's `X-Vault-Index` begins. Clients keep sending
/// their last one after a cut-over.
const ENTERPRISE_INDEX_PREFIX: &str = "djE6";
/// Longest path, bytes.
const MAX_PATH_BYTES: usize = 8 << 10;
/// Identifies the request through forwarding and retries; a client may set it for its own retries.
pub(crate) const REQUEST_ID: &str = "x-strongroom-request-id";
/// The header with the namespace that the path is relative to.
pub const NAMESPACE: &str = "x-vault-namespace";

/// Whether the query requests the endpoint's help: `?help=1`.
pub(crate) fn wants_help(query: &[(String, String)]) -> bool {
    let help = query.iter().find(|(name, _)| name == "help");
    help.is_some_and(|(_, value)| parse_bool(value) == Some(true))
}

/// Converts a query to request fields. A repeated parameter becomes a list.
pub(crate) fn query_fields(query: &[(String, String)]) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, value) in query {
        // `list=false` stays a parameter of the read, which a policy may forbid.
        if name == "help" || (name == "list" && parse_bool(value) == Some(true)) {
            continue;
        }
        match fields.get_mut(name) {
            Some(Value::Array(values)) => values.push(value.clone().into()),
            Some(first) => *first = Value::Array(vec![first.take(), value.clone().into()]),
            None => {
                fields.insert(name.clone(), value.clone().into());
            }
        }
    }
    fields
}

/// The response-wrapping TTL in seconds, from `X-Vault-Wrap-TTL`.
pub(crate) fn wrap_ttl(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let Some(value) = first_header(headers, "x-vault-wrap-ttl") else {
        return Ok(None);
    };
    let text = value.to_str().unwrap_or("?").trim();
    if text.is_empty() {
        return Ok(None);
    }
    match duration::parse_rounding_up(text) {
        Some(0) => Ok(None),
        Some(ttl) => Ok(Some(ttl)),
        None => Err(ApiError::BadRequest(format!(
            "error parsing X-Vault-Wrap-TTL header: time: invalid duration {text:?}"
        ))),
    }
}

/// Maps an HTTP method to an operation.
pub(crate) fn parse_operation(
    method: &Method,
    headers: &HeaderMap,
    query: &[(String, String)],
) -> Result<Operation, ApiError> {
    match method.as_str() {
        // The endpoint determines whether `HEAD` is supported.
        "HEAD" => Ok(Operation::Read),
        "GET" if has_list_parameter(query)? => Ok(Operation::List),
        // As a read, OpenBao's recursive listing would return 404, like an empty folder.
        "GET" if has_scan_parameter(query) => Err(ApiError::BadRequest(
            "scan is not supported: listings are not recursive; list each folder".to_owned(),
        )),
        "GET" => Ok(Operation::Read),
        "LIST" => Ok(Operation::List),
        "PUT" | "POST" | "RECOVER" => Ok(Operation::Write),
        "DELETE" => Ok(Operation::Delete),
        "PATCH" => require_merge_patch(headers),
        "OPTIONS" => Err(ApiError::BadRequest(
            "cannot handle internal-only request operation".to_owned(),
        )),
        _ => Err(ApiError::MethodNotAllowed),
    }
}

fn has_list_parameter(query: &[(String, String)]) -> Result<bool, ApiError> {
    match query.iter().find(|(key, _)| key == "list") {
        None => Ok(false),
        Some((_, value)) => parse_bool(value).ok_or(ApiError::BadParameter),
    }
}

fn has_scan_parameter(query: &[(String, String)]) -> bool {
    query
        .iter()
        .any(|(key, value)| key == "scan" && parse_bool(value) == Some(true))
}

fn require_merge_patch(headers: &HeaderMap) -> Result<Operation, ApiError> {
    match media_type(headers) {
        None => Err(ApiError::BadRequest("mime: no media type".to_owned())),
        Some(name) if name.eq_ignore_ascii_case("application/merge-patch+json") => {
            Ok(Operation::Patch)
        }
        Some(_) => Err(ApiError::UnsupportedMediaType),
    }
}

fn media_type(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
    Some(value.split(';').next().unwrap_or_default().trim()).filter(|text| !text.is_empty())
}

/// Decodes and validates the path after `/v1/`.
pub(crate) fn parse_path(uri: &Uri) -> Result<String, ApiError> {
    let encoded = uri.path().strip_prefix("/v1/").ok_or(ApiError::NotFound)?;
    if !has_valid_escapes(encoded) {
        return Err(ApiError::BadRequest("invalid URL escape".to_owned()));
    }
    let decoded = percent_encoding::percent_decode_str(encoded)
        .decode_utf8()
        .map_err(|_| ApiError::BadRequest("the path is not valid UTF-8".to_owned()))?;
    validate_path(&decoded)?;
    Ok(decoded.into_owned())
}

/// Checks the characters, length and segments of a decoded path.
pub(super) fn validate_path(decoded: &str) -> Result<(), ApiError> {
    if decoded
        .chars()
        .any(strongroom_kit::printable::is_unprintable)
    {
        return Err(ApiError::BadPath);
    }
    if decoded.len() > MAX_PATH_BYTES {
        return Err(ApiError::BadRequest("the path is too long".to_owned()));
    }
    if segments(decoded).any(|segment| matches!(segment, b"." | b"..")) {
        return Err(ApiError::BadRequest(
            "relative paths not supported".to_owned(),
        ));
    }
    let inner = decoded.strip_suffix('/').unwrap_or(decoded);
    if segments(inner).any(<[u8]>::is_empty) && !decoded.is_empty() {
        return Err(ApiError::BadRequest(
            "empty path segments are not supported".to_owned(),
        ));
    }
    Ok(())
}

/// Splits a path at its slashes. For short texts this is much faster than `str::split`.
pub(super) fn segments(path: &str) -> impl Iterator<Item = &[u8]> {
    path.as_bytes().split(|byte| *byte == b'/')
}

/// Whether every `%` is followed by two hexadecimal digits.
fn has_valid_escapes(encoded: &str) -> bool {
    let mut bytes = encoded.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'%' {
            let digit = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_hexdigit());
            let high = bytes.next();
            let low = bytes.next();
            if !digit(high) || !digit(low) {
                return false;
            }
        }
    }
    true
}

/// The query's parameters, decoded. One that does not decode is omitted, as in Vault.
pub(crate) fn parse_query(uri: &Uri) -> Vec<(String, String)> {
    uri.query().map(form::parse_query).unwrap_or_default()
}

/// The limits that apply to a body.
pub(crate) struct BodyBounds<'l, F> {
    pub(crate) limits: &'l JsonLimits,
    /// Whether the request has a valid token.
    pub(crate) has_token: bool,
    /// Called before parsing, with the KiB that the parsed body may take besides its text.
    pub(crate) reserve_memory: F,
}

/// The fields of a request's body: a JSON object, or a form (`curl -d key=value`); an empty body
/// has none.
pub(crate) fn parse_body(
    headers: &HeaderMap,
    body: &Bytes,
    mut bounds: BodyBounds<'_, impl FnMut(usize) -> Result<(), ApiError>>,
) -> Result<Map<String, Value>, ApiError> {
    // Editors on Windows begin a file with a byte order mark, which RFC 8259 §8.1 lets a parser
    // ignore.
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let is_form = media_type(headers)
        .is_some_and(|name| name.eq_ignore_ascii_case("application/x-www-form-urlencoded"))
        && !form::is_json(body);
    let kib = if is_form {
        bounds.limits.check_form(body, bounds.has_token)?
    } else {
        bounds.limits.check_json(body, bounds.has_token)?
    };
    if kib > MAX_UNCOUNTED_KIB {
        (bounds.reserve_memory)(kib)?;
    }
    if is_form {
        form_fields(body)
    } else {
        json_fields(body)
    }
}

fn form_fields(body: &[u8]) -> Result<Map<String, Value>, ApiError> {
    let text = std::str::from_utf8(body)
        .map_err(|_| ApiError::BadRequest("the request body is not valid UTF-8".to_owned()))?;
    let fields = form::parse_fields(text)?;
    if fields.contains_key(RESERVED_NAME) {
        return Err(reserved_name_error());
    }
    Ok(fields)
}

fn json_fields(body: &[u8]) -> Result<Map<String, Value>, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Map::new());
    }
    if has_reserved_name(body) {
        return Err(reserved_name_error());
    }
    match serde_json::from_slice::<Value>(body) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(Value::Null) => Ok(Map::new()),
        Ok(_) => Err(bad_json("the body must be an object")),
        Err(error) => Err(bad_json(&describe_json_error(&error))),
    }
}

/// Whether a JSON text has a field named [`RESERVED_NAME`], at any depth and however it is escaped.
fn has_reserved_name(mut rest: &[u8]) -> bool {
    while let Some(quoted @ [_, content @ ..]) =
        memchr::memchr(b'"', rest).and_then(|offset| rest.get(offset..))
    {
        rest = skip_string(content);
        if matches!(content, [b'$' | b'\\', ..]) && rest.trim_ascii_start().starts_with(b":") {
            let name = quoted.get(..quoted.len() - rest.len()).unwrap_or_default();
            if serde_json::from_slice::<String>(name).is_ok_and(|name| name == RESERVED_NAME) {
                return true;
            }
        }
    }
    false
}

fn reserved_name_error() -> ApiError {
    ApiError::BadRequest(format!("the field name {RESERVED_NAME:?} is reserved"))
}

/// The error for a body that does not decode.
pub(crate) fn bad_json(reason: &str) -> ApiError {
    ApiError::BadRequest(format!("failed to decode {JSON_INPUT}: {reason}"))
}

/// Describes the kind and the position of the error, never the content.
fn describe_json_error(error: &serde_json::Error) -> String {
    let mut text = match error.classify() {
        Category::Eof => "unexpected end".to_owned(),
        Category::Syntax => "invalid syntax".to_owned(),
        Category::Data | Category::Io => "invalid value".to_owned(),
    };
    // Writing to a String cannot fail.
    let _ = write!(text, " at line {} column {}", error.line(), error.column());
    text
}

/// The `Authorization` header, with which clients of other protocols, such as OIDC, authenticate to
/// an engine.
pub(crate) fn authorization(headers: &HeaderMap) -> Option<Zeroizing<String>> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    Some(Zeroizing::new(value.to_owned()))
}

/// MFA passcodes by the ID or name of their method: `X-Vault-MFA: my_totp:123456`, once or several
/// times.
pub(crate) fn mfa_credentials(headers: &HeaderMap) -> MfaPasscodes {
    let mut credentials = MfaPasscodes::new();
    for (_, value) in headers
        .iter()
        .filter(|(name, _)| name.as_str() == "x-vault-mfa")
    {
        let Some((method, code)) = value.to_str().ok().and_then(|text| text.split_once(':')) else {
            continue;
        };
        let codes = credentials.entry(method.trim().to_owned()).or_default();
        codes.push(code.trim().to_owned().into());
    }
    credentials
}

/// The path in `X-Vault-Namespace`, with a trailing slash; empty for the root. An invalid namespace
/// name is refused here.
pub(crate) fn namespace(headers: &HeaderMap) -> Result<String, ApiError> {
    let Some(value) = first_header(headers, NAMESPACE) else {
        return Ok(String::new());
    };
    parse_namespace(value.to_str().unwrap_or("?")).ok_or_else(namespaces::not_found)
}

/// A namespace's path with a trailing slash; empty for the root.
pub(super) fn parse_namespace(text: &str) -> Option<String> {
    match text.trim().trim_matches('/') {
        "" | "root" => Some(String::new()),
        path if path.len() < namespaces::MAX_PATH_BYTES
            && path.split('/').all(namespaces::is_valid_name) =>
        {
            Some([path, "/"].concat())
        }
        _ => None,
    }
}

/// The consistency that a client requests for a read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadConsistency {
    /// Read this node's current state, without contacting the leader:
    /// `X-Strongroom-Consistency: stale`.
    pub(crate) stale: bool,
    /// The cluster ID and the log index that the client has seen: `X-Vault-Index`.
    pub(crate) seen_index: Option<(String, u64)>,
    /// What to do if this node is behind that index: `X-Vault-Inconsistent`.
    pub(crate) when_behind: LagBehavior,
}

/// What a read does if its node is behind the index that the client has seen. This can only happen
/// to a stale read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LagBehavior {
    /// Waits for the index: `await-state`.
    #[default]
    Wait,
    /// Fails with 412: `fail`.
    Fail,
    /// Becomes a linearizable read: `forward-active-node`.
    Linearize,
}

/// Parses the consistency headers. Usually there are none, which costs next to nothing.
pub(crate) fn read_consistency(headers: &HeaderMap) -> Result<ReadConsistency, ApiError> {
    let header_text = |name: &str| match first_header(headers, name) {
        None => "",
        Some(value) => value.to_str().unwrap_or("?").trim(),
    };
    let decode_error = |name: &str| ApiError::BadRequest(format!("failed to decode \"{name}\""));

    let when_behind = match header_text("x-vault-inconsistent") {
        "" | "await-state" => LagBehavior::Wait,
        "fail" => LagBehavior::Fail,
        "forward-active-node" => LagBehavior::Linearize,
        _ => return Err(decode_error("X-Vault-Inconsistent")),
    };
    let stale = match header_text(CONSISTENCY_NAME) {
        "" | "linearizable" => false,
        "stale" => true,
        _ => return Err(decode_error("X-Strongroom-Consistency")),
    };

    let mut index = None;
    if !header_text("x-vault-index").is_empty() {
        let values = headers.get_all("x-vault-index").iter();
        let mut texts = values.map(|value| value.to_str().unwrap_or("?").trim());
        if let Some(text) = texts.find(|text| !text.starts_with(ENTERPRISE_INDEX_PREFIX)) {
            index = parse_vault_index(text);
            // Only a stale read depends on the index.
            if index.is_none() && stale {
                return Err(decode_error("X-Vault-Index"));
            }
        }
    }

    Ok(ReadConsistency {
        stale,
        seen_index: index,
        when_behind,
    })
}

/// Parses the cluster ID and log index of an `X-Vault-Index` header.
fn parse_vault_index(text: &str) -> Option<(String, u64)> {
    let json = BASE64.decode(text).ok()?;
    let fields = serde_json::from_slice::<Map<String, Value>>(&json).ok()?;
    let cluster = fields.get("cluster")?.as_str()?.to_owned();
    let index = match fields.get("value")? {
        Value::String(text) => text.parse().ok()?,
        Value::Number(number) => number.as_u64()?,
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
    };
    Some((cluster, index))
}

/// The ID that a follower has given the request.
pub(crate) fn forwarded_request_id(headers: &HeaderMap, committed_index: u64) -> Option<RequestId> {
    let value = first_header(headers, REQUEST_ID)?.to_str().ok()?;
    RequestId::parse_forwarded(value, committed_index)
}

/// The request ID that the client has chosen, if any.
pub(crate) fn client_request_id(headers: &HeaderMap) -> Result<Option<uuid::Uuid>, ApiError> {
    match first_header(headers, REQUEST_ID) {
        None => Ok(None),
        Some(value) => value
            .to_str()
            .ok()
            .and_then(|text| uuid::Uuid::parse_str(text).ok())
            .filter(|id| !id.is_nil())
            .map(Some)
            .ok_or_else(|| ApiError::BadRequest(format!("{REQUEST_ID} must be a UUID"))),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;
    use crate::message::error::HttpErrorMapping as _;

    fn content_type_header(content_type: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(content_type))])
    }

    #[test]
    fn paths_are_decoded_and_checked() {
        for (uri, want) in [
            ("/v1/kv/app", Ok("kv/app")),
            ("/v1/kv/a%20b", Ok("kv/a b")),
            ("/v1/kv/%C3%A9", Ok("kv/é")),
            ("/v1/kv/a%2Fb", Ok("kv/a/b")),
            ("/v1/kv/a..b", Ok("kv/a..b")),
            ("/v1/kv/", Ok("kv/")),
            ("/v1/", Ok("")),
            ("/v1/kv/%2e%2e/sys", Err("relative paths not supported")),
            ("/v1/kv/../sys", Err("relative paths not supported")),
            ("/v1/kv%2F%2e%2E%2fsys", Err("relative paths not supported")),
            ("/v1/kv//app", Err("empty path segments are not supported")),
            (
                "/v1/kv/%2Fapp",
                Err("empty path segments are not supported"),
            ),
            ("/v1/%2F", Err("empty path segments are not supported")),
            ("/v1/kv/%00", Err("the path contains a control character")),
            ("/v1/kv/a%0a", Err("the path contains a control character")),
            (
                "/v1/kv/%E2%80%AE",
                Err("the path contains a control character"),
            ),
            ("/v1/kv/%ff", Err("the path is not valid UTF-8")),
            ("/v1/kv/%zz", Err("invalid URL escape")),
            ("/v1/kv/%4", Err("invalid URL escape")),
            ("/ui", Err("not found")),
            ("/v1", Err("not found")),
            ("/v1x/a", Err("not found")),
        ] {
            let got = parse_path(&uri.parse().unwrap()).map_err(|e| e.to_string());
            assert_eq!(got.as_deref().map_err(String::as_str), want, "{uri}");
        }
    }

    #[test]
    fn http_methods_map_to_vaults_operations() {
        let none = HeaderMap::new();
        let patch = content_type_header("application/merge-patch+json; charset=utf-8");
        let json = content_type_header("application/json");
        for (method, headers, path, query, want) in [
            ("GET", &none, "kv/a", "", Ok(Operation::Read)),
            ("GET", &none, "kv/a", "list=true", Ok(Operation::List)),
            ("GET", &none, "kv/a", "list=1", Ok(Operation::List)),
            ("GET", &none, "kv/a", "list=false", Ok(Operation::Read)),
            ("GET", &none, "kv/a", "list=yes", Err(400)),
            ("LIST", &none, "kv/a", "", Ok(Operation::List)),
            ("PUT", &none, "kv/a", "", Ok(Operation::Write)),
            ("POST", &none, "kv/a", "list=yes", Ok(Operation::Write)),
            ("DELETE", &none, "kv/a", "", Ok(Operation::Delete)),
            ("PATCH", &patch, "kv/a", "", Ok(Operation::Patch)),
            ("PATCH", &json, "kv/a", "", Err(415)),
            ("PATCH", &none, "kv/a", "", Err(400)),
            ("HEAD", &none, "sys/health", "", Ok(Operation::Read)),
            ("OPTIONS", &none, "kv/a", "", Err(400)),
            ("TRACE", &none, "kv/a", "", Err(405)),
            ("list", &none, "kv/a", "", Err(405)),
            ("FOO", &none, "kv/a", "", Err(405)),
        ] {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let got = parse_operation(&method, headers, &form::parse_query(query))
                .map_err(|error| error.status().as_u16());
            assert_eq!(got, want, "{method} {path}?{query}");
        }
    }

    fn parse_body_reserving(
        headers: &HeaderMap,
        body: &Bytes,
        reserve: impl FnMut(usize) -> Result<(), ApiError>,
    ) -> Result<Map<String, Value>, ApiError> {
        let bounds = BodyBounds {
            limits: &JsonLimits::DEFAULT,
            has_token: true,
            reserve_memory: reserve,
        };
        super::parse_body(headers, body, bounds)
    }

    fn parse_body(headers: &HeaderMap, body: &Bytes) -> Result<Map<String, Value>, ApiError> {
        parse_body_reserving(headers, body, |_| Ok(()))
    }

    fn json_fields(body: &Bytes) -> Result<Map<String, Value>, ApiError> {
        parse_body(&HeaderMap::new(), body)
    }

    /// Estimates the memory of a parsed value in bytes, from the capacities of its vectors and
    /// strings.
    fn size(value: &Value) -> usize {
        size_of::<Value>()
            + match value {
                Value::Null | Value::Bool(_) => 0,
                // An allocation has at least 16 bytes.
                Value::Number(number) => number.to_string().len().max(16),
                Value::String(text) => text.capacity(),
                Value::Array(values) => {
                    let spare_capacity = values.capacity() - values.len();
                    spare_capacity * size_of::<Value>() + values.iter().map(size).sum::<usize>()
                }
                // A node of a B-tree: eleven keys and values.
                Value::Object(fields) => {
                    let nodes = fields.len().div_ceil(5);
                    let node = 11 * (size_of::<String>() + size_of::<Value>()) + 16;
                    let keys = fields.keys().map(String::capacity).sum::<usize>();
                    nodes * node + keys + fields.values().map(size).sum::<usize>()
                }
            }
    }

    #[test]
    fn memory_is_reserved_before_parsing() {
        for (what, many) in [
            ("[0]", 80_000),
            ("0", 200_000),
            ("[]", 80_000),
            ("{\"\":0}", 80_000),
            ("\"a\"", 200_000),
        ] {
            let body = format!("{{\"a\":[{}]}}", vec![what; many].join(","));
            let mut asked = 0;
            let parsed = parse_body_reserving(&HeaderMap::new(), &Bytes::from(body), |kib| {
                asked += kib;
                Ok(())
            });
            let parsed = parsed.unwrap();
            let takes = size(&Value::Object(parsed)) / 1024;
            assert!(
                asked >= takes,
                "{what}: uses {takes} KiB, reserved {asked} KiB"
            );
            assert!(
                asked <= 10 * takes,
                "{what}: uses {takes} KiB, reserved {asked} KiB"
            );
        }
        let body = Bytes::from(format!("{{\"a\":[{}0]}}", "0,".repeat(10_000)));
        let refused = parse_body_reserving(&HeaderMap::new(), &body, |_| {
            Err(ApiError::Overloaded("no"))
        });
        assert!(matches!(refused, Err(ApiError::Overloaded("no"))));
    }

    #[test]
    fn the_name_that_serde_json_reserves_is_rejected() {
        let form = content_type_header("application/x-www-form-urlencoded");
        for (body, is_rejected) in [
            (r#"{"a":{"$serde_json::private::Number":"12"}}"#, true),
            (
                r#"{"a":[{"b":1,"$serde_json::private::Number" : "x"}]}"#,
                true,
            ),
            (
                r#"{"a":{"\u0024serde_json::private::Numbe\u0072":"1"}}"#,
                true,
            ),
            ("b=1&%24serde_json::private::Number=x", true),
            (r#"{"$ref":"$serde_json::private::Number","\"":1}"#, false),
        ] {
            let error = parse_body(&form, &Bytes::from_static(body.as_bytes())).err();
            let want = is_rejected.then(|| reserved_name_error().to_string());
            assert_eq!(error.map(|error| error.to_string()), want, "{body}");
        }
    }

    #[test]
    fn bodies_are_objects() {
        for (body, ok) in [
            ("", true),
            (" \n", true),
            ("{}", true),
            ("null", true),
            (r#"{"a":1}"#, true),
            ("[1]", false),
            ("{", false),
            ("\"x\"", false),
            (r#"{"a":1}x"#, false),
            (r#"{"a":"\ud800"}"#, false),
        ] {
            let got = parse_body(&HeaderMap::new(), &Bytes::from_static(body.as_bytes()));
            assert_eq!(got.is_ok(), ok, "{body}");
        }
        let deep = "[".repeat(100_000);
        assert!(json_fields(&Bytes::from(format!("{{\"a\":{deep}"))).is_err());
    }

    #[test]
    fn errors_never_repeat_the_body() {
        for body in [
            r#""hunter2""#,
            r#"{"a":hunter2}"#,
            r#"{"hunter2"}"#,
            r#"["hunter2"]"#,
        ] {
            let error = json_fields(&Bytes::from_static(body.as_bytes())).unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn json_labelled_as_a_form_is_read_as_json() {
        let headers = content_type_header("application/x-www-form-urlencoded");
        for prefix in ["", " ", "\n", "\r\n\t ", "\u{feff}", "\u{feff}\r\n"] {
            let body = Bytes::from(format!("{prefix}{{\"a\":\"b=c&d\"}}\n"));
            let got = Value::Object(parse_body(&headers, &body).unwrap());
            assert_eq!(got.to_string(), r#"{"a":"b=c&d"}"#, "{prefix:?}");
        }
        for body in [" \n", "null", " null\n"] {
            assert!(parse_body(&headers, &Bytes::from(body)).unwrap().is_empty());
        }
    }

    #[test]
    fn malformed_json_is_not_taken_for_a_form() {
        let headers = content_type_header("application/x-www-form-urlencoded");
        let utf16 = r#"{"a":"hunter2="}"#.encode_utf16().flat_map(u16::to_be_bytes);
        let texts = [
            r#" {"a":"hunter2""#,
            r#" ["hunter2"]"#,
            r#""a":"hunter2"}"#,
            r#""{\"a\":\"hunter2\"}""#,
            r#"'{"a":"hunter2"}'"#,
            r#"'{"a":"hunter2=="}'"#,
            "'{a:hunter2}'",
            "// comment\n{\"a\":\"hunter2=\"}",
            "\u{a0}{\"a\":\"hunter2\"}",
            "\u{c}{\"a\":\"hunter2\"}",
            r#"x{"a":"hunter2="}"#,
            "“a”:“hunter2=”",
            "a: hunter2",
            "a: hunter2==",
            "a:hunter2",
            "a = \"hunter2\"",
            "a=b& c=hunter2",
            "%7B%22a%22%3A%22hunter2%22%7D",
            "%7B%22a%22%3A%22hunter2%22%7D=",
            "@hunter2.json",
            "hunter2.json",
            "true",
            "123",
            "undefined",
            "None\n",
            "-",
            "%27%7B%22a%22%3A%22hunter2%22%7D%27=",
            "a=b&{c:hunter2}",
            "a=hunter2%E9&b=1",
        ];
        for body in texts.map(Bytes::from).into_iter().chain([utf16.collect()]) {
            let Err(error) = parse_body(&headers, &body) else {
                panic!("{body:?} was accepted");
            };
            assert_eq!(error.status().as_u16(), 400, "{body:?}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn forms_are_read_as_fields() {
        let headers = content_type_header("application/x-www-form-urlencoded");
        let read = |body: &'static str| {
            parse_body(&headers, &Bytes::from_static(body.as_bytes())).map(Value::Object)
        };
        for (body, want) in [
            ("a=b&c=d&c=e", r#"{"a":"b","c":"d,e"}"#),
            ("pass+word=p%40ss%3D", r#"{"pass word":"p@ss="}"#),
            (r#"{"a":1}"#, r#"{"a":1}"#),
            ("a=b&\n", r#"{"a":"b"}"#),
            ("force\n", r#"{"force":""}"#),
            ("a=b&c.d&m{a}=2", r#"{"a":"b","c.d":"","m{a}":"2"}"#),
            ("\n a=b", r#"{"a":"b"}"#),
            (r#"a={"b":1}&force"#, r#"{"a":"{\"b\":1}","force":""}"#),
            ("a%22=1&b[0]=2&c:d=3", r#"{"a\"":"1","b[0]":"2","c:d":"3"}"#),
            ("", "{}"),
        ] {
            assert_eq!(read(body).unwrap().to_string(), want, "{body}");
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        // An exponent's notation may change (`1E5` becomes `1e+5`), but not its digits.
        let text = r#"{"a":1234567890123456789012345,"b":1.10,"c":1.50e+5,"d":-0.0}"#;
        let parsed = json_fields(&Bytes::from_static(text.as_bytes())).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), text);
    }

    #[test]
    fn the_namespace_header_is_normalized_and_validated() {
        for (value, want) in [
            ("", Some("")),
            ("root/", Some("")),
            ("team", Some("team/")),
            ("/team/app/", Some("team/app/")),
            ("team//app", None),
            ("team/..", None),
            ("team/sys", None),
            ("root/team", None),
            ("+", None),
        ] {
            let headers =
                HeaderMap::from_iter([(NAMESPACE.parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(namespace(&headers).ok().as_deref(), want, "{value}");
        }
    }

    #[test]
    fn consistency_headers_are_parsed() {
        let seen = |value: &str| BASE64.encode(format!(r#"{{"cluster":"c","value":{value}}}"#));
        let (text, number, word) = (seen("\"3\""), seen("3"), seen("\"x\""));
        let at = |index| ReadConsistency {
            seen_index: Some(("c".to_owned(), index)),
            ..ReadConsistency::default()
        };
        let behind = |behind| ReadConsistency {
            when_behind: behind,
            ..ReadConsistency::default()
        };
        let stale = ReadConsistency {
            stale: true,
            ..ReadConsistency::default()
        };
        for (name, value, want) in [
            ("x-vault-request", "true", Some(ReadConsistency::default())),
            ("x-vault-index", "", Some(ReadConsistency::default())),
            ("x-vault-index", "zz", Some(ReadConsistency::default())),
            ("x-vault-index", "e30=", Some(ReadConsistency::default())),
            (
                "x-vault-index",
                word.as_str(),
                Some(ReadConsistency::default()),
            ),
            ("x-vault-index", text.as_str(), Some(at(3))),
            ("x-vault-index", number.as_str(), Some(at(3))),
            (
                "x-vault-inconsistent",
                "fail",
                Some(behind(LagBehavior::Fail)),
            ),
            (
                "x-vault-inconsistent",
                "await-state",
                Some(behind(LagBehavior::Wait)),
            ),
            (
                "x-vault-inconsistent",
                "forward-active-node",
                Some(behind(LagBehavior::Linearize)),
            ),
            ("x-vault-inconsistent", "x", None),
            ("x-strongroom-consistency", "stale", Some(stale)),
            (
                "x-strongroom-consistency",
                "linearizable",
                Some(ReadConsistency::default()),
            ),
            ("x-strongroom-consistency", "Stale", None),
        ] {
            let name: http::HeaderName = name.parse().unwrap();
            let headers = HeaderMap::from_iter([(name.clone(), value.parse().unwrap())]);
            assert_eq!(read_consistency(&headers).ok(), want, "{name}: {value}");
        }
    }

    #[test]
    fn a_wrap_ttl_below_a_second_still_wraps() {
        for (value, want) in [("0", None), ("500ms", Some(1)), ("5500ms", Some(6))] {
            let name = http::HeaderName::from_static("x-vault-wrap-ttl");
            let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
            assert_eq!(wrap_ttl(&headers).unwrap(), want, "{value}");
        }
    }

    #[test]
    fn list_is_a_parameter_unless_it_selects_the_operation() {
        for (query, want) in [("list=true", 0), ("list=false", 1), ("list=", 1)] {
            assert_eq!(
                query_fields(&form::parse_query(query)).len(),
                want,
                "{query}"
            );
        }
    }

    #[test]
    fn the_token_is_read_from_x_vault_token_or_a_bearer_header() {
        for (name, value, want) in [
            ("x-vault-token", "hvs.a", Some("hvs.a")),
            ("authorization", "Bearer hvs.a", Some("hvs.a")),
            ("authorization", "bearer  hvs.a ", Some("hvs.a")),
            ("authorization", "Basic hvs.a", None),
            ("authorization", "Bearer ", None),
            ("x-vault-token", "", None),
        ] {
            let name: http::HeaderName = name.parse().unwrap();
            let headers = HeaderMap::from_iter([(name.clone(), value.parse().unwrap())]);
            assert_eq!(
                client_token(&headers).as_deref().map(String::as_str),
                want,
                "{value:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_body_panics(body in prop::collection::vec(any::<u8>(), 0..512), form: bool) {
            let headers = if form { content_type_header("application/x-www-form-urlencoded") } else { HeaderMap::new() };
            // Either outcome is fine; only a panic is not.
            let _ = parse_body(&headers, &Bytes::from(body));
        }

        #[test]
        fn an_accepted_body_serializes_to_the_same_text(number in "-?[1-9][0-9]{0,40}(\\.[0-9]{1,20})?", text: String) {
            let text = serde_json::to_string(&text).unwrap();
            let body = format!("{{\"n\":{number},\"t\":{text}}}");
            let parsed = json_fields(&Bytes::from(body.clone())).unwrap();
            prop_assert_eq!(serde_json::to_string(&parsed).unwrap(), body);
        }

        #[test]
        fn an_accepted_path_has_no_relative_or_empty_segments(text in "/v1/[a-z%./0-9A-F]{0,40}") {
            if let Ok(uri) = text.parse::<Uri>()
                && let Ok(path) = parse_path(&uri)
            {
                prop_assert!(path.split('/').all(|s| s != ".." && s != "."));
                prop_assert!(!path.contains("//") && !path.starts_with('/'));
                prop_assert!(!path.chars().any(char::is_control));
            }
        }

        #[test]
        fn no_path_panics(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let encoded: String = bytes.iter().map(|byte| format!("%{byte:02x}")).collect();
            let uri: Uri = format!("/v1/{encoded}").parse().unwrap();
            match (parse_path(&uri), String::from_utf8(bytes)) {
                (Ok(path), Ok(text)) => prop_assert_eq!(path, text),
                (Ok(_), Err(_)) => prop_assert!(false, "invalid UTF-8 was accepted"),
                (Err(_), _) => {}
            }
        }
    }
}

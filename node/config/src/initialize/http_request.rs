//! Turns an evaluated `request` block into the HTTP request that a client would send.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, header::CONTENT_TYPE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_kit::{RequestFields, response::object_to_json_bytes};

use super::{
    error::PlanProblem,
    value_type::{PlanFields, map_or_empty, required_text, to_texts},
};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');

/// The HTTP method of an operation, and the content type if it has a body.
pub(super) fn method(operation: &str) -> Result<(&'static str, Option<&'static str>), PlanProblem> {
    match operation {
        "create" | "update" => Ok(("POST", Some("application/json"))),
        "patch" => Ok(("PATCH", Some("application/merge-patch+json"))),
        "read" => Ok(("GET", None)),
        "list" => Ok(("LIST", None)),
        "delete" => Ok(("DELETE", None)),
        _ => Err(PlanProblem::Expected(
            "operation",
            "create, read, update, patch, delete or list",
        )),
    }
}

pub(super) fn build(fields: &PlanFields) -> Result<http::Request<Bytes>, PlanProblem> {
    let (method, content_type) = method(&required_text(fields, "operation")?)?;
    let path = required_text(fields, "path")?;
    let mut uri = format!(
        "/v1/{}",
        utf8_percent_encode(path.trim_start_matches('/'), ESCAPED)
    );
    let data = RequestFields::from(map_or_empty(fields, "data")?);
    let mut request = http::Request::builder().method(method);
    let mut body = Bytes::new();
    if let Some(content_type) = content_type {
        request = request.header(CONTENT_TYPE, content_type);
        let json =
            object_to_json_bytes(&data).map_err(|_| PlanProblem::Expected("data", "JSON"))?;
        body = Bytes::from_owner(json);
    } else if !data.is_empty() {
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(text_pairs(&data, "the data of a read, list or delete")?);
        uri = format!("{uri}?{}", query.finish());
    }

    let mut headers = text_pairs(&map_or_empty(fields, "headers")?, "headers")?;
    if fields.contains_key("token") {
        headers.push(("x-vault-token".to_owned(), required_text(fields, "token")?));
    }
    for (name, value) in headers {
        let header = HeaderName::try_from(name)
            .ok()
            .zip(HeaderValue::from_str(value.trim()).ok());
        let (name, mut value) =
            header.ok_or(PlanProblem::Expected("token and headers", "valid in HTTP"))?;
        value.set_sensitive(true);
        request = request.header(name, value);
    }
    request
        .uri(uri)
        .body(body)
        .map_err(|_| PlanProblem::Expected("path", "valid in a URL"))
}

fn text_pairs(
    fields: &PlanFields,
    setting: &'static str,
) -> Result<Vec<(String, String)>, PlanProblem> {
    let mut pairs = Vec::new();
    for (name, value) in fields {
        let texts = to_texts(value).ok_or(PlanProblem::Expected(
            setting,
            "strings or lists of strings",
        ))?;
        pairs.extend(texts.into_iter().map(|text| (name.clone(), text)));
    }
    Ok(pairs)
}

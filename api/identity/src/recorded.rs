//! For tests: runs one request of a recording, which is a transcript of requests to a real
//! Vault-compatible server and its responses. The tests of `strongroom-engines` include this file
//! too.
//!
//! A recording has a request in one line (`PUT data/a {"data":{}}`) and its response in the next:
//! the status, then the body without the fields that the core adds, such as `request_id`.
//! Timestamps are replaced by `TIME`, and long messages by Strongroom's own wording.

use serde_json::{Map, Value, json};
use strongroom_kit::{Failure, Operation, Response, testing::TestMount};

/// Runs a request line of a recording, and formats the response as a response line.
pub(crate) fn run_request_line(mount: &TestMount, request: &str) -> String {
    let mut parts = request.splitn(3, ' ');
    let operation = match parts.next().unwrap() {
        "GET" => Operation::Read,
        "LIST" => Operation::List,
        "PUT" => Operation::Write,
        "PATCH" => Operation::Patch,
        "DELETE" => Operation::Delete,
        other => panic!("{other}"),
    };
    let path = parts.next().unwrap().trim_start_matches('/');
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let query = query.split('&').filter_map(|pair| pair.split_once('='));
    let query: Map<_, _> = query
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect();
    let body = parts.next().map(str::to_owned);
    let fields = body.unwrap_or_else(|| Value::Object(query).to_string());
    format_response(mount.run_blocking(operation, path, fields))
}

fn format_response(response: Result<Response, Failure>) -> String {
    let (status, body) = match response {
        Ok(response) => status_and_body(&response),
        Err(failure) => {
            let status = match failure {
                Failure::BadRequest(_) => 400,
                Failure::NotFound => return r#"404 {"errors":[]}"#.to_owned(),
                Failure::UnsupportedOperation => 405,
                other => panic!("{other:?}"),
            };
            (status, Some(json!({ "errors": [failure.to_string()] })))
        }
    };
    let body = body.map(|body| format!(" {body}")).unwrap_or_default();
    format!("{status}{body}")
}

fn status_and_body(response: &Response) -> (u16, Option<Value>) {
    let status = response.status;
    if response.data.is_none() && response.warnings.is_empty() {
        return (status.unwrap_or(204), None);
    }
    let data = response.data.as_ref();
    let data = data.map(|data| serde_json::from_slice(data).unwrap());
    let mut body = json!({ "data": without_times(data.unwrap_or_default()) });
    if response.lease_duration > 0 {
        body["lease_duration"] = response.lease_duration.into();
    }
    if !response.warnings.is_empty() {
        body["warnings"] = json!(response.warnings);
    }
    (status.unwrap_or(200), Some(body))
}

/// Checks the format of every time in `value`, and replaces it with `TIME`.
fn without_times(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| match value {
                Value::String(time) if name.ends_with("_time") && !time.is_empty() => {
                    assert!(
                        time.ends_with('Z') && strongroom_kit::time::parse_ms(&time).is_some(),
                        "{time}"
                    );
                    (name, "TIME".into())
                }
                value => (name, without_times(value)),
            })
            .collect(),
        Value::Array(items) => items.into_iter().map(without_times).collect(),
        value => value,
    }
}

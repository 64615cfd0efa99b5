//! `read`, `write`, `patch`, `delete`, `list` and `unwrap`: any path and any answer, as they are.

use std::collections::BTreeSet;

use clap::Args;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::{
    Context, Failure,
    api::{self, Api, ApiError},
    data,
    options::Run,
    output::{Format, plain, table},
    secret,
};

/// As typed, without spaces and slashes around it.
pub(crate) fn sanitize(path: &str) -> String {
    path.trim().trim_matches('/').to_owned()
}

/// 404 is no error for what only asks: `None`, unless the body has something to say.
///
/// # Errors
/// Any other refusal.
pub(crate) fn or_nothing(
    outcome: Result<Option<Value>, ApiError>,
) -> Result<Option<Value>, ApiError> {
    match outcome {
        Err(ApiError::Status { status, body, .. }) if status == StatusCode::NOT_FOUND => {
            let parsed: Option<Value> = serde_json::from_slice(&body).ok();
            Ok(parsed.filter(|answer| !secret::is_empty(answer)))
        }
        other => other,
    }
}

/// What `KEY=VALUE` arguments say.
///
/// # Errors
/// One that says nothing.
pub(crate) fn pairs(cx: &mut Context<'_>, pairs: &[String]) -> Result<Map<String, Value>, Failure> {
    data::parse(pairs, cx.input)
        .map_err(|why| Failure::Local(format!("Failed to parse K=V data: {why}")))
}

/// The same for a query.
fn query(cx: &mut Context<'_>, data: &[String]) -> Result<Vec<(String, String)>, Failure> {
    let mut query = Vec::new();
    for (name, value) in pairs(cx, data)? {
        let values = match value.as_array() {
            Some(values) => values.iter().map(plain).collect(),
            None => vec![plain(&value)],
        };
        query.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    Ok(query)
}

fn nothing_at(path: &str) -> Failure {
    Failure::Remote(format!("No value found at {path}"))
}

/// `read`.
#[derive(Args)]
pub struct Read {
    /// API path, without /v1/.
    path: String,
    /// Query parameters, as KEY=VALUE pairs.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

impl Run for Read {
    const HAS_RAW_FORMAT: bool = true;

    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = sanitize(&self.path);
        let query = query(cx, &self.data)?;
        if cx.is_raw {
            let body = cx.api()?.get_raw(&path, &query);
            let body = body.map_err(|error| error.during(&format!("Error reading {path}")))?;
            return cx.out.write_all(&body).map_err(|_| Failure::Quiet(1));
        }
        let answer = or_nothing(cx.api()?.ask(Method::GET, &path, &query))
            .map_err(|error| error.during(&format!("Error reading {path}")))?;
        match answer {
            Some(answer) => secret::print(cx, &secret::with_envelope(answer)),
            None => Err(nothing_at(&path)),
        }
    }
}

/// `write`.
#[derive(Args)]
pub struct Write {
    /// API path, without /v1/.
    path: String,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
    /// Send the request without data.
    #[arg(long, visible_alias = "f")]
    force: bool,
}

impl Run for Write {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = sanitize(&self.path);
        if self.data.is_empty() && !self.force {
            return Err(Failure::Local("Must supply data or use -force".to_owned()));
        }
        let data = pairs(cx, &self.data)?;
        let mut api = cx.api()?;
        put(cx, &mut api, &path, &Value::Object(data))
    }
}

/// `patch`.
#[derive(Args)]
pub struct Patch {
    /// API path, without /v1/.
    path: String,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
    /// Send the request without data.
    #[arg(long, visible_alias = "f")]
    force: bool,
}

impl Run for Patch {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = sanitize(&self.path);
        if self.data.is_empty() && !self.force {
            return Err(Failure::Local("Must supply data or use -force".to_owned()));
        }
        let data = pairs(cx, &self.data)?;
        let answer = cx
            .api()?
            .call(Method::PATCH, &path, Some(&Value::Object(data)));
        written(cx, &path, answer)
    }
}

/// Writes and says so, or prints what came back.
///
/// # Errors
/// The server refused.
pub(crate) fn put(
    cx: &mut Context<'_>,
    api: &mut Api,
    path: &str,
    data: &Value,
) -> Result<(), Failure> {
    let answer = api.call(Method::PUT, path, Some(data));
    written(cx, path, answer)
}

/// Says that something was written, or prints what came back.
///
/// # Errors
/// The server refused.
pub(crate) fn written(
    cx: &mut Context<'_>,
    path: &str,
    answer: Result<Option<Value>, ApiError>,
) -> Result<(), Failure> {
    match answer.map_err(|error| error.during(&format!("Error writing data to {path}")))? {
        Some(answer) => secret::print(cx, &secret::with_envelope(answer)),
        None if cx.format == Format::Table => {
            cx.print(&format!("Success! Data written to: {path}\n"))
        }
        None => Ok(()),
    }
}

/// `delete`.
#[derive(Args)]
pub struct Delete {
    /// API path, without /v1/.
    path: String,
    /// Query parameters, as KEY=VALUE pairs.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

impl Run for Delete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = sanitize(&self.path);
        let query = query(cx, &self.data)?;
        let answer = cx.api()?.ask(Method::DELETE, &path, &query);
        match (&answer, cx.field.clone()) {
            (Ok(Some(response)), Some(field)) => secret::print_field(cx, response, &field),
            _ => deleted(cx, &path, answer),
        }
    }
}

/// Says that something was deleted.
///
/// # Errors
/// The server refused.
pub(crate) fn deleted(
    cx: &mut Context<'_>,
    path: &str,
    answer: Result<Option<Value>, ApiError>,
) -> Result<(), Failure> {
    let answer = answer.map_err(|error| error.during(&format!("Error deleting {path}")))?;
    if let Some(answer) = &answer {
        secret::print_warnings(cx, answer);
    }
    if cx.format == Format::Table {
        cx.print(&format!(
            "Success! Data deleted (if it existed) at: {path}\n"
        ))?;
    }
    Ok(())
}

// The flags that select a page of a list.
#[derive(Args)]
pub(crate) struct Paging {
    /// List only keys that sort after this one.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Maximum number of keys to list.
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u64>,
}

impl Paging {
    pub(crate) fn query(self) -> Vec<(String, String)> {
        let after = self.after.map(|name| ("after".to_owned(), name));
        let limit = self
            .limit
            .map(|most| ("limit".to_owned(), most.to_string()));
        after.into_iter().chain(limit).collect()
    }
}

/// `list`.
#[derive(Args)]
pub struct List {
    /// API path, without /v1/.
    path: String,
    #[command(flatten)]
    page: Paging,
    /// Also print the details that the server has for each key.
    ///
    /// Environment: STRONGROOM_DETAILED, VAULT_DETAILED, BAO_DETAILED.
    #[arg(long)]
    detailed: bool,
}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = sanitize(&self.path);
        let mut api = cx.api()?;
        let detailed = self.detailed || api::switch(cx.environment, "DETAILED")?;
        list_with(cx, &mut api, &path, self.page.query(), detailed)
    }
}

/// Lists `path`.
///
/// # Errors
/// The server refused, or there is nothing.
pub(crate) fn list(
    cx: &mut Context<'_>,
    api: &mut Api,
    path: &str,
    query: Vec<(String, String)>,
) -> Result<(), Failure> {
    list_with(cx, api, path, query, false)
}

fn list_with(
    cx: &mut Context<'_>,
    api: &mut Api,
    path: &str,
    mut query: Vec<(String, String)>,
    detailed: bool,
) -> Result<(), Failure> {
    query.push(("list".to_owned(), "true".to_owned()));
    let answer = or_nothing(api.ask(Method::GET, path, &query))
        .map_err(|error| error.during(&format!("Error listing {path}")))?;
    let keys = answer
        .as_ref()
        .and_then(|answer| answer.pointer("/data/keys"))
        .filter(|keys| keys.is_array());
    let Some(keys) = keys else {
        if cx.format == Format::Table {
            return Err(nothing_at(path));
        }
        cx.print("{}\n")?;
        return Err(Failure::Quiet(2));
    };
    let whole = answer.as_ref().filter(|_| detailed);
    if cx.format != Format::Table {
        return match whole {
            Some(whole) => secret::print(cx, whole),
            None => secret::print_structured(cx, keys),
        };
    }
    let rows = key_rows(
        keys,
        whole.and_then(|whole| whole.pointer("/data/key_info")),
    );
    if let Some(answer) = &answer {
        secret::print_warnings(cx, answer);
    }
    cx.print(&table(&rows))
}

/// A heading and a row for each key, with a column for each field of `key_info`.
fn key_rows(keys: &Value, key_info: Option<&Value>) -> Vec<Vec<String>> {
    let details = key_info.and_then(Value::as_object).into_iter();
    let details = details.flat_map(Map::values).filter_map(Value::as_object);
    let columns: BTreeSet<&String> = details.flat_map(Map::keys).collect();
    let mut heading = vec!["Keys".to_owned()];
    heading.extend(columns.iter().map(|name| (*name).clone()));
    let mut rows = vec![heading];
    for key in keys.as_array().into_iter().flatten() {
        let key = key.as_str().unwrap_or_default();
        let cell = |name: &&String| Some(plain(key_info?.get(key)?.get(name.as_str())?));
        let mut row = vec![key.to_owned()];
        row.extend(columns.iter().map(|name| cell(name).unwrap_or_default()));
        rows.push(row);
    }
    rows
}

/// `unwrap`.
#[derive(Args)]
pub struct Unwrap {
    /// Wrapping token [default: the current token].
    token: Option<String>,
}

impl Run for Unwrap {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let body = match self.token {
            // Nobody is logged in: the wrapping token may be used for what it wraps.
            Some(token) if !api.has_token() => {
                api.set_token(Zeroizing::new(token));
                None
            }
            Some(token) => Some(json!({ "token": token })),
            None => None,
        };
        let answer = api
            .call(Method::PUT, "sys/wrapping/unwrap", body.as_ref())
            .map_err(|error| error.during("Error unwrapping"))?;
        match answer {
            Some(answer) => secret::print(cx, &answer),
            None => Err(Failure::Remote(
                "Could not find wrapped response".to_owned(),
            )),
        }
    }
}

//! The generic commands `read`, `write`, `patch`, `delete`, `list`, `recover` and `unwrap`, which
//! work on any API path without interpreting the response.

use std::collections::BTreeSet;

use clap::{Args, builder::NonEmptyStringValueParser};
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::{
    CliError, CommandContext,
    api::{self, CliClient, CliRequestError},
    key_value_args, loaded_snapshot,
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    readable, response,
    wait::{BackgroundJob, WaitArgs},
};

/// Trims surrounding white space and slashes from a path.
pub(crate) fn sanitize_path(path: &str) -> String {
    path.trim().trim_matches('/').to_owned()
}

/// Treats a 404 response to a read or list as a success: returns its body if that has content, and
/// otherwise `None`.
///
/// # Errors
/// Any other error is passed through.
pub(crate) fn ignore_not_found(
    outcome: Result<Option<Value>, CliRequestError>,
) -> Result<Option<Value>, CliRequestError> {
    match outcome {
        Err(CliRequestError::Status { status, body, .. }) if status == StatusCode::NOT_FOUND => {
            let parsed: Option<Value> = serde_json::from_slice(&body).ok();
            Ok(parsed.filter(|response| !response::is_empty(response)))
        }
        other => other,
    }
}

/// Treats a request that a control group holds as a success, as Vault's CLI does. Only for a
/// command that prints the wrapping token and does nothing more.
///
/// # Errors
/// Any other error is passed through.
pub(crate) fn accept_held(
    outcome: Result<Option<Value>, CliRequestError>,
) -> Result<Option<Value>, CliRequestError> {
    match outcome {
        Err(CliRequestError::Held(response)) => Ok(Some(response)),
        other => other,
    }
}

/// Parses `KEY=VALUE` arguments into a JSON object.
///
/// # Errors
/// An argument is malformed or its input cannot be read.
pub(crate) fn parse_pairs(
    cx: &mut CommandContext<'_>,
    pairs: &[String],
) -> Result<Map<String, Value>, CliError> {
    key_value_args::parse(pairs, cx.input)
        .map_err(|reason| CliError::Local(format!("Failed to parse K=V data: {reason}")))
}

/// Parses `KEY=VALUE` arguments into query parameters.
fn parse_query(
    cx: &mut CommandContext<'_>,
    data: &[String],
) -> Result<Vec<(String, String)>, CliError> {
    let mut query = Vec::new();
    for (name, value) in parse_pairs(cx, data)? {
        let values = match value.as_array() {
            Some(values) => values.iter().map(display_value).collect(),
            None => vec![display_value(&value)],
        };
        query.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    Ok(query)
}

pub(crate) fn not_found_error(path: &str) -> CliError {
    CliError::Remote(format!("No value found at {path}"))
}

// The flag that directs a read or a list to a loaded snapshot.
#[derive(Args)]
pub(crate) struct ReadSnapshotArgs {
    /// Read from the loaded snapshot with this ID instead of the live data.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    snapshot_id: Option<String>,
}

impl ReadSnapshotArgs {
    pub(crate) fn into_query(self) -> Option<(String, String)> {
        Some(("read_snapshot_id".to_owned(), self.snapshot_id?))
    }
}

/// `read`.
#[derive(Args)]
pub struct LogicalReadCommand {
    /// API path, without /v1/.
    path: String,
    /// Query parameters, as KEY=VALUE pairs.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
    #[command(flatten)]
    snapshot: ReadSnapshotArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for LogicalReadCommand {
    const HAS_RAW_FORMAT: bool = true;

    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        let mut query = parse_query(cx, &self.data)?;
        query.extend(self.snapshot.into_query());
        if self.wait.is_set() {
            if cx.is_raw || !query.is_empty() {
                let reason = "-wait cannot be used with K=V, -snapshot-id or -format=raw";
                return Err(CliError::Local(reason.to_owned()));
            }
            let mut api = cx.api()?;
            let status = BackgroundJob::reported_at(&path)?
                .follow(cx, &mut api, self.wait, &Value::Null)
                .map_err(|error| error.with_context(&format!("Error waiting for {path}")))?;
            return readable::print(cx, &path, &status.unwrap_or_default());
        }
        if cx.is_raw {
            let body = match cx.api()?.get_raw(&path, &query) {
                Err(CliRequestError::Held(response)) => Ok(response.to_string().into()),
                other => other,
            };
            let body =
                body.map_err(|error| error.with_context(&format!("Error reading {path}")))?;
            return cx.out.write_all(&body).map_err(|_| CliError::ExitCode(1));
        }
        let response = cx.api()?.call_with_query(Method::GET, &path, &query);
        let response = ignore_not_found(accept_held(response))
            .map_err(|error| error.with_context(&format!("Error reading {path}")))?;
        match response {
            Some(response) => readable::print(cx, &path, &response::with_envelope(response)),
            None => Err(not_found_error(&path)),
        }
    }
}

/// `write`.
#[derive(Args)]
pub struct LogicalWriteCommand {
    /// API path, without /v1/.
    path: String,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
    /// Send the request without data.
    #[arg(long, visible_alias = "f")]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for LogicalWriteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        if self.data.is_empty() && !self.force {
            return Err(CliError::Local("Must supply data or use -force".to_owned()));
        }
        let data = parse_pairs(cx, &self.data)?;
        let mut api = cx.api()?;
        if self.wait.is_set() {
            let response = BackgroundJob::started_by(&path)?
                .run(cx, &mut api, self.wait, &path, Some(&Value::Object(data)))
                .map_err(|error| error.with_context(&format!("Error completing {path}")))?;
            return print_write_result(cx, &path, Ok(response));
        }
        write_and_print(cx, &mut api, &path, &Value::Object(data))
    }
}

/// `patch`.
#[derive(Args)]
pub struct LogicalPatchCommand {
    /// API path, without /v1/.
    path: String,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
    /// Send the request without data.
    #[arg(long, visible_alias = "f")]
    force: bool,
}

impl RunCommand for LogicalPatchCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        if self.data.is_empty() && !self.force {
            return Err(CliError::Local("Must supply data or use -force".to_owned()));
        }
        let data = parse_pairs(cx, &self.data)?;
        let response = cx
            .api()?
            .call(Method::PATCH, &path, Some(&Value::Object(data)));
        print_write_result(cx, &path, response)
    }
}

/// Writes `data` to `path` and prints the result.
///
/// # Errors
/// The request failed.
pub(crate) fn write_and_print(
    cx: &mut CommandContext<'_>,
    api: &mut CliClient,
    path: &str,
    data: &Value,
) -> Result<(), CliError> {
    let response = api.call(Method::PUT, path, Some(data));
    print_write_result(cx, path, response)
}

/// Prints the response to a write, or a success message if it has no body.
///
/// # Errors
/// The request failed.
pub(crate) fn print_write_result(
    cx: &mut CommandContext<'_>,
    path: &str,
    response: Result<Option<Value>, CliRequestError>,
) -> Result<(), CliError> {
    let response = accept_held(response);
    match response.map_err(|error| error.with_context(&format!("Error writing data to {path}")))? {
        Some(response) => readable::print(cx, path, &response::with_envelope(response)),
        None if cx.format == OutputFormat::Table => {
            cx.print(&format!("Success! Data written to: {path}\n"))
        }
        None => Ok(()),
    }
}

/// `recover`.
#[derive(Args)]
pub struct LogicalRecoverCommand {
    /// ID of the loaded snapshot.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    snapshot_id: String,
    /// API path of the secret in the snapshot, in the same mount [default: PATH].
    #[arg(long, value_name = "PATH", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// API path to write, without /v1/.
    path: String,
}

impl RunCommand for LogicalRecoverCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        let source = self.from.as_deref().map(sanitize_path);
        let source = source.as_deref().unwrap_or(&path);
        loaded_snapshot::recover(cx, &self.snapshot_id, source, &path, &json!({}))
    }
}

/// `delete`.
#[derive(Args)]
pub struct LogicalDeleteCommand {
    /// API path, without /v1/.
    path: String,
    /// Query parameters, as KEY=VALUE pairs.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

impl RunCommand for LogicalDeleteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        let query = parse_query(cx, &self.data)?;
        let result = cx.api()?.call_with_query(Method::DELETE, &path, &query);
        print_delete_result(cx, &path, result)
    }
}

/// Prints the warnings and the success message of a delete, or the `-field` of its response.
///
/// # Errors
/// The request failed.
pub(crate) fn print_delete_result(
    cx: &mut CommandContext<'_>,
    path: &str,
    response: Result<Option<Value>, CliRequestError>,
) -> Result<(), CliError> {
    let response = accept_held(response)
        .map_err(|error| error.with_context(&format!("Error deleting {path}")))?;
    if let Some(response) = &response {
        if cx.field.is_some() || response::is_wrapped(response) {
            return response::print(cx, response);
        }
        response::print_warnings(cx, response);
    }
    if cx.format == OutputFormat::Table {
        cx.print(&format!(
            "Success! Data deleted (if it existed) at: {path}\n"
        ))?;
    }
    Ok(())
}

// The flags that select a page of a list.
#[derive(Args)]
pub(crate) struct PaginationArgs {
    /// List only keys that sort after this one.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Maximum number of keys to list.
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u64>,
}

impl PaginationArgs {
    pub(crate) fn into_query(self) -> Vec<(String, String)> {
        let after = self.after.map(|name| ("after".to_owned(), name));
        let limit = self
            .limit
            .map(|count| ("limit".to_owned(), count.to_string()));
        after.into_iter().chain(limit).collect()
    }
}

/// `list`.
#[derive(Args)]
pub struct LogicalListCommand {
    /// API path, without /v1/.
    path: String,
    #[command(flatten)]
    page: PaginationArgs,
    #[command(flatten)]
    snapshot: ReadSnapshotArgs,
    /// Also print the details that the server has for each key.
    ///
    /// Environment: STRONGROOM_DETAILED, VAULT_DETAILED, BAO_DETAILED.
    #[arg(long)]
    detailed: bool,
}

impl RunCommand for LogicalListCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = sanitize_path(&self.path);
        let mut api = cx.api()?;
        let detail = if self.detailed || api::bool_variable(cx.environment, "DETAILED")? {
            ListDetail::WithKeyInfo
        } else {
            ListDetail::KeysOnly
        };
        let mut query = self.page.into_query();
        query.extend(self.snapshot.into_query());
        list_keys(cx, &mut api, &path, query, detail)
    }
}

/// Prints the keys under `path`.
///
/// # Errors
/// The request failed, or there are no keys.
pub(crate) fn list(
    cx: &mut CommandContext<'_>,
    api: &mut CliClient,
    path: &str,
    query: Vec<(String, String)>,
) -> Result<(), CliError> {
    list_keys(cx, api, path, query, ListDetail::KeysOnly)
}

/// How much of a list response is printed.
#[derive(Clone, Copy)]
enum ListDetail {
    KeysOnly,
    WithKeyInfo,
}

fn list_keys(
    cx: &mut CommandContext<'_>,
    api: &mut CliClient,
    path: &str,
    mut query: Vec<(String, String)>,
    detail: ListDetail,
) -> Result<(), CliError> {
    query.push(("list".to_owned(), "true".to_owned()));
    let response = ignore_not_found(accept_held(api.call_with_query(Method::GET, path, &query)))
        .map_err(|error| error.with_context(&format!("Error listing {path}")))?;
    if let Some(response) = &response
        && response::is_wrapped(response)
    {
        return response::print(cx, response);
    }

    let keys = response
        .as_ref()
        .and_then(|response| response.pointer("/data/keys"))
        .filter(|keys| keys.is_array());
    let Some(keys) = keys else {
        if cx.format == OutputFormat::Table {
            return Err(not_found_error(path));
        }
        cx.print("{}\n")?;
        return Err(CliError::ExitCode(2));
    };

    let detailed_response = match detail {
        ListDetail::KeysOnly => None,
        ListDetail::WithKeyInfo => response.as_ref(),
    };
    if cx.format != OutputFormat::Table {
        return match detailed_response {
            Some(detailed_response) => response::print(cx, detailed_response),
            None => response::print_structured(cx, keys),
        };
    }

    let is_own = detailed_response.is_some_and(|it| readable::is_own_endpoint(path, it));
    let rows = key_rows(
        if is_own {
            readable::cell
        } else {
            display_value
        },
        keys,
        detailed_response.and_then(|detailed_response| detailed_response.pointer("/data/key_info")),
    );
    if let Some(response) = &response {
        response::print_warnings(cx, response);
    }
    cx.print(&render_table(&rows))
}

/// Builds the header and one row per key, with a column for each field of `key_info`.
fn key_rows(
    display: fn(&Value) -> String,
    keys: &Value,
    key_info: Option<&Value>,
) -> Vec<Vec<String>> {
    let details = key_info.and_then(Value::as_object).into_iter();
    let details = details.flat_map(Map::values).filter_map(Value::as_object);
    let columns: BTreeSet<&String> = details.flat_map(Map::keys).collect();
    let mut heading = vec!["Keys".to_owned()];
    heading.extend(columns.iter().map(|name| (*name).clone()));
    let mut rows = vec![heading];
    for key in keys.as_array().into_iter().flatten() {
        let key = key.as_str().unwrap_or_default();
        let cell = |name: &&String| Some(display(key_info?.get(key)?.get(name.as_str())?));
        let mut row = vec![key.to_owned()];
        row.extend(columns.iter().map(|name| cell(name).unwrap_or_default()));
        rows.push(row);
    }
    rows
}

/// `unwrap`.
#[derive(Args)]
pub struct UnwrapCommand {
    /// Wrapping token [default: the current token].
    token: Option<String>,
}

impl RunCommand for UnwrapCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let body = match self.token {
            // Without a client token, the wrapping token authenticates the request to unwrap
            // itself.
            Some(token) if !api.has_token() => {
                api.set_token(Zeroizing::new(token));
                None
            }
            Some(token) => Some(json!({ "token": token })),
            None => None,
        };
        let response = api
            .call(Method::PUT, "sys/wrapping/unwrap", body.as_ref())
            .map_err(|error| error.with_context("Error unwrapping"))?;
        match response {
            Some(response) => response::print(cx, &response::with_envelope(response)),
            // An approved request of a control group may have no response body.
            None if cx.format == OutputFormat::Table => {
                cx.print("Success! The request was executed, and returned no data.\n")
            }
            None => Ok(()),
        }
    }
}

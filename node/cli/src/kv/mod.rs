//! `kv …`: asks the server which version a store is, then uses the right paths.

mod metadata;
mod versions;

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};

use self::{
    metadata::Metadata,
    versions::{Delete, Destroy, Rollback, Undelete},
};
use super::{
    Context, Failure,
    api::Api,
    logical::{self, or_nothing, pairs, sanitize},
    mounts::{self, Kind},
    options::{OnServer, Run, WithField, WithFormat},
    output::{Format, heading, key_values, plain},
    secret,
};

/// `kv …`.
#[derive(Subcommand)]
pub enum Kv {
    /// Delete a secret, or versions of it.
    ///
    /// In KV version 2 this is a soft delete, which "strongroom kv undelete" reverses. The command also succeeds if the secret does not
    /// exist.
    #[command(after_help = "Example:\n  $ strongroom kv delete -mount=kv app")]
    Delete(OnServer<WithFormat<Delete>>),
    /// Permanently destroy versions of a secret.
    #[command(after_help = "Example:\n  $ strongroom kv destroy -mount=kv -versions=1,2 app")]
    Destroy(OnServer<WithFormat<Destroy>>),
    /// Upgrade a KV version 1 mount to version 2.
    #[command(after_help = "Example:\n  $ strongroom kv enable-versioning kv")]
    EnableVersioning(OnServer<WithFormat<EnableVersioning>>),
    /// Read a secret.
    #[command(
        after_help = "Example:\n  $ strongroom kv get -mount=kv app\n  $ strongroom kv get kv/app"
    )]
    Get(OnServer<WithField<Get>>),
    /// List secrets.
    ///
    /// Keys that end in a slash are folders.
    #[command(after_help = "Example:\n  $ strongroom kv list kv/")]
    List(OnServer<WithFormat<List>>),
    /// Read and change the metadata of secrets.
    #[command(subcommand)]
    Metadata(Metadata),
    /// Update individual fields of a secret.
    ///
    /// Requires KV version 2. Pass data as for "strongroom kv put".
    #[command(after_help = "Example:\n  $ strongroom kv patch -mount=kv app password=y")]
    Patch(OnServer<WithField<Patch>>),
    /// Write a secret, replacing all its fields.
    ///
    /// Pass data as KEY=VALUE pairs. KEY=@FILE reads the value from a file, and KEY=- from standard input. "@FILE" or "-" without a key
    /// reads a JSON object.
    #[command(after_help = "Example:\n  $ strongroom kv put -mount=kv app password=x")]
    Put(OnServer<WithField<Put>>),
    /// Restore an earlier version of a secret as a new version.
    #[command(after_help = "Example:\n  $ strongroom kv rollback -mount=kv -version=2 app")]
    Rollback(OnServer<WithField<Rollback>>),
    /// Restore deleted versions of a secret.
    #[command(after_help = "Example:\n  $ strongroom kv undelete -mount=kv -versions=3 app")]
    Undelete(OnServer<WithFormat<Undelete>>),
}

impl Run for Kv {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Delete(command) => command.run(cx),
            Self::Destroy(command) => command.run(cx),
            Self::EnableVersioning(command) => command.run(cx),
            Self::Get(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Metadata(command) => command.run(cx),
            Self::Patch(command) => command.run(cx),
            Self::Put(command) => command.run(cx),
            Self::Rollback(command) => command.run(cx),
            Self::Undelete(command) => command.run(cx),
        }
    }
}

/// Which secret, as one types it.
#[derive(Args)]
struct Named {
    /// Mount path of the KV engine; PATH is then relative to it.
    ///
    /// Without this flag, PATH includes the mount path.
    #[arg(long)]
    mount: Option<String>,
    /// Path of the secret, including the mount path unless -mount is set.
    path: String,
}

impl Named {
    fn locate(&self, api: &mut Api) -> Result<Place, Failure> {
        locate(api, self.mount.as_deref(), &self.path)
    }
}

/// Where a secret is.
struct Place {
    /// As typed, for messages.
    shown: String,
    mount: String,
    below: String,
    /// The store keeps versions.
    versioned: bool,
}

impl Place {
    /// The path to use; `part` is `data`, `metadata` and so on, which only stores with versions have.
    fn path(&self, part: &str) -> String {
        let part = if self.versioned { part } else { "" };
        let pieces = [self.mount.as_str(), part, self.below.as_str()];
        let pieces: Vec<&str> = pieces
            .into_iter()
            .filter(|piece| !piece.is_empty())
            .collect();
        pieces.join("/")
    }
}

/// Asks where the mount of a path ends and of which version it is.
fn locate(api: &mut Api, mount: Option<&str>, path: &str) -> Result<Place, Failure> {
    let named = mount.map(sanitize);
    let shown = sanitize(path);
    let asked = named.as_deref().unwrap_or(&shown);
    let answer = match api.prepare(&format!("sys/internal/ui/mounts/{asked}")) {
        Ok(answer) => answer.unwrap_or_default(),
        // A server without that path has only stores without versions.
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
            return Ok(Place {
                below: shown.clone(),
                shown,
                mount: named.unwrap_or_default(),
                versioned: false,
            });
        }
        Err(error) => return Err(error.during("")),
    };
    let mount = answer
        .pointer("/data/path")
        .and_then(Value::as_str)
        .map(sanitize)
        .ok_or_else(|| Failure::Remote("the server did not return the mount path".to_owned()))?;
    let version = answer.pointer("/data/options/version");
    let below = match &named {
        Some(_) => shown.clone(),
        None => shown.strip_prefix(&mount).map(sanitize).unwrap_or_default(),
    };
    Ok(Place {
        shown,
        mount,
        below,
        versioned: version.is_some_and(|version| plain(version) == "2"),
    })
}

/// Reads a secret, or one version of it; `None` if there is none.
fn read(api: &mut Api, path: &str, version: Option<u64>) -> Result<Option<Value>, Failure> {
    let version = version.filter(|version| *version > 0);
    let query = version.map(|version| ("version".to_owned(), version.to_string()));
    let query: Vec<_> = query.into_iter().collect();
    or_nothing(api.ask(Method::GET, path, &query))
        .map_err(|error| error.during(&format!("Error reading {path}")))
}

fn nothing_at(path: &str) -> Failure {
    Failure::Remote(format!("No value found at {path}"))
}

/// `kv get`.
#[derive(Args)]
pub struct Get {
    /// Version to read; KV version 2 only [default: the latest].
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
    #[command(flatten)]
    named: Named,
}

impl Run for Get {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        let path = place.path("data");
        let version = self.version.filter(|_| place.versioned);
        let answer = read(&mut api, &path, version)?.ok_or_else(|| nothing_at(&path))?;
        if is_wrapped(&answer) {
            return secret::print(cx, &answer);
        }
        if place.versioned {
            return show_version(cx, &path, &answer);
        }
        if cx.format != Format::Table || cx.field.is_some() {
            return secret::print(cx, &answer);
        }
        secret::print_warnings(cx, &answer);
        cx.print(&section("Data", answer.get("data").unwrap_or(&Value::Null)))
    }
}

fn is_wrapped(answer: &Value) -> bool {
    answer.get("wrap_info").is_some_and(Value::is_object)
}

fn show_version(cx: &mut Context<'_>, path: &str, answer: &Value) -> Result<(), Failure> {
    let inner = |name| answer.pointer(name).filter(|part| part.is_object());
    let (data, metadata) = (inner("/data/data"), inner("/data/metadata"));
    if let Some(field) = cx.field.clone() {
        let data = data.ok_or_else(|| Failure::Remote(format!("No data found at {path}")))?;
        return match data.get(&field) {
            Some(value) => secret::print_value(cx, value),
            None => Err(Failure::Local(format!(
                "Field {field:?} not present in map"
            ))),
        };
    }
    if cx.format != Format::Table {
        return secret::print(cx, answer);
    }
    secret::print_warnings(cx, answer);
    let mut text = path_heading("Secret Path", path);
    if let Some(metadata) = metadata {
        text.push_str(&section("Metadata", metadata));
        text.push('\n');
    }
    if let Some(data) = data {
        text.push_str(&section("Data", data));
    }
    cx.print(&text)
}

fn path_heading(title: &str, path: &str) -> String {
    format!("{}{path}\n\n", heading(title, path.chars().count()))
}

/// A heading and the fields of an object, sorted.
fn section(title: &str, object: &Value) -> String {
    let mut fields: Vec<(String, String)> = object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.clone(), secret::shown(name, value)))
        .collect();
    fields.sort();
    // As wide as the line under the heading would be if the longest key were in it.
    let longest = fields.iter().map(|(name, _)| name.chars().count()).max();
    let width = longest.unwrap_or(0) + "    Value".len();
    format!("{}{}", heading(title, width), key_values(&fields))
}

/// What the server says of a version that was written.
fn show_written(cx: &mut Context<'_>, path: &str, answer: &Value) -> Result<(), Failure> {
    if cx.field.is_some() || cx.format != Format::Table || is_wrapped(answer) {
        return secret::print(cx, answer);
    }
    secret::print_warnings(cx, answer);
    let metadata = answer.get("data").unwrap_or(&Value::Null);
    cx.print(&(path_heading("Secret Path", path) + &section("Metadata", metadata)))
}

/// `kv put`.
#[derive(Args)]
pub struct Put {
    /// Check-and-set: write only if this is the current version, or with 0, only if the secret does not exist.
    ///
    /// KV version 2 only.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    cas: Option<i64>,
    #[command(flatten)]
    named: Named,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

impl Run for Put {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let data = some_pairs(cx, &self.data)?;
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        let path = place.path("data");
        if !place.versioned {
            return logical::put(cx, &mut api, &path, &Value::Object(data));
        }
        let cas = self.cas.filter(|cas| *cas >= 0);
        let answer = api.call(Method::PUT, &path, Some(&version(&data, cas)));
        let answer = answer
            .map_err(|error| error.during(&format!("Error writing data to {path}")))?
            .unwrap_or_default();
        show_written(cx, &path, &answer)
    }
}

fn some_pairs(cx: &mut Context<'_>, data: &[String]) -> Result<Map<String, Value>, Failure> {
    if data.is_empty() {
        return Err(Failure::Local("Must supply data".to_owned()));
    }
    pairs(cx, data)
}

/// The body that writes a version; only if `cas` is the newest, where it is given.
fn version(data: &Map<String, Value>, cas: Option<i64>) -> Value {
    let options = cas.map_or_else(|| json!({}), |cas| json!({ "cas": cas }));
    json!({"data": data, "options": options})
}

/// How a secret is patched.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Way {
    /// Send an HTTP PATCH request.
    Patch,
    /// Read the secret, modify it locally, and write it back with check-and-set.
    Rw,
}

/// `kv patch`.
#[derive(Args)]
pub struct Patch {
    /// Check-and-set: write only if this is the current version.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    cas: Option<i64>,
    /// Update method [default: patch, falling back to rw if the server denies it].
    #[arg(long, value_enum)]
    method: Option<Way>,
    /// Field to remove; can be repeated.
    #[arg(long, value_name = "KEY")]
    remove_data: Vec<String>,
    #[command(flatten)]
    named: Named,
    /// Fields to write, as KEY=VALUE, KEY=@FILE or KEY=-.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

impl Run for Patch {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        if self.data.is_empty() && self.remove_data.is_empty() {
            return Err(Failure::Local("Must supply data".to_owned()));
        }
        let mut changes = pairs(cx, &self.data)?;
        // As in a merge patch, null removes.
        changes.extend(self.remove_data.into_iter().map(|name| (name, Value::Null)));
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        if !place.versioned {
            return Err(Failure::Remote(
                "kv patch needs a KV version 2 mount".to_owned(),
            ));
        }
        let path = place.path("data");
        let cas = self.cas.filter(|cas| *cas > 0);
        if self.method != Some(Way::Rw) {
            let answer = api.call(Method::PATCH, &path, Some(&version(&changes, cas)));
            match answer {
                Ok(answer) => return show_written(cx, &path, &answer.unwrap_or_default()),
                // Not allowed, or not known: reading and writing may be.
                Err(error)
                    if self.method.is_none()
                        && error.status().is_some_and(|status| {
                            matches!(
                                status,
                                StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED
                            )
                        }) => {}
                Err(error) => return Err(error.during(&format!("Error writing data to {path}"))),
            }
        }
        let answer = read_and_write(&mut api, &path, changes, cas)?;
        if self.method.is_none() {
            cx.complain(&format!(
                "Data was written to {path} by a read and a write. With the \"patch\" capability in the token's policy, one PATCH request would do."
            ));
        }
        show_written(cx, &path, &answer)
    }
}

fn read_and_write(
    api: &mut Api,
    path: &str,
    changes: Map<String, Value>,
    cas: Option<i64>,
) -> Result<Value, Failure> {
    let newest = read(api, path, None)?.ok_or_else(|| nothing_at(path))?;
    let mut data = newest
        .pointer("/data/data")
        .and_then(Value::as_object)
        .cloned()
        .ok_or_else(|| Failure::Remote(format!("No data found at {path}")))?;
    data.extend(changes);
    data.retain(|_, value| !value.is_null());
    let read = newest.pointer("/data/metadata/version");
    let cas = cas.or_else(|| read.and_then(Value::as_i64));
    let answer = api.call(Method::PUT, path, Some(&version(&data, cas)));
    let answer = answer.map_err(|error| error.during(&format!("Error writing data to {path}")))?;
    Ok(answer.unwrap_or_default())
}

/// `kv list`.
#[derive(Args)]
pub struct List {
    /// Mount path of the KV engine; PATH is then optional and relative to it.
    #[arg(long)]
    mount: Option<String>,
    /// Path of the folder, including the mount path unless -mount is set.
    #[arg(required_unless_present = "mount")]
    path: Option<String>,
    #[command(flatten)]
    page: logical::Paging,
}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let path = self.path.unwrap_or_default();
        let place = locate(&mut api, self.mount.as_deref(), &path)?;
        logical::list(cx, &mut api, &place.path("metadata"), self.page.query())
    }
}

/// `kv enable-versioning`.
#[derive(Args)]
pub struct EnableVersioning {
    /// Mount path of the KV engine.
    mount: String,
}

impl Run for EnableVersioning {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let body = json!({ "options": { "version": "2" } });
        mounts::tune_with(cx, Kind::Secrets, &self.mount, &body)
    }
}

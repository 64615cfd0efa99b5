//! What `secrets …` and `auth …` have in common: mounts are enabled, tuned, moved and listed in the same way.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    Context, Failure,
    api::Api,
    logical::sanitize,
    options::given,
    output::{Format, Ordered, plain, table},
    secret,
};
use crate::flag_values::{duration, key_value};

/// Between two questions whether a move has ended.
const PAUSE: Duration = Duration::from_millis(500);

/// Which mounts a command is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `secrets …`.
    Secrets,
    /// `auth …`.
    Auth,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Secrets => "secrets engine",
            Self::Auth => "auth method",
        }
    }

    fn endpoint(self) -> &'static str {
        match self {
            Self::Secrets => "sys/mounts",
            Self::Auth => "sys/auth",
        }
    }

    /// Where a mount is among all mounts.
    fn whole_path(self, path: &str) -> String {
        match self {
            Self::Auth if !path.starts_with("auth/") => format!("auth/{path}"),
            Self::Auth | Self::Secrets => path.to_owned(),
        }
    }
}

/// What can be set when a mount is enabled, and later. Serialised it is the mount's `config`.
#[derive(Args, Serialize)]
pub(crate) struct Tuning {
    /// Default TTL of the mount's leases and tokens [default: the server's default_lease_ttl].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    default_lease_ttl: Option<String>,
    /// Maximum TTL of the mount's leases and tokens [default: the server's max_lease_ttl].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_lease_ttl: Option<String>,
    /// How a seal-wrapped mount is encrypted: default, envelope, direct (by the HSM itself) or direct-uncached.
    #[arg(long, value_name = "MODE")]
    seal_wrap_mode: Option<String>,
    /// Whether the mount is listed for unauthenticated clients: unauth or hidden.
    #[arg(long, value_name = "VISIBILITY")]
    listing_visibility: Option<String>,
    /// Request field that audit devices log without HMAC; can be repeated.
    #[arg(long, value_name = "KEY")]
    audit_non_hmac_request_keys: Vec<String>,
    /// Response field that audit devices log without HMAC; can be repeated.
    #[arg(long, value_name = "KEY")]
    audit_non_hmac_response_keys: Vec<String>,
    /// Request header to pass to the mount; can be repeated.
    #[arg(long, value_name = "HEADER")]
    passthrough_request_headers: Vec<String>,
    /// Response header that the mount may set; can be repeated.
    #[arg(long, value_name = "HEADER")]
    allowed_response_headers: Vec<String>,
    /// Managed key that the engine may use; can be repeated.
    #[arg(long, value_name = "NAME")]
    allowed_managed_keys: Vec<String>,
    /// Plugin version. Accepted for compatibility: Strongroom has no external plugins.
    #[arg(long, value_name = "VERSION")]
    plugin_version: Option<String>,
    /// Whether a trailing slash is removed from the path of a write.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    trim_request_trailing_slashes: Option<bool>,
    /// Accessor of an auth method that the mount may delegate authentication to; can be repeated.
    #[arg(long, value_name = "ACCESSOR")]
    delegated_auth_accessors: Vec<String>,
    /// Name of the key that signs the mount's plugin identity tokens.
    #[arg(long, value_name = "NAME")]
    identity_token_key: Option<String>,
}

/// Options that belong to the type of a mount.
#[derive(Args)]
pub(crate) struct TypeOptions {
    /// Version of the engine or method, such as 2 for KV version 2.
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
    /// Mount option; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    options: Vec<(String, String)>,
}

impl TypeOptions {
    fn body(self) -> Value {
        let version = self.version.filter(|version| *version > 0);
        let version = version.map(|version| ("version".to_owned(), version.to_string()));
        let all: Map<String, Value> = self
            .options
            .into_iter()
            .chain(version)
            .map(|(name, value)| (name, Value::from(value)))
            .collect();
        if all.is_empty() {
            Value::Null
        } else {
            Value::Object(all)
        }
    }
}

/// A mount to be.
#[derive(Args)]
pub(crate) struct NewMount {
    /// Type of the secrets engine or auth method, such as kv-v2 or approle.
    #[arg(value_name = "TYPE")]
    kind: String,
    /// Mount path [default: the type].
    #[arg(long)]
    path: Option<String>,
    /// Description of the mount.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Enable seal wrap: also encrypt the mount's data with the seal.
    #[arg(long)]
    seal_wrap: bool,
    /// Mark the mount as local to this cluster.
    #[arg(long)]
    local: bool,
    /// Allow the mount to use the external entropy source, if one is configured.
    #[arg(long)]
    external_entropy_access: bool,
    /// Name of the plugin, if TYPE is "plugin".
    #[arg(long, value_name = "NAME")]
    plugin_name: Option<String>,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    options: TypeOptions,
}

/// Enables a mount; `more` is what only one kind of mounts has in its `config`.
///
/// # Errors
/// The server refused.
pub(crate) fn enable(
    cx: &mut Context<'_>,
    kind: Kind,
    new: NewMount,
    more: Value,
) -> Result<(), Failure> {
    let named = new.kind.trim().to_owned();
    let path = new.path.as_deref().unwrap_or(&named);
    let path = sanitize(path);
    let type_ = match new.plugin_name {
        Some(plugin) if named == "plugin" => plugin,
        Some(_) | None => named,
    };
    let body = json!({
        "type": type_,
        "description": new.description.unwrap_or_default(),
        "config": merged(given(&new.tuning), more),
        "local": new.local,
        "seal_wrap": new.seal_wrap,
        "external_entropy_access": new.external_entropy_access,
        "options": new.options.body(),
    });
    let during = match kind {
        Kind::Secrets => "Error enabling".to_owned(),
        Kind::Auth => format!("Error enabling {type_} auth"),
    };
    let endpoint = format!("{}/{path}", kind.endpoint());
    let answer = cx
        .api()?
        .call(Method::POST, &endpoint, Some(&body))
        .map_err(|error| error.during(&during))?;
    secret::print_warnings(cx, &answer.unwrap_or_default());
    let name = kind.name();
    // Vault's words: "the kv secrets engine", but "userpass auth method".
    let article = if kind == Kind::Secrets { "the " } else { "" };
    cx.print(&format!(
        "Success! Enabled {article}{type_} {name} at: {path}/\n"
    ))
}

/// The fields of both objects.
fn merged(mut one: Value, other: Value) -> Value {
    if let (Some(one), Value::Object(other)) = (one.as_object_mut(), other) {
        one.extend(other);
    }
    one
}

/// A mount to be changed.
#[derive(Args)]
pub(crate) struct Changes {
    /// Mount path.
    path: String,
    /// Description of the mount.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    options: TypeOptions,
}

/// Changes a mount; `more` is what only one kind of mounts has.
///
/// # Errors
/// The server refused.
pub(crate) fn tune(
    cx: &mut Context<'_>,
    kind: Kind,
    changes: Changes,
    more: Value,
) -> Result<(), Failure> {
    let own = json!({
        "description": changes.description,
        "options": changes.options.body(),
    });
    let body = merged(merged(given(&changes.tuning), given(&own)), more);
    tune_with(cx, kind, &changes.path, &body)
}

/// The same with a body.
///
/// # Errors
/// The server refused.
pub(crate) fn tune_with(
    cx: &mut Context<'_>,
    kind: Kind,
    path: &str,
    body: &Value,
) -> Result<(), Failure> {
    let (path, name) = (sanitize(path), kind.name());
    let endpoint = format!("sys/mounts/{}/tune", kind.whole_path(&path));
    let answer = cx
        .api()?
        .call(Method::POST, &endpoint, Some(body))
        .map_err(|error| error.during(&format!("Error tuning {name} {path}/")))?;
    secret::print_warnings(cx, &answer.unwrap_or_default());
    cx.print(&format!("Success! Tuned the {name} at: {path}/\n"))
}

/// A mount that is to go.
#[derive(Args)]
pub(crate) struct OldMount {
    /// Mount path.
    path: String,
}

/// Disables a mount.
///
/// # Errors
/// The server refused.
pub(crate) fn disable(cx: &mut Context<'_>, kind: Kind, old: &OldMount) -> Result<(), Failure> {
    let (path, name) = (sanitize(&old.path), kind.name());
    cx.api()?
        .call(Method::DELETE, &format!("{}/{path}", kind.endpoint()), None)
        .map_err(|error| error.during(&format!("Error disabling {name} at {path}/")))?;
    cx.print(&format!(
        "Success! Disabled the {name} (if it existed) at: {path}/\n"
    ))
}

/// A mount that is to be elsewhere.
#[derive(Args)]
pub(crate) struct Route {
    /// Current mount path.
    source: String,
    /// New mount path.
    destination: String,
}

/// Moves a mount, and waits until that has ended.
///
/// # Errors
/// The server refused, or the move failed.
pub(crate) fn relocate(cx: &mut Context<'_>, kind: Kind, route: &Route) -> Result<(), Failure> {
    let [from, to] = [&route.source, &route.destination]
        .map(|path| format!("{}/", kind.whole_path(&sanitize(path))));
    let what = format!("moving {} {from} to {to}", kind.name());
    let mut api = cx.api()?;
    let begun = api
        .call(
            Method::POST,
            "sys/remount",
            Some(&json!({"from": from, "to": to})),
        )
        .map_err(|error| error.during(&format!("Error {what}")))?
        .unwrap_or_default();
    let id = begun.pointer("/data/migration_id").map(plain);
    let Some(id) = id else {
        return cx.print(&format!("Success! Finished {what}\n"));
    };
    cx.print(&format!("Started {what}, with migration ID {id}\n"))?;
    match outcome(&mut api, &id, &what)?.as_str() {
        "success" => cx.print(&format!(
            "Success! Finished {what}, with migration ID {id}\n"
        )),
        _ => Err(Failure::Remote(format!(
            "Failure! Error encountered {what}, with migration ID {id}"
        ))),
    }
}

/// Each question has its deadline; how long the move takes is for the person who waits to judge.
fn outcome(api: &mut Api, id: &str, what: &str) -> Result<String, Failure> {
    loop {
        let answer = api
            .get(&format!("sys/remount/status/{id}"))
            .map_err(|error| error.during(&format!("Error checking the status of {what}")))?
            .unwrap_or_default();
        let status = answer.pointer("/data/migration_info/status");
        let status = status.map_or_else(String::new, plain);
        if status != "in-progress" {
            return Ok(status);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Vault's order.
const FIELDS: &[&str] = &[
    "uuid",
    "type",
    "description",
    "accessor",
    "config",
    "options",
    "local",
    "seal_wrap",
    "seal_wrap_mode",
    "external_entropy_access",
    "plugin_version",
    "running_plugin_version",
    "running_sha256",
    "deprecation_status",
];

const CONFIG_FIELDS: &[&str] = &[
    "default_lease_ttl",
    "max_lease_ttl",
    "force_no_cache",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "listing_visibility",
    "passthrough_request_headers",
    "allowed_response_headers",
    "allowed_managed_keys",
    "token_type",
];

/// Which mounts to show.
#[derive(Args)]
pub(crate) struct Listing {
    /// Print the configuration of each mount.
    #[arg(long)]
    detailed: bool,
}

/// Lists mounts.
///
/// # Errors
/// The server refused.
pub(crate) fn list(cx: &mut Context<'_>, kind: Kind, listing: &Listing) -> Result<(), Failure> {
    let answer = cx
        .api()?
        .get(kind.endpoint())
        .map_err(|error| error.during(&format!("Error listing {}s", kind.name())))?
        .unwrap_or_default();
    let mounts: BTreeMap<&String, &Value> = answer
        .get("data")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .collect();
    if cx.format != Format::Table {
        let mounts: BTreeMap<&String, Ordered> = mounts
            .into_iter()
            .map(|(path, mount)| (path, whole(mount)))
            .collect();
        return secret::print_structured(cx, &mounts);
    }
    let columns = if listing.detailed { DETAILED } else { SIMPLE };
    let columns = columns
        .iter()
        .filter(|column| column.2.is_none_or(|only| only == kind));
    let columns: Vec<_> = columns.collect();
    let mut rows = vec![columns.iter().map(|column| column.0.to_owned()).collect()];
    for (path, mount) in mounts {
        let cells = columns.iter().map(|column| cell(path, mount, column.1));
        rows.push(cells.collect());
    }
    cx.print(&table(&rows))
}

fn whole(mount: &Value) -> Ordered {
    let mut fields = Ordered::pick(mount, FIELDS);
    fields.arrange("config", CONFIG_FIELDS);
    if mount.get("deprecation_status").is_none() {
        fields.push("deprecation_status", "");
    }
    fields
}

/// Heading, where the value is (empty: the path of the mount), and which kind of mounts has it.
type Column = (&'static str, &'static str, Option<Kind>);

const SIMPLE: &[Column] = &[
    ("Path", "", None),
    ("Type", "/type", None),
    ("Accessor", "/accessor", None),
    ("Description", "/description", None),
    ("Version", "/plugin_version", Some(Kind::Auth)),
];

const DETAILED: &[Column] = &[
    ("Path", "", None),
    ("Plugin", "/type", None),
    ("Accessor", "/accessor", None),
    ("Default TTL", "/config/default_lease_ttl", None),
    ("Max TTL", "/config/max_lease_ttl", None),
    (
        "Force No Cache",
        "/config/force_no_cache",
        Some(Kind::Secrets),
    ),
    ("Token Type", "/config/token_type", Some(Kind::Auth)),
    ("Replication", "/local", None),
    ("Seal Wrap", "/seal_wrap", None),
    ("External Entropy Access", "/external_entropy_access", None),
    ("Options", "/options", None),
    ("Description", "/description", None),
    ("UUID", "/uuid", None),
    ("Version", "/plugin_version", None),
    ("Running Version", "/running_plugin_version", None),
    ("Running SHA256", "/running_sha256", None),
    ("Deprecation Status", "/deprecation_status", None),
];

fn cell(path: &str, mount: &Value, pointer: &str) -> String {
    let value = mount.pointer(pointer).filter(|value| !value.is_null());
    match pointer {
        "" => path.to_owned(),
        "/local" if value == Some(&Value::Bool(true)) => "local".to_owned(),
        "/local" => "replicated".to_owned(),
        "/options" => value.map_or_else(|| "map[]".to_owned(), plain),
        "/config/default_lease_ttl" | "/config/max_lease_ttl" => {
            match (
                mount.get("type").and_then(Value::as_str),
                value.and_then(Value::as_i64),
            ) {
                // Engines of the server itself have no leases of their own.
                (Some("system" | "cubbyhole"), _) => String::new(),
                (_, None | Some(0)) => "system".to_owned(),
                (_, Some(seconds)) => seconds.to_string(),
            }
        }
        _ => value.map_or_else(String::new, plain),
    }
}

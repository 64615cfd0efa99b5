//! The code that the `secrets` and `auth` commands share: enabling, tuning, moving, disabling and
//! listing mounts.

use std::collections::BTreeMap;

use clap::Args;
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    CliError, CommandContext, json_fields,
    logical::sanitize_path,
    options::{RunCommand, flags_to_body},
    output::{OrderedObject, OutputFormat, display_value, render_table},
    response,
    wait::{JobState, WaitArgs},
};
use crate::flag_values::{parse_key_value, validate_duration};

/// Whether a command acts on secrets engines or on auth methods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountCommandKind {
    Secrets,
    Auth,
}

impl MountCommandKind {
    fn new(is_auth: bool) -> Self {
        if is_auth { Self::Auth } else { Self::Secrets }
    }

    fn display_name(self) -> &'static str {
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

    /// The mount's path as `sys/mounts` and `sys/remount` expect it: with `auth/` for an auth
    /// method.
    fn qualified_path(self, path: &str) -> String {
        match self {
            Self::Auth if !path.starts_with("auth/") => format!("auth/{path}"),
            Self::Auth | Self::Secrets => path.to_owned(),
        }
    }
}

/// The flags for enabling or tuning a mount that are serialized as the mount's `config`.
#[derive(Args, Serialize)]
pub(crate) struct MountConfigArgs {
    /// Default TTL of the mount's leases and tokens [default: the server's default_lease_ttl].
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    default_lease_ttl: Option<String>,
    /// Maximum TTL of the mount's leases and tokens [default: the server's max_lease_ttl].
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    max_lease_ttl: Option<String>,
    /// How a seal-wrapped mount is encrypted: default, envelope, direct (by the HSM itself) or
    /// direct-uncached.
    #[arg(long, value_name = "MODE")]
    seal_wrap_mode: Option<String>,
    /// Whether changes of a secrets engine take effect only once the DR secondaries have them.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    dr_synchronous: Option<bool>,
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
    /// Version of the plugin in the catalog. A tuned mount runs it after "strongroom plugin reload".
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

/// The flags that set a mount's `options`, which are specific to its type.
#[derive(Args)]
pub(crate) struct MountOptionsArgs {
    /// Version of the engine or method, such as 2 for KV version 2.
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
    /// Mount option; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    options: Vec<(String, String)>,
}

impl MountOptionsArgs {
    fn into_json(self) -> Value {
        let version = self.version.filter(|version| *version > 0);
        let version = version.map(|version| ("version".to_owned(), version.to_string()));
        let options: Map<String, Value> = self
            .options
            .into_iter()
            .chain(version)
            .map(|(name, value)| (name, Value::from(value)))
            .collect();
        if options.is_empty() {
            Value::Null
        } else {
            Value::Object(options)
        }
    }
}

/// The arguments of `secrets enable` and `auth enable`.
#[derive(Args)]
pub(crate) struct EnableMountArgs {
    /// Type of the secrets engine or auth method, such as kv-v2, approle or the name of a plugin.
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
    tuning: MountConfigArgs,
    #[command(flatten)]
    options: MountOptionsArgs,
}

/// Enables a mount. `extra_config` holds the `config` fields that are specific to its kind.
///
/// # Errors
/// The request failed.
pub(crate) fn enable(
    cx: &mut CommandContext<'_>,
    kind: MountCommandKind,
    args: EnableMountArgs,
    extra_config: Value,
) -> Result<(), CliError> {
    let type_argument = args.kind.trim().to_owned();
    let path = sanitize_path(args.path.as_deref().unwrap_or(&type_argument));
    let mount_type = match args.plugin_name {
        Some(plugin) if type_argument == "plugin" => plugin,
        Some(_) | None => type_argument,
    };
    let body = json!({
        "type": mount_type,
        "description": args.description.unwrap_or_default(),
        "config": merge_objects(flags_to_body(&args.tuning), extra_config),
        "local": args.local,
        "seal_wrap": args.seal_wrap,
        "external_entropy_access": args.external_entropy_access,
        "options": args.options.into_json(),
    });

    let context = match kind {
        MountCommandKind::Secrets => "Error enabling".to_owned(),
        MountCommandKind::Auth => format!("Error enabling {mount_type} auth"),
    };
    let endpoint = format!("{}/{path}", kind.endpoint());
    let response = cx
        .api()?
        .call(Method::POST, &endpoint, Some(&body))
        .map_err(|error| error.with_context(&context))?;
    response::print_warnings(cx, &response.unwrap_or_default());

    let name = kind.display_name();
    // Vault's wording: "the kv secrets engine", but "userpass auth method".
    let article = if kind == MountCommandKind::Secrets {
        "the "
    } else {
        ""
    };
    let version = match args.tuning.plugin_version {
        Some(version) if !version.is_empty() && !version.contains("+builtin") => {
            format!(" version {version}")
        }
        Some(_) | None => String::new(),
    };
    cx.print(&format!(
        "Success! Enabled {article}{mount_type} {name}{version} at: {path}/\n"
    ))
}

/// Adds the fields of `extra` to `base`.
fn merge_objects(mut base: Value, extra: Value) -> Value {
    if let (Some(base), Value::Object(extra)) = (base.as_object_mut(), extra) {
        base.extend(extra);
    }
    base
}

/// The arguments of `secrets tune` and `auth tune`.
#[derive(Args)]
pub(crate) struct TuneMountArgs {
    /// Mount path.
    path: String,
    /// Description of the mount.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Whether the mount's data is also encrypted with the seal. The leader converts existing values
    /// in the background. Disabling it requires sudo.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    seal_wrap: Option<bool>,
    #[command(flatten)]
    tuning: MountConfigArgs,
    #[command(flatten)]
    options: MountOptionsArgs,
}

/// Tunes a mount. `extra_config` holds the fields that are specific to its kind.
///
/// # Errors
/// The request failed.
pub(crate) fn tune(
    cx: &mut CommandContext<'_>,
    kind: MountCommandKind,
    args: TuneMountArgs,
    extra_config: Value,
) -> Result<(), CliError> {
    let common_fields = json!({
        "description": args.description,
        "seal_wrap": args.seal_wrap,
        "options": args.options.into_json(),
    });
    let body = merge_objects(
        merge_objects(flags_to_body(&args.tuning), flags_to_body(&common_fields)),
        extra_config,
    );
    send_tune(cx, kind, &args.path, &body)
}

/// Sends `body` to a mount's tune endpoint and prints the result.
///
/// # Errors
/// The request failed.
pub(crate) fn send_tune(
    cx: &mut CommandContext<'_>,
    kind: MountCommandKind,
    path: &str,
    body: &Value,
) -> Result<(), CliError> {
    let path = sanitize_path(path);
    let name = kind.display_name();
    let endpoint = format!("sys/mounts/{}/tune", kind.qualified_path(&path));
    let response = cx
        .api()?
        .call(Method::POST, &endpoint, Some(body))
        .map_err(|error| error.with_context(&format!("Error tuning {name} {path}/")))?;
    response::print_warnings(cx, &response.unwrap_or_default());
    cx.print(&format!("Success! Tuned the {name} at: {path}/\n"))
}

/// `secrets disable`, or with `AUTH`, `auth disable`.
#[derive(Args)]
pub struct DisableMountCommand<const AUTH: bool> {
    /// Mount path.
    path: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl<const AUTH: bool> RunCommand for DisableMountCommand<AUTH> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let kind = MountCommandKind::new(AUTH);
        let path = sanitize_path(&self.path);
        let name = kind.display_name();
        let mut api = cx.api()?;
        self.wait
            .call(
                cx,
                &mut api,
                &Method::DELETE,
                &format!("{}/{path}", kind.endpoint()),
                None,
            )
            .map_err(|error| error.with_context(&format!("Error disabling {name} at {path}/")))?;
        cx.print(&format!(
            "Success! Disabled the {name} (if it existed) at: {path}/\n"
        ))
    }
}

/// `secrets move`, or with `AUTH`, `auth move`.
#[derive(Args)]
pub struct MoveMountCommand<const AUTH: bool> {
    /// Current mount path.
    source: String,
    /// New mount path.
    destination: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl<const AUTH: bool> RunCommand for MoveMountCommand<AUTH> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let kind = MountCommandKind::new(AUTH);
        let [from, to] = [&self.source, &self.destination]
            .map(|path| format!("{}/", kind.qualified_path(&sanitize_path(path))));
        let operation = format!("moving {} {from} to {to}", kind.display_name());
        let mut api = cx.api()?;
        let response = api
            .call(
                Method::POST,
                "sys/remount",
                Some(&json!({"from": from, "to": to})),
            )
            .map_err(|error| error.with_context(&format!("Error {operation}")))?
            .unwrap_or_default();

        let id = response.pointer("/data/migration_id").map(display_value);
        let Some(id) = id else {
            return cx.print(&format!("Success! Finished {operation}\n"));
        };
        cx.print(&format!("Started {operation}, with migration ID {id}\n"))?;
        let check = |data: &Value| match json_fields::text(data, "/migration_info/status") {
            "in-progress" => JobState::Pending(operation.clone()),
            _ => JobState::Done,
        };
        let status = self
            .wait
            .or_unlimited()
            .get(cx, &mut api, &format!("sys/remount/status/{id}"), check)
            .map_err(|error| {
                error.with_context(&format!("Error checking the status of {operation}"))
            })?
            .unwrap_or_default();
        match json_fields::text(&status, "/data/migration_info/status") {
            "success" => cx.print(&format!(
                "Success! Finished {operation}, with migration ID {id}\n"
            )),
            _ => Err(CliError::Remote(format!(
                "Failure! Error encountered {operation}, with migration ID {id}"
            ))),
        }
    }
}

/// The fields of a mount in structured output, in Vault's order.
const MOUNT_FIELDS: &[&str] = &[
    "uuid",
    "type",
    "description",
    "accessor",
    "config",
    "options",
    "local",
    "seal_wrap",
    "seal_wrap_mode",
    "dr_synchronous",
    "external_entropy_access",
    "plugin_version",
    "running_plugin_version",
    "running_sha256",
    "deprecation_status",
];

/// The fields of a mount's `config` in structured output, in Vault's order.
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
    "user_lockout_config",
    "delegated_auth_accessors",
    "identity_token_key",
    "trim_request_trailing_slashes",
];

/// `secrets list`, or with `AUTH`, `auth list`.
#[derive(Args)]
pub struct ListMountsCommand<const AUTH: bool> {
    /// Print the configuration of each mount.
    #[arg(long)]
    detailed: bool,
}

impl<const AUTH: bool> RunCommand for ListMountsCommand<AUTH> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let kind = MountCommandKind::new(AUTH);
        let response = cx
            .api()?
            .get(kind.endpoint())
            .map_err(|error| {
                error.with_context(&format!("Error listing {}s", kind.display_name()))
            })?
            .unwrap_or_default();
        let mounts: BTreeMap<&String, &Value> = response
            .get("data")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .collect();

        if cx.format != OutputFormat::Table {
            let mounts: BTreeMap<&String, OrderedObject> = mounts
                .into_iter()
                .map(|(path, mount)| (path, ordered_mount_fields(mount)))
                .collect();
            return response::print_structured(cx, &mounts);
        }

        let columns = if self.detailed {
            DETAILED_COLUMNS
        } else {
            DEFAULT_COLUMNS
        };
        let columns: Vec<_> = columns
            .iter()
            .filter(|column| column.only_for.is_none_or(|only_for| only_for == kind))
            .collect();
        let mut rows = vec![
            columns
                .iter()
                .map(|column| column.heading.to_owned())
                .collect(),
        ];
        for (path, mount) in mounts {
            let cells = columns
                .iter()
                .map(|column| format_cell(path, mount, column.pointer));
            rows.push(cells.collect());
        }
        cx.print(&render_table(&rows))
    }
}

fn ordered_mount_fields(mount: &Value) -> OrderedObject {
    let mut fields = OrderedObject::pick(mount, MOUNT_FIELDS);
    fields.pick_nested("config", CONFIG_FIELDS);
    if mount.get("deprecation_status").is_none() {
        fields.push("deprecation_status", "");
    }
    fields
}

/// A column of the table of mounts.
struct MountColumn {
    heading: &'static str,
    /// A JSON pointer to the value in the mount; empty for the mount's path.
    pointer: &'static str,
    /// The only kind of mount that has this column; `None` if both do.
    only_for: Option<MountCommandKind>,
}

impl MountColumn {
    const fn new(heading: &'static str, pointer: &'static str) -> Self {
        Self {
            heading,
            pointer,
            only_for: None,
        }
    }

    const fn only_for(mut self, kind: MountCommandKind) -> Self {
        self.only_for = Some(kind);
        self
    }
}

const DEFAULT_COLUMNS: &[MountColumn] = &[
    MountColumn::new("Path", ""),
    MountColumn::new("Type", "/type"),
    MountColumn::new("Accessor", "/accessor"),
    MountColumn::new("Description", "/description"),
    MountColumn::new("Version", "/plugin_version").only_for(MountCommandKind::Auth),
];

const DETAILED_COLUMNS: &[MountColumn] = &[
    MountColumn::new("Path", ""),
    MountColumn::new("Plugin", "/type"),
    MountColumn::new("Accessor", "/accessor"),
    MountColumn::new("Default TTL", "/config/default_lease_ttl"),
    MountColumn::new("Max TTL", "/config/max_lease_ttl"),
    MountColumn::new("Force No Cache", "/config/force_no_cache")
        .only_for(MountCommandKind::Secrets),
    MountColumn::new("Token Type", "/config/token_type").only_for(MountCommandKind::Auth),
    MountColumn::new("Replication", "/local"),
    MountColumn::new("Seal Wrap", "/seal_wrap"),
    MountColumn::new("External Entropy Access", "/external_entropy_access"),
    MountColumn::new("Options", "/options"),
    MountColumn::new("Description", "/description"),
    MountColumn::new("UUID", "/uuid"),
    MountColumn::new("Version", "/plugin_version"),
    MountColumn::new("Running Version", "/running_plugin_version"),
    MountColumn::new("Running SHA256", "/running_sha256"),
    MountColumn::new("Deprecation Status", "/deprecation_status"),
];

fn format_cell(path: &str, mount: &Value, pointer: &str) -> String {
    let value = mount.pointer(pointer).filter(|value| !value.is_null());
    match pointer {
        "" => path.to_owned(),
        "/local" if value == Some(&Value::Bool(true)) => "local".to_owned(),
        "/local" => "replicated".to_owned(),
        "/options" => value.map_or_else(|| "map[]".to_owned(), display_value),
        "/config/default_lease_ttl" | "/config/max_lease_ttl" => {
            match (
                mount.get("type").and_then(Value::as_str),
                value.and_then(Value::as_i64),
            ) {
                // These built-in engines issue no leases.
                (Some("system" | "cubbyhole"), _) => String::new(),
                (_, None | Some(0)) => "system".to_owned(),
                (_, Some(seconds)) => seconds.to_string(),
            }
        }
        _ => value.map_or_else(String::new, display_value),
    }
}

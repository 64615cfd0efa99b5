//! The `plugin` commands, which manage the plugin catalog.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    CliError, CommandContext, json_fields,
    options::{RunCommand, WithField, WithFormat, WithServer, flags_to_body},
    output::{OrderedObject, OutputFormat, display_value, render_key_values, render_table},
    response,
};

const PLUGIN_TYPES: [&str; 3] = ["auth", "database", "secret"];

/// `plugin …`.
#[derive(Subcommand)]
pub enum PluginCommand {
    /// Remove a plugin from the catalog.
    ///
    /// The command also succeeds if the plugin is not registered.
    #[command(
        after_help = "Example:\n  $ strongroom plugin deregister -version=v1.0.0 secret consul"
    )]
    Deregister(WithServer<PluginDeregisterCommand>),
    /// Print a plugin's catalog entry.
    #[command(after_help = "Example:\n  $ strongroom plugin info -version=v1.0.0 secret consul")]
    Info(WithServer<WithField<PluginInfoCommand>>),
    /// List the built-in and the registered plugins.
    #[command(after_help = "Example:\n  $ strongroom plugin list secret")]
    List(WithServer<WithFormat<PluginListCommand>>),
    /// Register an external plugin in the catalog.
    ///
    /// Its file must be in the plugin_directory of every node. Running mounts use a changed entry
    /// after "strongroom plugin reload".
    #[command(
        after_help = "Example:\n  $ strongroom plugin register -sha256=d3f0a8b… -command=consul-1.0.0 -version=v1.0.0 secret consul"
    )]
    Register(WithServer<PluginRegisterCommand>),
    /// Restart a plugin with its current catalog entry.
    ///
    /// In the root namespace, -plugin applies to the mounts of all namespaces.
    #[command(after_help = "Example:\n  $ strongroom plugin reload -type=secret -plugin=consul")]
    Reload(WithServer<PluginReloadCommand>),
}

impl RunCommand for PluginCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Deregister(command) => command.run(cx),
            Self::Info(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Register(command) => command.run(cx),
            Self::Reload(command) => command.run(cx),
        }
    }
}

/// An unknown type has exit code 2, as in Vault.
fn check_type(kind: &str) -> Result<(), CliError> {
    if PLUGIN_TYPES.contains(&kind) {
        return Ok(());
    }
    Err(CliError::Remote(format!(
        "{kind:?} is not a supported plugin type: use auth, database or secret"
    )))
}

/// The arguments that select a catalog entry.
#[derive(Args)]
struct CatalogEntryArgs {
    /// Plugin type: auth, database or secret.
    #[arg(value_name = "TYPE")]
    kind: String,
    /// Name of the plugin.
    name: String,
    /// Semantic version of the plugin.
    #[arg(long, default_value = "", hide_default_value = true)]
    version: String,
}

impl CatalogEntryArgs {
    fn path(&self) -> Result<String, CliError> {
        check_type(&self.kind)?;
        Ok(format!("sys/plugins/catalog/{}/{}", self.kind, self.name))
    }

    fn query(&self) -> Vec<(String, String)> {
        if self.version.is_empty() {
            return Vec::new();
        }
        vec![("version".to_owned(), self.version.clone())]
    }
}

/// `plugin register`.
#[derive(Args)]
pub struct PluginRegisterCommand {
    #[command(flatten)]
    entry: CatalogEntryArgs,
    /// Hex-encoded SHA-256 of the plugin's file.
    #[arg(long, value_name = "DIGEST")]
    sha256: String,
    /// Name of the plugin's file in plugin_directory [default: NAME].
    #[arg(long, value_name = "FILE")]
    command: Option<String>,
    /// Argument for the plugin; can be repeated.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    args: Vec<String>,
    /// Environment variable for the plugin; can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    env: Vec<String>,
}

impl RunCommand for PluginRegisterCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let CatalogEntryArgs { name, version, .. } = &self.entry;
        let path = self.entry.path()?;
        let body = flags_to_body(&json!({
            "args": self.args,
            "command": self.command.as_ref().unwrap_or(name),
            "env": self.env,
            "sha256": self.sha256,
            "version": (!version.is_empty()).then_some(version),
        }));
        let response = cx
            .api()?
            .call(Method::PUT, &path, Some(&body))
            .map_err(|error| error.with_context(&format!("Error registering plugin {name}")))?;
        response::print_warnings(cx, &response.unwrap_or_default());
        cx.print(&format!("Success! Registered plugin: {name}\n"))
    }
}

/// `plugin deregister`.
#[derive(Args)]
pub struct PluginDeregisterCommand {
    #[command(flatten)]
    entry: CatalogEntryArgs,
}

impl RunCommand for PluginDeregisterCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let CatalogEntryArgs {
            kind,
            name,
            version,
        } = &self.entry;
        let (path, query) = (self.entry.path()?, self.entry.query());
        let mut api = cx.api()?;
        // The request itself succeeds in both cases. A token that may not read still sends it.
        match api.get_preflight_with_query(&path, &query) {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
                cx.print_stderr(&format!(
                    "Plugin {name:?} (type: {kind:?}, version {version:?}) does not exist in the \
                     catalog"
                ));
                return Ok(());
            }
            Ok(Some(entry)) if json_fields::flag(&entry, "/data/builtin") => {
                return Err(CliError::Remote(format!(
                    "Plugin {name:?} (type: {kind:?}) is built in and cannot be deregistered"
                )));
            }
            Ok(_) | Err(_) => {}
        }

        let response = api
            .call_with_query(Method::DELETE, &path, &query)
            .map_err(|error| error.with_context(&format!("Error deregistering plugin {name}")))?;
        response::print_warnings(cx, &response.unwrap_or_default());
        cx.print(&format!("Success! Deregistered {kind} plugin: {name}\n"))
    }
}

/// `plugin info`.
#[derive(Args)]
pub struct PluginInfoCommand {
    #[command(flatten)]
    entry: CatalogEntryArgs,
}

impl RunCommand for PluginInfoCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = self.entry.path()?;
        let context = format!("Error reading plugin named {}", self.entry.name);
        let response = cx
            .api()?
            .call_with_query(Method::GET, &path, &self.entry.query())
            .map_err(|error| error.with_context(&context))?
            .unwrap_or_default();
        if response::is_wrapped(&response) {
            return response::print(cx, &response);
        }

        let text = |name: &str| json_fields::text(&response, &format!("/data/{name}"));
        let info = json!({
            "args": json_fields::items(&response, "/data/args").collect::<Vec<_>>(),
            "builtin": json_fields::flag(&response, "/data/builtin"),
            "command": text("command"),
            "deprecation_status": text("deprecation_status"),
            "name": text("name"),
            "oci_image": text("oci_image"),
            "runtime": text("runtime"),
            "sha256": text("sha256"),
            "version": text("version"),
        });
        if let Some(field) = cx.field.clone() {
            return response::print_field(cx, &json!({ "data": info }), &field);
        }
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &info);
        }
        let fields = info.as_object().into_iter().flatten();
        let rows = fields.map(|(name, value)| (name.clone(), display_value(value)));
        cx.print(&render_key_values(&rows.collect::<Vec<_>>()))
    }
}

/// `plugin list`.
#[derive(Args)]
pub struct PluginListCommand {
    /// Plugin type: auth, database or secret [default: all types].
    #[arg(value_name = "TYPE")]
    kind: Option<String>,
    /// Also print each plugin's deprecation status.
    #[arg(long)]
    detailed: bool,
}

impl RunCommand for PluginListCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let kind = self.kind.as_deref();
        kind.map(check_type).transpose()?;
        let response = cx
            .api()?
            .get("sys/plugins/catalog")
            .map_err(|error| error.with_context("Error listing available plugins"))?
            .unwrap_or_default();
        if response::is_wrapped(&response) {
            return response::print(cx, &response);
        }
        let is_selected = |plugin_type: &str| kind.is_none_or(|kind| kind == plugin_type);
        let plugins = json_fields::items(&response, "/data/detailed")
            .filter(|plugin| is_selected(json_fields::text(plugin, "/type")));

        if cx.format != OutputFormat::Table {
            let mut listing = BTreeMap::new();
            for kind in PLUGIN_TYPES.into_iter().filter(|kind| is_selected(kind)) {
                let names = json_fields::items(&response, &format!("/data/{kind}"));
                listing.insert(kind, ListedPlugins::Names(names.collect()));
            }
            let details = plugins.map(ordered_plugin_fields).collect();
            listing.insert("details", ListedPlugins::Details(details));
            return response::print_structured(cx, &listing);
        }

        let columns: &[&str] = match (self.detailed, kind) {
            (true, _) => &["Name", "Type", "Version", "Container", "Deprecation Status"],
            (false, None) => &["Name", "Type", "Version"],
            (false, Some(_)) => &["Name", "Version"],
        };
        let mut rows = vec![columns.iter().map(|&name| name.to_owned()).collect()];
        for plugin in plugins {
            let cells = columns.iter().map(|column| format_cell(plugin, column));
            rows.push(cells.collect());
        }
        cx.print(&render_table(&rows))
    }
}

/// A field of the structured output of `plugin list`.
#[derive(Serialize)]
#[serde(untagged)]
enum ListedPlugins<'a> {
    Names(Vec<&'a Value>),
    Details(Vec<OrderedObject>),
}

/// A plugin's fields in Vault's order. An empty version is omitted.
fn ordered_plugin_fields(plugin: &Value) -> OrderedObject {
    let mut names = vec![
        "type",
        "name",
        "version",
        "builtin",
        "deprecation_status",
        "sha256",
    ];
    names.retain(|name| plugin.get(name).is_some_and(|value| value != ""));
    OrderedObject::pick(plugin, &names)
}

fn format_cell(plugin: &Value, column: &str) -> String {
    let text = |pointer| json_fields::text(plugin, pointer);
    match column {
        "Name" => text("/name").to_owned(),
        "Type" => text("/type").to_owned(),
        "Version" => text("/version").to_owned(),
        "Container" => (!text("/oci_image").is_empty()).to_string(),
        _ => text("/deprecation_status").to_owned(),
    }
}

/// `plugin reload`.
#[derive(Args)]
pub struct PluginReloadCommand {
    /// Name of the plugin, as in the catalog.
    #[arg(long, value_name = "NAME", required_unless_present = "mounts")]
    plugin: Option<String>,
    /// Type of the plugin [default: all types].
    #[arg(long = "type", value_name = "TYPE", value_parser = PLUGIN_TYPES)]
    kind: Option<String>,
    /// Paths of the mounts to reload instead, separated by commas; can be repeated.
    #[arg(long, value_name = "PATHS", value_delimiter = ',', conflicts_with_all = ["plugin", "kind"])]
    mounts: Vec<String>,
    /// Accepted for compatibility: plugins run only on the leader, so every reload is global.
    #[arg(long, value_parser = ["global"])]
    scope: Option<String>,
}

impl RunCommand for PluginReloadCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (path, subject) = match &self.plugin {
            Some(name) => {
                let kind = self.kind.as_deref().unwrap_or("unknown");
                (format!("{kind}/{name}"), format!("plugin: {name}"))
            }
            None => {
                let mounts = self.mounts.join(" ");
                ("backend".to_owned(), format!("mounts: [{mounts}]"))
            }
        };
        let body = flags_to_body(&json!({ "mounts": self.mounts, "scope": self.scope }));
        let response = cx
            .api()?
            .call(
                Method::PUT,
                &format!("sys/plugins/reload/{path}"),
                Some(&body),
            )
            .map_err(|error| error.with_context("Error reloading plugin/mounts"))?
            .unwrap_or_default();
        response::print_warnings(cx, &response);
        if self.scope.is_none() {
            return cx.print(&format!("Success! Reloaded {subject}\n"));
        }
        let id = json_fields::text(&response, "/data/reload_id");
        cx.print(&format!("Success! Reloading {subject}, reload_id: {id}\n"))
    }
}

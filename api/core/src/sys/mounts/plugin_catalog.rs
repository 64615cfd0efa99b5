//! `sys/plugins/catalog`: the built-in engines, auth methods and database drivers, and the external
//! plugins that operators register.
//!
//! Invariants
//! - There is one catalog. Every namespace can read it, but only the root namespace can change it
//!   or see an entry's command line.
//! - An entry's `env` is never returned.

use std::{borrow::Cow, collections::BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, Placement, Response, Transaction, UnsupportedField,
    delete, list, read, write,
};
use strongroom_plugins::{CatalogEntry, PluginError, PluginType, canonical_version};
use strongroom_responses::access::{PluginCatalogEntry, PluginCatalogResponse, is_builtin_version};

use crate::{
    state::{
        catalog::catalog as builtins,
        mount_storage::MountStorage,
        mounts::{ENGINE_VERSION, Mount},
        plugins::catalog,
    },
    sys::{Sys, SysContext},
};

/// The maximum number of registered plugins. Each version counts.
const MAX_ENTRIES: usize = 1000;

const NO_CONTAINERS: &str = "plugins do not run in containers";
const UNSUPPORTED_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("download", "put the binary into plugin_directory"),
    UnsupportedField::refused("oci", NO_CONTAINERS),
    UnsupportedField::refused("oci_image", NO_CONTAINERS),
    UnsupportedField::refused("runtime", NO_CONTAINERS),
];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("plugins/catalog",               list_all_plugins,     "Lists all built-in and registered auth methods, database plugins and secrets engines"),
        list  ("plugins/catalog/{type}",        list_plugins_of_type, "Lists the built-in and the unversioned registered plugins of one type").sudo(),
        read  ("plugins/catalog/{type}/{name}", read_plugin,          "Reads a plugin's catalog entry, without its environment variables").sudo(),
        write ("plugins/catalog/{type}/{name}", register_plugin,      "Registers an external plugin, or replaces its catalog entry; only in the root namespace").sudo()
            .runs_on(Placement::Leader).requires_feature(Feature::Plugins).field_aliases(&[("sha_256", "sha256")]).unsupported(UNSUPPORTED_FIELDS),
        delete("plugins/catalog/{type}/{name}", deregister_plugin,    "Removes an external plugin from the catalog; only in the root namespace").sudo(),
    ]
}

fn parse_type(name: &str) -> Result<PluginType, Failure> {
    PluginType::from_name(name).ok_or(Failure::UnsupportedOperation)
}

fn builtin_names(kind: PluginType) -> BTreeSet<&'static str> {
    match kind {
        PluginType::Auth => builtins().auth_methods().into_iter().collect(),
        PluginType::Database => builtins().database_plugins().into_iter().collect(),
        PluginType::Secret => {
            // Both versions of `kv` are one engine. `cubbyhole` always exists, and cannot be enabled.
            let names = builtins().engines().into_iter();
            let names = names.map(|(_, table)| table.name);
            names.filter(|name| *name != "cubbyhole").collect()
        }
    }
}

/// All plugins, by type and name. As in Vault, an unversioned entry hides the built-in plugin that
/// it overrides.
async fn all_plugins(cx: SysContext<'_>) -> Result<Vec<PluginCatalogEntry>, Failure> {
    let registered = catalog::list(cx.engine.core()?.storage()).await?;
    let mut plugins = Vec::new();
    for kind in PluginType::ALL {
        let mut builtin = builtin_names(kind);
        for entry in registered.iter().filter(|entry| entry.kind == kind) {
            if entry.version.is_empty() {
                builtin.remove(entry.name.as_str());
            }
            plugins.push(PluginCatalogEntry {
                builtin: false,
                deprecation_status: None,
                name: entry.name.clone().into(),
                sha256: Some(entry.sha256.clone()),
                r#type: kind.as_str().into(),
                version: entry.version.clone().into(),
            });
        }
        plugins.extend(builtin.into_iter().map(|name| PluginCatalogEntry {
            builtin: true,
            deprecation_status: Some("supported".into()),
            name: name.into(),
            sha256: None,
            r#type: kind.as_str().into(),
            version: ENGINE_VERSION.into(),
        }));
    }
    plugins.sort_by(|a, b| (&a.r#type, &a.name).cmp(&(&b.r#type, &b.name)));
    Ok(plugins)
}

/// As in Vault, a list of names omits the plugins that are registered only with versions.
fn unversioned_names(plugins: &[PluginCatalogEntry], kind: PluginType) -> Vec<Cow<'static, str>> {
    plugins
        .iter()
        .filter(|plugin| plugin.r#type == kind.as_str())
        .filter(|plugin| plugin.builtin || plugin.version.is_empty())
        .map(|plugin| plugin.name.clone())
        .collect()
}

async fn list_all_plugins(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<PluginCatalogResponse>, Failure> {
    let detailed = all_plugins(cx).await?;
    Ok(Data(PluginCatalogResponse {
        auth: unversioned_names(&detailed, PluginType::Auth),
        database: unversioned_names(&detailed, PluginType::Database),
        secret: unversioned_names(&detailed, PluginType::Secret),
        detailed,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct PluginTypePath {
    /// The plugin type.
    #[schemars(extend("enum" = ["auth", "database", "secret"]))]
    r#type: String,
}

async fn list_plugins_of_type(
    cx: SysContext<'_>,
    params: PluginTypePath,
) -> Result<Data<KeyList>, Failure> {
    let kind = parse_type(&params.r#type)?;
    let names = unversioned_names(&all_plugins(cx).await?, kind);
    KeyList::or_not_found(names.into_iter().map(Cow::into_owned).collect())
}

#[derive(Deserialize, JsonSchema)]
struct PluginSelector {
    /// The plugin type.
    #[schemars(extend("enum" = ["auth", "database", "secret"]))]
    r#type: String,
    /// The name of the plugin.
    name: String,
    /// The semantic version of the plugin. Empty selects the unversioned entry.
    #[serde(default)]
    version: String,
}

/// The catalog entry of a plugin.
#[derive(Serialize, JsonSchema)]
struct PluginResponse {
    /// The arguments of the command. `null` for a built-in plugin, and outside the root namespace.
    args: Option<Vec<String>>,
    /// Whether the plugin is part of the server.
    builtin: bool,
    /// The file in `plugin_directory`. Empty for a built-in plugin, and outside the root namespace.
    command: String,
    /// `supported` for a built-in plugin. Omitted for an external one.
    #[serde(skip_serializing_if = "Option::is_none")]
    deprecation_status: Option<&'static str>,
    /// The name of the plugin.
    name: String,
    /// The hex-encoded SHA-256 of the file. Empty for a built-in plugin.
    sha256: String,
    /// The version of the plugin. Empty if it is unversioned.
    version: String,
}

async fn read_plugin(
    cx: SysContext<'_>,
    params: PluginSelector,
) -> Result<Data<PluginResponse>, Failure> {
    let kind = parse_type(&params.r#type)?;
    let name = params.name;
    if !is_builtin_version(&params.version) {
        let version = canonical_version(&params.version)?;
        let storage = cx.engine.core()?.storage();
        if let Some(entry) = catalog::find(storage, kind, &name, &version).await? {
            let is_root = cx.engine.namespace.is_root();
            return Ok(Data(PluginResponse {
                args: is_root.then(|| entry.args.clone()),
                builtin: false,
                command: if is_root { entry.command.as_str() } else { "" }.to_owned(),
                deprecation_status: None,
                name,
                sha256: entry.sha256.clone(),
                version,
            }));
        }
        if !version.is_empty() {
            return Err(Failure::NotFound);
        }
    }

    if !builtin_names(kind).contains(name.as_str()) {
        return Err(Failure::NotFound);
    }
    Ok(Data(PluginResponse {
        args: None,
        builtin: true,
        command: String::new(),
        deprecation_status: Some("supported"),
        name,
        sha256: String::new(),
        version: ENGINE_VERSION.to_owned(),
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RegisterPluginRequest {
    /// The plugin type.
    #[schemars(extend("enum" = ["auth", "database", "secret"]))]
    r#type: String,
    /// The name of the plugin, which mounts use as their type.
    name: String,
    /// The hex-encoded SHA-256 of the plugin's file. Required.
    sha256: String,
    /// The name of the plugin's file in `plugin_directory`. Arguments can follow it, separated by
    /// spaces, unless `args` is set. Required.
    command: String,
    /// The arguments of the command.
    #[schemars(with = "Vec<String>")]
    args: Value,
    /// Environment variables for the plugin, each as `KEY=VALUE`. They are never returned.
    #[schemars(with = "Vec<String>")]
    env: Value,
    /// The semantic version of the plugin. Defaults to the version that the plugin reports, if any.
    version: String,
}

impl RegisterPluginRequest {
    fn into_entry(self) -> Result<CatalogEntry, Failure> {
        let mut words = self.command.split_whitespace().map(str::to_owned);
        let command = words.next();
        let command = command.ok_or_else(|| Failure::bad_request("command is required"))?;
        let mut args = verbatim_list("args", self.args)?;
        let inline_args: Vec<_> = words.collect();
        if !args.is_empty() && !inline_args.is_empty() {
            return Err(Failure::bad_request(
                "arguments can be in command or in args, but not in both",
            ));
        }
        args.extend(inline_args);

        let entry = CatalogEntry {
            name: self.name,
            kind: parse_type(&self.r#type)?,
            version: canonical_version(&self.version)?,
            command,
            args,
            env: verbatim_list("env", self.env)?,
            sha256: self.sha256.to_ascii_lowercase(),
        };
        entry.validate()?;
        Ok(entry)
    }
}

/// Decodes a list whose items may contain commas, so that a string is one item.
fn verbatim_list(field: &str, value: Value) -> Result<Vec<String>, Failure> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(item) if item.is_empty() => Ok(Vec::new()),
        Value::String(item) => Ok(vec![item]),
        list @ (Value::Array(_) | Value::Bool(_) | Value::Number(_) | Value::Object(_)) => {
            serde_json::from_value(list)
                .map_err(|_| Failure::BadRequest(format!("{field} must be a list of strings")))
        }
    }
}

fn require_root_namespace(cx: SysContext<'_>) -> Result<(), Failure> {
    if cx.engine.namespace.is_root() {
        return Ok(());
    }
    Err(Failure::bad_request(
        "plugins are registered and deregistered in the root namespace, for all namespaces",
    ))
}

async fn register_plugin(
    cx: SysContext<'_>,
    params: RegisterPluginRequest,
) -> Result<Response, Failure> {
    require_root_namespace(cx)?;
    let mut entry = params.into_entry()?;
    let core = cx.engine.core()?;
    let host = core.plugin_host().ok_or(PluginError::Disabled);
    host.and_then(|host| host.check_command(&entry))
        .map_err(|error| error.to_operator_failure(&entry.name))?;

    // As in Vault, a plugin that does not run is registered: its file may be replaced next.
    let mut response = Response::default();
    match core.plugins()?.reported_version(&entry).await {
        Ok(reported) => {
            if let Some(warning) = apply_reported_version(&mut entry, &reported)? {
                response = response.with_header_warning(&warning);
            }
        }
        Err(error @ (Failure::NotLeader | Failure::Sealed)) => return Err(error),
        Err(error) => {
            let warning = format!("the plugin is registered, but was not run: {error}");
            response = response.with_header_warning(&warning);
        }
    }

    let record_name = entry.record_name();
    let registered = catalog::list(core.storage()).await?;
    let is_new = registered.iter().all(|it| it.record_name() != record_name);
    if is_new && registered.len() >= MAX_ENTRIES {
        return Err(Failure::BadRequest(format!(
            "the catalog has its maximum of {MAX_ENTRIES} plugins; deregister unused versions"
        )));
    }
    cx.store.put(&record_name, &entry)?;
    Ok(response)
}

/// Checks the entry's version against the one that the plugin reports, or else takes that one and
/// returns a warning, because later requests must name it.
fn apply_reported_version(
    entry: &mut CatalogEntry,
    reported: &str,
) -> Result<Option<String>, Failure> {
    let reported = canonical_version(reported).map_err(|_| {
        Failure::bad_request("the version that the plugin reports is not a semantic version")
    })?;
    if reported.is_empty() || reported == entry.version {
        return Ok(None);
    }
    if !entry.version.is_empty() {
        return Err(Failure::BadRequest(format!(
            "plugin version mismatch: the plugin reports {reported}, but the request has {}",
            entry.version
        )));
    }
    let warning = format!("the plugin is registered with the version that it reports, {reported}");
    entry.version = reported;
    entry.validate()?;
    Ok(Some(warning))
}

async fn deregister_plugin(
    cx: SysContext<'_>,
    params: PluginSelector,
) -> Result<Response, Failure> {
    require_root_namespace(cx)?;
    let kind = parse_type(&params.r#type)?;
    if is_builtin_version(&params.version) {
        return Err(Failure::bad_request(
            "a built-in plugin cannot be deregistered",
        ));
    }
    let version = canonical_version(&params.version)?;
    let storage = cx.engine.core()?.storage();
    let Some(entry) = catalog::find(storage, kind, &params.name, &version).await? else {
        return Ok(Response::default());
    };
    cx.store.remove::<CatalogEntry>(&entry.record_name());

    let users = match count_users(cx, &entry).await {
        Ok(0) => return Ok(Response::default()),
        Ok(count) if kind == PluginType::Database => format!("{count} database connection(s) use"),
        Ok(count) => format!("{count} mount(s) use"),
        // An outage of the HSM must not prevent the removal of a plugin.
        Err(_) => "mounts or database connections that could not be read may use".to_owned(),
    };
    Ok(Response::default().with_header_warning(&format!(
        "{users} this plugin: once its process exits, they serve no requests and revoke no \
         leases, until it is registered again or they get another plugin_version"
    )))
}

/// The number of mounts or database connections that select `entry`, in all namespaces.
async fn count_users(cx: SysContext<'_>, entry: &CatalogEntry) -> Result<usize, Failure> {
    let mut count = 0;
    for mount in cx.engine.mounts().await?.mounts.values() {
        count += if entry.kind == PluginType::Database && mount.kind == "database" {
            let storage = MountStorage::new(cx.engine.core()?.storage(), mount);
            let store = Transaction::new(&storage);
            let counting = builtins().count_plugin_connections(&store, &entry.name, &entry.version);
            counting.await?
        } else {
            usize::from(runs(mount, entry))
        };
    }
    Ok(count)
}

fn runs(mount: &Mount, entry: &CatalogEntry) -> bool {
    mount.plugin().is_some_and(|plugin| {
        mount.plugin_type() == entry.kind
            && plugin.name == entry.name
            && plugin.version == entry.version
    })
}

//! `sys/plugins/reload`, and the empty `sys/plugins/runtimes`.
//!
//! A built-in plugin has no process to restart, and reads its configuration from storage. So its
//! reload only checks that the named plugin or mounts exist.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Data, Endpoint, Failure, Placement, Response, list, random, read, write};
use strongroom_plugins::PluginType;

use crate::{
    state::{mounts::Mount, plugins::catalog},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("plugins/reload/backend",       reload_plugins,     "Restarts the external plugins of the given mounts, or of a plugin's mounts in this namespace").read_only().runs_on(Placement::Leader).response_schema::<ReloadPluginsResponse>(),
        write("plugins/reload/{type}/{name}", reload_plugin_type, "Restarts an external plugin of one type; from the root namespace, for the mounts of all namespaces").read_only().runs_on(Placement::Leader).response_schema::<ReloadPluginsResponse>(),
        read ("plugins/runtimes/catalog",     list_runtimes,      "Lists the container runtimes for plugins, of which there are none"),
        list ("plugins/runtimes/catalog",     list_runtimes,      "Lists the container runtimes for plugins, of which there are none").sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ReloadPluginsRequest {
    /// The name of the plugin to reload. Cannot be combined with `mounts`.
    plugin: String,
    /// The paths of the mounts to reload. Paths of auth methods begin with `auth/`. Cannot be
    /// combined with `plugin`.
    mounts: Vec<String>,
    /// `global` or empty. Both have the same effect, because plugins run only on the leader.
    scope: String,
}

#[derive(Deserialize, JsonSchema)]
struct ReloadPluginTypeRequest {
    /// The plugin type. `unknown` matches any type.
    #[schemars(extend("enum" = ["auth", "database", "secret", "unknown"]))]
    r#type: String,
    /// The name of the plugin.
    name: String,
    /// `global` or empty. Both have the same effect, because plugins run only on the leader.
    #[serde(default)]
    scope: String,
}

#[derive(Serialize, JsonSchema)]
struct ReloadPluginsResponse {
    /// A generated ID for the reload.
    reload_id: String,
}

async fn reload_plugins(
    cx: SysContext<'_>,
    params: ReloadPluginsRequest,
) -> Result<Response, Failure> {
    let ReloadPluginsRequest {
        plugin,
        mounts,
        scope,
    } = params;
    let targets = match (plugin.is_empty(), mounts.is_empty()) {
        (true, true) => return Err(Failure::bad_request("plugin or mounts must be provided")),
        (false, false) => {
            return Err(Failure::bad_request(
                "plugin and mounts are mutually exclusive",
            ));
        }
        (false, true) => find_plugin(cx, &plugin, None, Reach::Namespace).await?,
        (true, false) => find_mounts(cx, &mounts).await?,
    };
    reload(cx, &scope, targets).await
}

async fn reload_plugin_type(
    cx: SysContext<'_>,
    params: ReloadPluginTypeRequest,
) -> Result<Response, Failure> {
    let kind = match params.r#type.as_str() {
        "unknown" => None,
        name => Some(PluginType::from_name(name).ok_or_else(Failure::unsupported_path)?),
    };
    let reach = if cx.engine.namespace.is_root() {
        Reach::Cluster
    } else {
        Reach::Namespace
    };
    let targets = find_plugin(cx, &params.name, kind, reach).await?;
    let needs_hint = kind == Some(PluginType::Database) && targets.database.is_none();
    let response = reload(cx, &params.scope, targets).await?;
    Ok(if needs_hint {
        response.with_warning("to reopen a database connection, write to reset/NAME on its mount")
    } else {
        response
    })
}

/// Where the mounts of an external plugin are looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    Namespace,
    Cluster,
}

/// What a request reloads.
#[derive(Default)]
struct ReloadTargets {
    mounts: Vec<Arc<Mount>>,
    /// The name of an external database plugin.
    database: Option<String>,
}

async fn find_mounts(cx: SysContext<'_>, paths: &[String]) -> Result<ReloadTargets, Failure> {
    let table = cx.engine.mounts().await?;
    let namespace = &cx.engine.namespace;
    let mut targets = ReloadTargets::default();
    for path in paths {
        let path = format!("{}/", path.trim_matches('/'));
        let mount = table
            .route(&namespace.full_path(&path))
            .map(|(mount, _)| mount)
            .filter(|mount| is_reloadable(mount) && mount.namespace == *namespace)
            .ok_or_else(|| Failure::BadRequest(format!("cannot fetch mount entry on {path:?}")))?;
        targets.mounts.push(Arc::clone(mount));
    }
    targets.mounts.sort_by(|a, b| a.path.cmp(&b.path));
    targets.mounts.dedup_by(|a, b| a.path == b.path);
    Ok(targets)
}

/// A mount that is being disabled still needs its plugin, to revoke its leases.
fn is_reloadable(mount: &Mount) -> bool {
    !mount.tainted || mount.plugin().is_some()
}

/// Finds the users of the plugin `name`, which is of any type if `kind` is `None`.
async fn find_plugin(
    cx: SysContext<'_>,
    name: &str,
    kind: Option<PluginType>,
    reach: Reach,
) -> Result<ReloadTargets, Failure> {
    let has_type = |other| kind.is_none_or(|kind| kind == other);
    let namespace = &cx.engine.namespace;
    let table = cx.engine.mounts().await?;
    let mounts = table.mounts.values().filter(|mount| {
        let is_in_reach =
            mount.namespace == *namespace || (reach == Reach::Cluster && mount.plugin().is_some());
        is_in_reach
            && is_reloadable(mount)
            && mount.type_name() == name
            && has_type(mount.plugin_type())
    });
    let mut targets = ReloadTargets {
        mounts: mounts.cloned().collect(),
        database: None,
    };

    // The connections of all namespaces share a database plugin.
    if namespace.is_root() && has_type(PluginType::Database) {
        let registered = catalog::list(cx.engine.core()?.storage()).await?;
        let mut entries = registered.iter();
        if entries.any(|entry| entry.kind == PluginType::Database && entry.name == name) {
            targets.database = Some(name.to_owned());
        }
    }
    Ok(targets)
}

async fn reload(
    cx: SysContext<'_>,
    scope: &str,
    targets: ReloadTargets,
) -> Result<Response, Failure> {
    let status = match scope {
        "" => None,
        "global" => Some(202),
        _ => {
            return Err(Failure::bad_request(
                "reload scope must be omitted or 'global'",
            ));
        }
    };

    let core = cx.engine.core()?;
    if let Some(name) = &targets.database {
        core.plugins()?.reload_database(name);
    }
    // One mount that fails must not leave the others on the old binary.
    let mut result = Ok(());
    for mount in targets.mounts.iter().filter(|it| it.plugin().is_some()) {
        let reloaded = core.plugins()?.reload_mount(mount).await;
        result = result.and(reloaded);
    }
    result?;

    let reload_id = random::uuid()?;
    let mut response = Response {
        status,
        ..Response::from_data(&ReloadPluginsResponse { reload_id })?
    };
    if targets.mounts.is_empty() && targets.database.is_none() {
        response = response.with_warning("no plugins were reloaded");
    }
    Ok(response)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ListPluginRuntimesRequest {
    /// The runtime type to list: `container`, or empty for all types.
    r#type: String,
}

#[derive(Default, Serialize, JsonSchema)]
struct PluginRuntimesResponse {
    /// Always empty: plugins do not run in containers.
    runtimes: Vec<Value>,
}

async fn list_runtimes(
    _: SysContext<'_>,
    params: ListPluginRuntimesRequest,
) -> Result<Data<PluginRuntimesResponse>, Failure> {
    match params.r#type.as_str() {
        "" | "container" => Ok(Data(PluginRuntimesResponse::default())),
        other => Err(Failure::BadRequest(format!(
            "{other:?} is not a supported plugin runtime type"
        ))),
    }
}

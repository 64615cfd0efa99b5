//! `sys/plugins/reload` and `sys/plugins/runtimes`, for a server in which every engine and auth
//! method is built in.
//!
//! A built-in plugin has no process to restart, and reads its configuration from storage. So a
//! reload only checks that the named plugin or mounts exist.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Data, Endpoint, Failure, Response, list, random, read, write};

use crate::sys::{Sys, SysContext};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("plugins/reload/backend",       reload_plugins,     "Reloads the given mounts, or all mounts of a plugin; has no effect, because all plugins are built in").read_only().response_schema::<ReloadPluginsResponse>(),
        write("plugins/reload/{type}/{name}", reload_plugin_type, "Reloads all mounts of a plugin of one type; has no effect, because all plugins are built in").read_only().response_schema::<ReloadPluginsResponse>(),
        read ("plugins/runtimes/catalog",     list_runtimes,      "Lists the runtimes for external plugins, of which there are none"),
        list ("plugins/runtimes/catalog",     list_runtimes,      "Lists the runtimes for external plugins, of which there are none").sudo(),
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
    /// The scope of the reload: `global` for all nodes, or empty for this node.
    scope: String,
}

#[derive(Deserialize, JsonSchema)]
struct ReloadPluginTypeRequest {
    /// The plugin type. `unknown` matches any type.
    #[schemars(extend("enum" = ["auth", "database", "secret", "unknown"]))]
    r#type: String,
    /// The name of the plugin.
    name: String,
    /// The scope of the reload: `global` for all nodes, or empty for this node.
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
    match (plugin.is_empty(), mounts.is_empty()) {
        (true, true) => Err(Failure::bad_request("plugin or mounts must be provided")),
        (false, false) => Err(Failure::bad_request(
            "plugin and mounts are mutually exclusive",
        )),
        (false, true) => reload_response(&scope, find_plugin(cx, &plugin, PluginType::Any).await?),
        (true, false) => {
            let table = cx.engine.mounts().await?;
            let namespace = &cx.engine.namespace;
            for path in &mounts {
                let path = format!("{}/", path.trim_matches('/'));
                let routed_mount = table
                    .route(&namespace.full_path(&path))
                    .map(|(mount, _)| mount);
                if routed_mount.is_none_or(|mount| mount.tainted || mount.namespace != *namespace) {
                    return Err(Failure::BadRequest(format!(
                        "cannot fetch mount entry on {path:?}"
                    )));
                }
            }
            reload_response(&scope, PluginLookup::Found)
        }
    }
}

async fn reload_plugin_type(
    cx: SysContext<'_>,
    params: ReloadPluginTypeRequest,
) -> Result<Response, Failure> {
    let name = &params.name;
    let lookup = match params.r#type.as_str() {
        "auth" => find_plugin(cx, name, PluginType::Auth).await?,
        "secret" => find_plugin(cx, name, PluginType::Secret).await?,
        "unknown" => find_plugin(cx, name, PluginType::Any).await?,
        "database" => {
            let hint = "to reopen a database connection, write to reset/NAME on its mount";
            return Ok(reload_response(&params.scope, PluginLookup::NotFound)?.with_warning(hint));
        }
        _ => return Err(Failure::unsupported_path()),
    };
    reload_response(&params.scope, lookup)
}

/// The mounts that a reload applies to.
#[derive(Clone, Copy)]
enum PluginType {
    Auth,
    Secret,
    Any,
}

#[derive(PartialEq, Eq)]
enum PluginLookup {
    Found,
    NotFound,
}

/// Looks for a mount of the plugin with this name and type in the request's namespace.
async fn find_plugin(
    cx: SysContext<'_>,
    plugin: &str,
    plugin_type: PluginType,
) -> Result<PluginLookup, Failure> {
    let table = cx.engine.mounts().await?;
    let mut mounts = table.in_namespace(&cx.engine.namespace).iter();
    let is_found = mounts.any(|mount| {
        let has_type = match plugin_type {
            PluginType::Auth => mount.is_auth(),
            PluginType::Secret => !mount.is_auth(),
            PluginType::Any => true,
        };
        !mount.tainted && mount.kind == plugin && has_type
    });
    Ok(if is_found {
        PluginLookup::Found
    } else {
        PluginLookup::NotFound
    })
}

fn reload_response(scope: &str, lookup: PluginLookup) -> Result<Response, Failure> {
    let status = match scope {
        "" => None,
        "global" => Some(202),
        _ => {
            return Err(Failure::bad_request(
                "reload scope must be omitted or 'global'",
            ));
        }
    };
    let reload_id = random::uuid()?;
    let mut response = Response {
        status,
        ..Response::from_data(&ReloadPluginsResponse { reload_id })?
    };
    if lookup == PluginLookup::NotFound {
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
    /// Always empty: external plugins are not supported.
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

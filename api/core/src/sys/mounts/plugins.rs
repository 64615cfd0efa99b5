//! `sys/plugins/reload` and `sys/plugins/runtimes`, for a server in which every engine and auth method is built in.
//!
//! A built-in plugin has no process to restart, and reads its configuration from storage. So a reload only checks what it names.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Answer, Data, Endpoint, Failure, list, made, read, write};

use crate::sys::{At, Sys};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("plugins/reload/backend",       reload,      "Reloads the given mounts, or all mounts of a plugin; has no effect, because all plugins are built in").only_reads().gives::<ReloadResponse>(),
        write("plugins/reload/{type}/{name}", reload_type, "Reloads all mounts of a plugin of one type; has no effect, because all plugins are built in").only_reads().gives::<ReloadResponse>(),
        read ("plugins/runtimes/catalog",     runtimes,    "Lists the runtimes for external plugins, of which there are none"),
        list ("plugins/runtimes/catalog",     runtimes,    "Lists the runtimes for external plugins, of which there are none").sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ReloadRequest {
    /// The name of the plugin to reload. Cannot be combined with `mounts`.
    plugin: String,
    /// The paths of the mounts to reload. Paths of auth methods begin with `auth/`. Cannot be combined with `plugin`.
    mounts: Vec<String>,
    /// The scope of the reload: `global` for all nodes, or empty for this node.
    scope: String,
}

#[derive(Deserialize, JsonSchema)]
struct ReloadTypeRequest {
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
struct ReloadResponse {
    /// A generated ID for the reload.
    reload_id: String,
}

async fn reload(cx: At<'_>, request: ReloadRequest) -> Result<Answer, Failure> {
    let ReloadRequest {
        plugin,
        mounts,
        scope,
    } = request;
    match (plugin.is_empty(), mounts.is_empty()) {
        (true, true) => Err(Failure::bad("plugin or mounts must be provided")),
        (false, false) => Err(Failure::bad("plugin and mounts are mutually exclusive")),
        (false, true) => response(&scope, is_mounted(cx, &plugin, None).await?),
        (true, false) => {
            let (table, namespace) = (cx.engine.mounts().await?, &cx.engine.namespace);
            for path in &mounts {
                let path = format!("{}/", path.trim_matches('/'));
                let found = table.route(&namespace.full(&path)).map(|(mount, _)| mount);
                if found.is_none_or(|mount| mount.tainted || mount.namespace != *namespace) {
                    return Err(Failure::BadRequest(format!(
                        "cannot fetch mount entry on {path:?}"
                    )));
                }
            }
            response(&scope, true)
        }
    }
}

async fn reload_type(cx: At<'_>, request: ReloadTypeRequest) -> Result<Answer, Failure> {
    let name = &request.name;
    let is_found = match request.r#type.as_str() {
        "auth" => is_mounted(cx, name, Some(true)).await?,
        "secret" => is_mounted(cx, name, Some(false)).await?,
        "unknown" => is_mounted(cx, name, None).await?,
        "database" => {
            let hint = "to reopen a database connection, write to reset/NAME on its mount";
            return Ok(response(&request.scope, false)?.warn(hint));
        }
        _ => return Err(Failure::unsupported_path()),
    };
    response(&request.scope, is_found)
}

/// Whether the request's namespace has a mount of this plugin. `is_auth`: only among auth methods, or only among secrets engines.
async fn is_mounted(cx: At<'_>, plugin: &str, is_auth: Option<bool>) -> Result<bool, Failure> {
    let table = cx.engine.mounts().await?;
    let mut mounts = table.of(&cx.engine.namespace).all();
    Ok(mounts.any(|mount| {
        !mount.tainted && mount.kind == plugin && is_auth.is_none_or(|it| it == mount.is_auth())
    }))
}

fn response(scope: &str, is_found: bool) -> Result<Answer, Failure> {
    let status = match scope {
        "" => None,
        "global" => Some(202),
        _ => return Err(Failure::bad("reload scope must be omitted or 'global'")),
    };
    let reload_id = made::uuid()?;
    let mut answer = Answer {
        status,
        ..Answer::of(&ReloadResponse { reload_id })?
    };
    if !is_found {
        answer = answer.warn("no plugins were reloaded");
    }
    Ok(answer)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RuntimesRequest {
    /// The runtime type to list: `container`, or empty for all types.
    r#type: String,
}

#[derive(Default, Serialize, JsonSchema)]
struct RuntimesResponse {
    /// Always empty: external plugins are not supported.
    runtimes: Vec<Value>,
}

async fn runtimes(_: At<'_>, request: RuntimesRequest) -> Result<Data<RuntimesResponse>, Failure> {
    match request.r#type.as_str() {
        "" | "container" => Ok(Data(RuntimesResponse::default())),
        other => Err(Failure::BadRequest(format!(
            "{other:?} is not a supported plugin runtime type"
        ))),
    }
}

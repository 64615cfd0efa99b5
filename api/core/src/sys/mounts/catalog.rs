//! `sys/plugins/catalog` lists the built-in engines and auth methods, and
//! `sys/internal/specs/openapi` describes their endpoints.

use std::{borrow::Cow, collections::BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    AuthRequirement, Data, Endpoint, Failure, KeyList, PlainJson, UnsupportedField, delete, list,
    read, reference, write,
};
use strongroom_responses::access::{PluginCatalogEntry, PluginCatalogResponse};

use crate::state::catalog::catalog;
use crate::{
    state::mounts::{ENGINE_VERSION, Mount},
    sys::{MountEndpoints, Sys, SysContext},
};

/// The maximum number of mounts in one OpenAPI document. Each adds about ten kilobytes.
const MAX_OPENAPI_MOUNTS: usize = 200;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("plugins/catalog",               list_all_plugins,       "Lists all built-in auth methods, database plugins and secrets engines"),
        list  ("plugins/catalog/{type}",        list_plugins_of_type,   "Lists the built-in plugins of one type").sudo(),
        read  ("plugins/catalog/{type}/{name}", read_plugin,            "Reads the catalog entry of a built-in plugin").sudo(),
        write ("plugins/catalog/{type}/{name}", reject_external_plugin, "Returns an error: external plugins are not supported").sudo().undocumented(),
        delete("plugins/catalog/{type}/{name}", reject_external_plugin, "Returns an error: external plugins are not supported").sudo().undocumented(),
        read  ("experiments",                   list_experiments,       "Lists the experimental features, of which there are none"),
        read  ("internal/specs/openapi",        read_openapi,           "Returns an OpenAPI document for the mounts that the calling token has access to").auth(AuthRequirement::ValidIfPresent)
            .unsupported(&[UnsupportedField::ignored("context", "operation IDs have no suffix")]),
    ]
}

/// The plugin names by plugin type, in Vault's order.
fn plugins_by_type() -> [(&'static str, Vec<&'static str>); 3] {
    let auth: BTreeSet<_> = catalog().auth_methods().into_iter().collect();
    let kinds = catalog().engines();
    // Both versions of `kv` are one engine. `cubbyhole` always exists, and cannot be enabled.
    let engines = kinds.iter().map(|(_, table)| table.name);
    let engines: BTreeSet<_> = engines.filter(|name| *name != "cubbyhole").collect();
    [
        ("auth", auth.into_iter().collect()),
        ("database", catalog().database_plugins()),
        ("secret", engines.into_iter().collect()),
    ]
}

async fn list_all_plugins(
    _: SysContext<'_>,
    (): (),
) -> Result<Data<PluginCatalogResponse>, Failure> {
    let catalog = plugins_by_type();
    let detailed = catalog.iter().flat_map(|(kind, names)| {
        names.iter().map(|name| PluginCatalogEntry {
            builtin: true,
            deprecation_status: "supported".into(),
            name: (*name).into(),
            r#type: (*kind).into(),
            version: ENGINE_VERSION.into(),
        })
    });
    let detailed = detailed.collect();
    let [auth, database, secret] =
        catalog.map(|(_, names)| names.into_iter().map(Cow::Borrowed).collect::<Vec<_>>());
    Ok(Data(PluginCatalogResponse {
        auth,
        database,
        secret,
        detailed,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct PluginPath {
    /// The plugin type.
    #[schemars(extend("enum" = ["auth", "database", "secret"]))]
    r#type: String,
    /// The name of the plugin.
    #[serde(default)]
    name: String,
}

impl PluginPath {
    fn plugin_names(&self) -> Result<Vec<&'static str>, Failure> {
        let entry = plugins_by_type()
            .into_iter()
            .find(|(kind, _)| *kind == self.r#type);
        Ok(entry.ok_or(Failure::UnsupportedOperation)?.1)
    }
}

async fn list_plugins_of_type(
    _: SysContext<'_>,
    params: PluginPath,
) -> Result<Data<KeyList>, Failure> {
    let names = params.plugin_names()?.into_iter().map(str::to_owned);
    KeyList::or_not_found(names.collect())
}

/// The catalog entry of a built-in plugin.
#[derive(Serialize, JsonSchema)]
struct PluginResponse {
    /// Always `null` for a built-in plugin.
    args: Option<Vec<String>>,
    /// Always true: every plugin is built in.
    builtin: bool,
    /// Always empty for a built-in plugin.
    command: &'static str,
    /// Always `supported`.
    deprecation_status: &'static str,
    /// The name of the plugin.
    name: &'static str,
    /// Always empty for a built-in plugin.
    sha256: &'static str,
    /// The version of the plugin.
    version: &'static str,
}

async fn read_plugin(
    _: SysContext<'_>,
    params: PluginPath,
) -> Result<Data<PluginResponse>, Failure> {
    let mut names = params.plugin_names()?.into_iter();
    let name = names.find(|name| *name == params.name);
    Ok(Data(PluginResponse {
        args: None,
        builtin: true,
        command: "",
        deprecation_status: "supported",
        name: name.ok_or(Failure::NotFound)?,
        sha256: "",
        version: ENGINE_VERSION,
    }))
}

async fn reject_external_plugin(
    _: SysContext<'_>,
    _: strongroom_kit::UntypedParams<PluginPath>,
) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "external plugins are not supported: every secrets engine and auth method is built in",
    ))
}

#[derive(Default, Serialize, JsonSchema)]
struct ExperimentsResponse {
    /// Always empty: there are no experimental features.
    available_experiments: Vec<String>,
    /// Always empty: there are no experimental features.
    enabled: Vec<String>,
}

async fn list_experiments(_: SysContext<'_>, (): ()) -> Result<Data<ExperimentsResponse>, Failure> {
    Ok(Data(ExperimentsResponse::default()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OpenApiRequest {
    /// Whether mount paths are replaced by parameters, such as `{kv_mount_path}`.
    generic_mount_paths: bool,
}

async fn read_openapi(
    cx: SysContext<'_>,
    params: OpenApiRequest,
) -> Result<PlainJson<Map<String, Value>>, Failure> {
    let core = cx.engine.core()?;
    let table = core.mount_table().await?;
    let caller = cx.engine.caller.as_ref();
    let is_visible = |mount: &Mount| {
        !mount.tainted
            && caller.is_some_and(|caller| caller.effective_policies.can_see_mount(&mount.path))
    };
    let mounts = table
        .in_namespace(&cx.engine.namespace)
        .iter()
        .filter(|mount| is_visible(mount));

    let rows = mounts.take(MAX_OPENAPI_MOUNTS).filter_map(|mount| {
        let path = if params.generic_mount_paths {
            generic_mount_path(mount)
        } else {
            mount.local_path().to_owned()
        };
        let tag = match mount.kind.as_str() {
            "system" => "system",
            "identity" => "identity",
            _ if mount.is_auth() => "auth",
            _ => "secrets",
        };
        let rows = MountEndpoints::for_mount(mount)?.rows();
        Some(rows.map(move |row| (path.clone(), tag, row)))
    });

    let Value::Object(document) = reference::openapi(rows.flatten()) else {
        return Err(Failure::Internal(
            "the OpenAPI document is not a JSON object".to_owned(),
        ));
    };
    Ok(PlainJson(document))
}

/// The mount path with Vault's placeholder: `kv/` becomes `{kv_mount_path}/`. Mounts with a fixed
/// path are unchanged.
fn generic_mount_path(mount: &Mount) -> String {
    if matches!(
        mount.kind.as_str(),
        "system" | "token" | "cubbyhole" | "identity"
    ) {
        return mount.local_path().to_owned();
    }
    let (folder, name) = match mount.local_path().strip_prefix("auth/") {
        Some(name) => ("auth/", name),
        None => ("", mount.local_path()),
    };
    let name = name.trim_end_matches('/');
    let name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    format!("{folder}{{{name}_mount_path}}/")
}

//! What the server offers: `sys/internal/specs/openapi` describes the endpoints of the built-in
//! engines and auth methods, and `sys/experiments` lists no experiments.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    AuthRequirement, Data, Endpoint, Failure, PlainJson, UnsupportedField, read, reference,
};

use crate::{
    state::mounts::Mount,
    sys::{MountEndpoints, Sys, SysContext},
};

/// The maximum number of mounts in one OpenAPI document. Each adds about ten kilobytes.
const MAX_OPENAPI_MOUNTS: usize = 200;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("experiments",            list_experiments, "Lists the experimental features, of which there are none"),
        read("internal/specs/openapi", read_openapi,     "Returns an OpenAPI document for the built-in mounts that the calling token has access to").auth(AuthRequirement::ValidIfPresent)
            .unsupported(&[UnsupportedField::ignored("context", "operation IDs have no suffix")]),
    ]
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
            && mount.plugin().is_none()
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

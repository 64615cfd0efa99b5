//! The part of enabling and tuning a mount that concerns its external plugin.

use strongroom_kit::{Failure, Feature};
use strongroom_plugins::{MountPlugin, PluginType};
use strongroom_responses::phrases::UNKNOWN_MOUNT_TYPE;

use super::mount_fields;
use crate::{
    state::{
        catalog::catalog as built_in,
        core::Core,
        engines,
        mounts::{AUTH_PREFIX, Mount},
        plugins::catalog,
    },
    sys::SysContext,
};

/// Builds the mount at `path`, if the request names an external plugin. The plugin runs once, so a
/// mount exists only if its plugin has worked, and its special paths apply from the first request.
pub(super) async fn parse_mount(cx: SysContext<'_>, path: &str) -> Result<Option<Mount>, Failure> {
    let (core, fields) = (cx.engine.core()?, cx.request.fields);
    let storage = core.storage();
    if storage.feature_level() < Feature::Plugins.level() {
        return Ok(None);
    }
    let requested @ (name, _) = mount_fields::requested_plugin(fields)?;
    let (kind, has_built_in) = if path.starts_with(AUTH_PREFIX) {
        (PluginType::Auth, built_in().auth_method(name).is_some())
    } else {
        let has_built_in = engines::endpoints_for(name, None).is_some();
        (PluginType::Secret, has_built_in)
    };
    let Some(entry) = catalog::select(storage, kind, requested, has_built_in).await? else {
        return Ok(None);
    };

    let mut plugin = MountPlugin {
        name: entry.name.clone(),
        version: entry.version.clone(),
        ..MountPlugin::default()
    };
    let mount = mount_fields::parse_plugin_mount(path, plugin.clone(), fields)?;
    let inspected = mount.clone().into_namespace(&cx.engine.namespace);
    plugin.running = Some(core.plugins()?.inspect(&entry, &inspected).await?);
    Ok(Some(mount.with_plugin(plugin)))
}

/// Lets the plugin of a new mount initialize it before the response, as in Vault. After a failure,
/// the leader tries again.
pub(super) async fn start(core: &Core, mount: &Mount) {
    if mount.plugin().is_some()
        && let (Ok(mounts), Ok(plugins)) = (core.mount_table().await, core.plugins())
    {
        let _ = Box::pin(plugins.backend(&mounts, mount)).await;
    }
}

/// The version that a tune request sets for the external plugin of `mount`.
pub(super) async fn tuned_version(
    cx: SysContext<'_>,
    mount: Option<&Mount>,
) -> Result<Option<String>, Failure> {
    let Some(mount) = mount.filter(|mount| mount.plugin().is_some()) else {
        return Ok(None);
    };
    let version = mount_fields::text_field(cx.request.fields, "plugin_version")?;
    if version.is_empty() {
        return Ok(None);
    }
    let (storage, name) = (cx.engine.core()?.storage(), mount.type_name());
    match catalog::select(storage, mount.plugin_type(), (name, version), false).await? {
        Some(entry) => Ok(Some(entry.version)),
        None => Err(Failure::BadRequest(format!(
            "{UNKNOWN_MOUNT_TYPE} in the catalog: {name}, version={version}"
        ))),
    }
}

/// A copy of `mount` with the result of [`tuned_version`].
pub(super) fn with_version(mount: &Mount, version: Option<&str>) -> Mount {
    match mount.plugin().zip(version) {
        Some((plugin, version)) => mount.clone().with_plugin(MountPlugin {
            version: version.to_owned(),
            ..plugin.clone()
        }),
        None => mount.clone(),
    }
}

/// Restarts the plugin of a mount whose options differ from those `before` it was tuned, because a
/// plugin gets them only when it starts. The tuning stands even if that fails.
pub(super) async fn apply_options(core: &Core, before: Option<&Mount>) {
    if let Some(before) = before.filter(|mount| mount.plugin().is_some())
        && let (Ok(mounts), Ok(plugins)) = (core.mount_table().await, core.plugins())
        && let Some(mount) = mounts.find_by_uuid(&before.uuid)
        && mount.options != before.options
    {
        let _ = Box::pin(plugins.reload_mount(mount)).await;
    }
}

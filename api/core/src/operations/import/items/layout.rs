//! Builds the namespaces and mounts of an import, so that they can keep the identifiers they had in
//! the source cluster.

use serde_json::{Map, Value};
use strongroom_kit::{Failure, fields::StringMap};
use strongroom_plugins::MountPlugin;

use crate::{
    state::{
        mounts::{self, Mount},
        namespaces::Namespace,
    },
    sys::{
        access::namespaces::{new_child_namespace, unlock_key_digest},
        mounts::mount_fields,
    },
};

/// The child of `parent` with this name and ID, if both are valid in Strongroom.
pub fn namespace(parent: &Namespace, name: &str, id: &str) -> Result<Namespace, Failure> {
    if matches!(id, "" | "root") || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Failure::bad_request("its ID is not valid"));
    }
    new_child_namespace(parent, name, id.to_owned())
}

/// The mounts that every namespace has, `sys/` first, with new identifiers.
#[must_use]
pub fn built_in(namespace: &Namespace) -> [Mount; 4] {
    mounts::built_in_mounts(namespace)
}

/// Sets the state of the namespace whose `sys/` mount is `system`. It is locked unless `unlock_key`
/// is empty.
pub fn set_state(system: &mut Mount, custom_metadata: StringMap, unlock_key: &str) {
    system.state.custom_metadata = custom_metadata;
    system.state.lock = if unlock_key.is_empty() {
        None
    } else {
        Some(unlock_key_digest(unlock_key))
    };
}

/// A secrets engine with default settings and new identifiers, if its type and path can be enabled.
pub fn secrets_engine(namespace: &Namespace, path: &str, kind: &str) -> Result<Mount, Failure> {
    let path = mount_fields::validate_mount_path(path)?;
    Ok(
        mount_fields::parse_secrets_engine(&path, &fields_with_type(kind))?
            .into_namespace(namespace),
    )
}

/// A new auth method. `path` is without `auth/`.
pub fn auth_method(namespace: &Namespace, path: &str, kind: &str) -> Result<Mount, Failure> {
    let path = mount_fields::validate_auth_path(path)?;
    Ok(mount_fields::parse_auth_method(&path, &fields_with_type(kind))?.into_namespace(namespace))
}

/// A new mount of an external plugin. The `path` of an auth method is without `auth/`.
pub fn plugin_mount(
    namespace: &Namespace,
    path: &str,
    is_auth: bool,
    plugin: MountPlugin,
) -> Result<Mount, Failure> {
    let path = if is_auth {
        mount_fields::validate_auth_path(path)?
    } else {
        mount_fields::validate_mount_path(path)?
    };
    let mount = Mount::new(&path, &plugin.name, "");
    Ok(mount.with_plugin(plugin).into_namespace(namespace))
}

fn fields_with_type(kind: &str) -> Map<String, Value> {
    Map::from_iter([("type".to_owned(), kind.into())])
}

/// Enables seal wrap on a mount that has no data yet, unless seal wrap cannot be changed for its
/// type.
pub fn enable_seal_wrap(mount: &mut Mount) {
    mount.seal_wrap |= mount.may_change_seal_wrap();
}

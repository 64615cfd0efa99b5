//! Checks an imported mount against the mount table, and adds it.

use strongroom_kit::{Failure, table::is_generic_name};

use crate::{
    state::mounts::{Mount, MountTable, seal_wrap::SealWrapConfig},
    storage::{Batch, Storage},
};

/// The local path of a built-in mount type, which every namespace has exactly once.
fn built_in_path(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "system" => "sys/",
        "token" => "auth/token/",
        "identity" => "identity/",
        "cubbyhole" => "cubbyhole/",
        _ => return None,
    })
}

pub(super) fn is_built_in(mount: &Mount) -> bool {
    built_in_path(&mount.kind).is_some()
}

/// Builds the command that adds `mount`.
pub(super) async fn add(
    storage: &Storage,
    table: &MountTable,
    mut mount: Mount,
) -> Result<Batch, Failure> {
    mount.require_level(storage.feature_level())?;
    mount.inherit_seal_wrap_mode(SealWrapConfig::load(storage).await?.default_mode);

    // In the root namespace, an imported built-in mount replaces the cluster's own.
    let replaced = if mount.namespace.is_root() && is_built_in(&mount) {
        let existing = table.mounts.get(&mount.path).map(|old| &**old);
        existing.filter(|old| old.kind == mount.kind)
    } else {
        None
    };

    let error = match storage.direct_unsupported_reason() {
        Some(reason) if mount.data_layer().is_direct() => Some(reason),
        Some(_) | None => validate_mount(table, &mount, replaced).err(),
    };
    if let Some(reason) = error {
        return Err(Failure::BadRequest(format!(
            "cannot import the mount {:?}: {reason}",
            mount.path
        )));
    }

    let removed: Vec<_> = replaced
        .filter(|old| old.uuid != mount.uuid)
        .into_iter()
        .collect();
    let mut batch = Batch::default();
    table.write_changes(&[&mount], &removed, &mut batch)?;
    Ok(batch)
}

fn validate_mount(
    table: &MountTable,
    mount: &Mount,
    replaced: Option<&Mount>,
) -> Result<(), String> {
    let require = |condition: bool, reason: &str| {
        if condition {
            Ok(())
        } else {
            Err(reason.to_owned())
        }
    };

    let namespace = &mount.namespace;
    require(mount.is_supported(), "its type is not supported")?;
    require(
        is_generic_name(&mount.uuid)
            && !mount.accessor.is_empty()
            && is_generic_name(namespace.id()),
        "its UUID, its accessor or the ID of its namespace is invalid",
    )?;
    let expected_path = built_in_path(&mount.kind);
    require(
        mount.path.ends_with('/')
            && mount.path.starts_with(namespace.path())
            && expected_path.is_none_or(|path| path == mount.local_path()),
        "its path is invalid",
    )?;
    require(
        !mount.tainted && !mount.state.tainted,
        "it is being removed",
    )?;

    let others = [
        table.conflict(&mount.path),
        table.find_by_uuid(&mount.uuid),
        table.find_by_accessor(&mount.accessor),
    ];
    let mut others = others.into_iter().flatten();
    if let Some(other) = others.find(|other| replaced.is_none_or(|old| old.uuid != other.uuid)) {
        return Err(format!(
            "its path, UUID or accessor is already used by {:?}",
            other.path
        ));
    }

    // A namespace's `sys/` mount creates the namespace. Any other mount needs it to exist.
    let enclosing_namespace = table.namespace_of(&mount.path);
    if mount.kind == "system" && !namespace.is_root() {
        let name = enclosing_namespace
            .local_path(namespace.path())
            .strip_suffix('/');
        require(
            name.is_some_and(|name| !name.is_empty() && !name.contains('/')),
            "the parent of its namespace does not exist",
        )?;
        require(
            table.conflict(namespace.path()).is_none()
                && table.namespace_with_id(namespace.id()).is_none(),
            "the path or ID of its namespace is already in use",
        )?;
    } else {
        require(
            enclosing_namespace == namespace,
            "its namespace does not exist",
        )?;
    }

    table.check_mount_limit(namespace, 1)
}

//! `sys/locked-users`: who cannot log in for now because of wrong passwords, and letting them in again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Transaction, lockout, read, write};

use crate::{
    state::mount_rows::{MountRows, gather},
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read ("locked-users",                                             locked, "Lists the users who are locked out after failed logins"),
        write("locked-users/{mount_accessor}/unlock/{+alias_identifier}", unlock, "Unlocks a locked-out user"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Of {
    /// Limits the result to the auth method with this accessor. Empty means all auth methods.
    mount_accessor: String,
}

/// The locked-out users of the request's namespace.
#[derive(Serialize, JsonSchema)]
struct Locked {
    /// The locked-out users by namespace. Contains only the request's namespace.
    by_namespace: [OfNamespace; 1],
    /// The total number of locked-out users.
    total: usize,
}

#[derive(Serialize, JsonSchema)]
struct OfNamespace {
    /// The ID of the namespace.
    namespace_id: String,
    /// The path of the namespace. Empty for the root namespace.
    namespace_path: String,
    /// The number of locked-out users in the namespace.
    counts: usize,
    /// The locked-out users by auth method.
    mount_accessors: Vec<OfMount>,
}

#[derive(Serialize, JsonSchema)]
struct OfMount {
    /// The accessor of the auth method.
    mount_accessor: String,
    /// The number of locked-out users of the auth method.
    counts: usize,
    /// The alias names of the locked-out users.
    alias_identifiers: Vec<String>,
}

async fn locked(cx: At<'_>, Of { mount_accessor }: Of) -> Result<Data<Locked>, Failure> {
    let core = cx.engine.core()?;
    let table = core.mounts().current(core.storage()).await?;
    let is_meant = |accessor: &str| mount_accessor.is_empty() || accessor == mount_accessor;
    let mut mount_accessors = Vec::new();
    for mount in table.of(&cx.engine.namespace).all() {
        if !mount.is_auth() || mount.tainted || !is_meant(&mount.accessor) {
            continue;
        }
        let rows = MountRows::new(core.storage(), mount);
        let store = Transaction::new(&rows);
        let users = lockout::locked(&store, mount.facts().lockout, cx.request.now_ms).await?;
        if !users.is_empty() {
            mount_accessors.push(OfMount {
                mount_accessor: mount.accessor.clone(),
                counts: users.len(),
                alias_identifiers: users,
            });
        }
    }
    let total = mount_accessors.iter().map(|mount| mount.counts).sum();
    let own = OfNamespace {
        namespace_id: cx.engine.namespace.id().to_owned(),
        namespace_path: cx.engine.namespace.path().to_owned(),
        counts: total,
        mount_accessors,
    };
    Ok(Data(Locked {
        by_namespace: [own],
        total,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct User {
    /// The accessor of the auth method.
    mount_accessor: String,
    /// The user's alias name in the auth method, such as a username or a role ID.
    alias_identifier: String,
}

/// As in Vault it succeeds for whoever is not locked out, or does not exist.
async fn unlock(cx: At<'_>, user: User) -> Result<(), Failure> {
    let core = cx.engine.core()?;
    let table = core.mounts().current(core.storage()).await?;
    let mounts = table.of(&cx.engine.namespace);
    let Some(mount) = mounts.with_accessor(&user.mount_accessor) else {
        return Ok(());
    };
    let rows = MountRows::new(core.storage(), mount);
    let store = Transaction::new(&rows);
    lockout::unlock(&store, &user.alias_identifier);
    cx.engine.commits(gather(&rows, store.finish()));
    Ok(())
}

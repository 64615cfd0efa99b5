//! `sys/locked-users`: who cannot log in for now because of wrong passwords, and letting them in again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Transaction, read, write};
use strongroom_methods::lockout;

use crate::{
    state::mounts::{MountRows, gather},
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read ("locked-users",                                             locked, "Users who cannot log in now because of wrong passwords"),
        write("locked-users/{mount_accessor}/unlock/{+alias_identifier}", unlock, "Lets a user log in again"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Of {
    /// Accessor of an auth method; without it: of all.
    mount_accessor: String,
}

/// Vault's form; of the request's namespace alone.
#[derive(Serialize, JsonSchema)]
struct Locked {
    by_namespace: [OfNamespace; 1],
    total: usize,
}

#[derive(Serialize, JsonSchema)]
struct OfNamespace {
    namespace_id: String,
    namespace_path: String,
    counts: usize,
    mount_accessors: Vec<OfMount>,
}

#[derive(Serialize, JsonSchema)]
struct OfMount {
    mount_accessor: String,
    counts: usize,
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
    /// Accessor of the auth method.
    mount_accessor: String,
    /// The user's name there.
    alias_identifier: String,
}

/// As in Vault it succeeds for whoever is not locked out, or does not exist.
async fn unlock(cx: At<'_>, user: User) -> Result<(), Failure> {
    let core = cx.engine.core()?;
    let table = core.mounts().current(core.storage()).await?;
    let mut mounts = table.of(&cx.engine.namespace).all();
    let Some(mount) = mounts.find(|mount| mount.accessor == user.mount_accessor) else {
        return Ok(());
    };
    let rows = MountRows::new(core.storage(), mount);
    let store = Transaction::new(&rows);
    lockout::unlock(&store, &user.alias_identifier);
    cx.engine.commits(gather(&rows, store.finish()));
    Ok(())
}

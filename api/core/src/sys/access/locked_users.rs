//! `sys/locked-users`: lists and unlocks users who are locked out after failed logins.
//!
//! Failed logins of unknown usernames are counted in *buckets*, counters that several such names
//! share. An unlock also resets the bucket that the name maps to. AppRole counts failures under
//! the role ID in hex.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Transaction, lockout, read, write};

use crate::{
    state::mount_storage::{MountStorage, to_batch},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read ("locked-users",                                             list_locked_users, "Lists the users who are locked out after failed logins"),
        write("locked-users/{mount_accessor}/unlock/{+alias_identifier}", unlock_user,       "Unlocks a locked-out user"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ListLockedUsersRequest {
    /// Limits the result to the auth method with this accessor. Empty means all auth methods.
    mount_accessor: String,
}

/// The locked-out users of the request's namespace.
#[derive(Serialize, JsonSchema)]
struct LockedUsersResponse {
    /// The locked-out users by namespace. Contains only the request's namespace.
    by_namespace: [NamespaceLockedUsers; 1],
    /// The total number of locked-out users.
    total: usize,
}

#[derive(Serialize, JsonSchema)]
struct NamespaceLockedUsers {
    /// The ID of the namespace.
    namespace_id: String,
    /// The path of the namespace. Empty for the root namespace.
    namespace_path: String,
    /// The number of locked-out users in the namespace.
    counts: usize,
    /// The locked-out users by auth method.
    mount_accessors: Vec<MountLockedUsers>,
}

#[derive(Serialize, JsonSchema)]
struct MountLockedUsers {
    /// The accessor of the auth method.
    mount_accessor: String,
    /// The number of locked-out users of the auth method.
    counts: usize,
    /// The alias names of the locked-out users.
    alias_identifiers: Vec<String>,
}

async fn list_locked_users(
    cx: SysContext<'_>,
    ListLockedUsersRequest { mount_accessor }: ListLockedUsersRequest,
) -> Result<Data<LockedUsersResponse>, Failure> {
    let core = cx.engine.core()?;
    let table = core.mount_table().await?;
    let is_selected = |accessor: &str| mount_accessor.is_empty() || accessor == mount_accessor;

    let mut mount_accessors = Vec::new();
    for mount in table.in_namespace(&cx.engine.namespace).iter() {
        if !mount.is_auth() || mount.tainted || !is_selected(&mount.accessor) {
            continue;
        }
        let mount_storage = MountStorage::new(core.storage(), mount);
        let store = Transaction::new(&mount_storage);
        let users =
            lockout::locked_users(&store, core.lockout().for_mount(mount), cx.request.now_ms)
                .await?;
        if !users.is_empty() {
            mount_accessors.push(MountLockedUsers {
                mount_accessor: mount.accessor.clone(),
                counts: users.len(),
                alias_identifiers: users
                    .into_iter()
                    .map(|name| alias_name(&mount.kind, name))
                    .collect(),
            });
        }
    }

    let total = mount_accessors.iter().map(|mount| mount.counts).sum();
    let namespace_users = NamespaceLockedUsers {
        namespace_id: cx.engine.namespace.id().to_owned(),
        namespace_path: cx.engine.namespace.path().to_owned(),
        counts: total,
        mount_accessors,
    };
    Ok(Data(LockedUsersResponse {
        by_namespace: [namespace_users],
        total,
    }))
}

fn alias_name(method_type: &str, record_name: String) -> String {
    if method_type == "approle"
        && let Ok(role_id) = hex::decode(&record_name)
    {
        return String::from_utf8_lossy(&role_id).into_owned();
    }
    record_name
}

#[derive(Deserialize, JsonSchema)]
struct UnlockUserPath {
    /// The accessor of the auth method.
    mount_accessor: String,
    /// The user's alias name in the auth method, such as a username or a role ID.
    alias_identifier: String,
}

/// As in Vault, this also succeeds for a user who is not locked out or does not exist.
async fn unlock_user(cx: SysContext<'_>, params: UnlockUserPath) -> Result<(), Failure> {
    let core = cx.engine.core()?;
    let table = core.mount_table().await?;
    let mounts = table.in_namespace(&cx.engine.namespace);
    let Some(mount) = mounts.find_by_accessor(&params.mount_accessor) else {
        return Ok(());
    };
    let mount_storage = MountStorage::new(core.storage(), mount);
    let store = Transaction::new(&mount_storage);
    if mount.kind == "approle" {
        lockout::unlock(&store, &hex::encode(&params.alias_identifier));
    } else {
        lockout::unlock_with_bucket(&store, &params.mount_accessor, &params.alias_identifier)?;
    }
    cx.engine
        .commit_with_response(to_batch(&mount_storage, store.finish()));
    Ok(())
}

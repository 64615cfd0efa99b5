//! `sys/remount`: another path for an engine or an auth method. Its data stay where they are, so that it is done at once; clients still
//! ask how it went, as they do of the real server.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Data, Endpoint, Envelope, Failure, Kept, Where, read, write};

use super::{
    endpoints::check_place,
    leases,
    mount_fields::{checked_auth_path, checked_path, is_reserved},
};
use crate::{
    message::path::check_reachable,
    ports::{Remembered, RequestId},
    state::mounts::{AUTH, Change, Mount, MountError, MountTable},
    storage::Storage,
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("remount",                       remount, "Moves a secrets engine or auth method to another path, and revokes its leases and tokens").runs(Where::Leader).sudo(),
        read ("remount/status/{migration_id}", status,  "Returns the status of a mount move"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Move {
    /// The current path of the mount. The path of an auth method begins with `auth/`.
    from: String,
    /// The new path of the mount. The path of an auth method begins with `auth/`.
    to: String,
}

/// The result of a mount move.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Moved {
    /// The previous path of the mount.
    source_mount: String,
    /// The new path of the mount.
    target_mount: String,
    /// Always `success`, because a move finishes before `sys/remount` responds.
    status: String,
}

impl Kept for Moved {
    const FOLDER: &str = "remount";
}

#[derive(Serialize, JsonSchema)]
struct Started {
    /// The ID of the move, for `sys/remount/status`.
    migration_id: String,
}

async fn remount(cx: At<'_>, Move { from, to }: Move) -> Result<Answer, Failure> {
    let refused = |why: String| Err(Failure::BadRequest(why));
    if from.is_empty() || to.is_empty() {
        return refused("'from' and 'to' are both required".to_owned());
    }
    let slash = |path: &str| format!("{}/", path.trim_matches('/'));
    let (source, target) = (slash(&from), slash(&to));
    let is_auth = source.starts_with(AUTH);
    if is_auth && !target.starts_with(AUTH) {
        return refused(format!(
            "cannot remount auth mount to non-auth mount \"{target}\""
        ));
    }
    if source == "auth/token/" || (!is_auth && is_reserved(&source)) {
        return refused(format!("cannot remount \"{source}\""));
    }
    if !is_auth && is_reserved(&target) {
        return refused(format!("cannot remount to destination {target}"));
    }
    let target = match target.strip_prefix(AUTH) {
        Some(inside) => checked_auth_path(inside)?,
        None => checked_path(&target)?,
    };
    let (sys, core) = (cx.engine, cx.engine.core()?);
    let decide = |table: &MountTable| {
        check_place(sys, table, &source)?;
        check_place(sys, table, &target)?;
        let target = sys.namespace.full(&target);
        let mount = table
            .of(&sys.namespace)
            .get(&source)
            .filter(|mount| !mount.tainted);
        let Some(mount) = mount else {
            let why = format!("no matching mount at \"{source}\"");
            return Err(MountError::Refused(why));
        };
        if let Some(existing) = table
            .conflict(&target)
            .filter(|other| other.uuid != mount.uuid)
        {
            let why = format!("path already in use at \"{}\"", existing.local_path());
            return Err(MountError::Refused(why));
        }
        let mut moved = Mount::clone(mount);
        moved.path = target;
        Ok(Some((moved, Change::Write)))
    };
    // The request's own id is that of its end, which says how it went.
    let id = sys.request_id.step("move");
    let storage = core.storage();
    let moved = core.mounts().change(storage, &id, sys.deadline, decide);
    if let Err(refused) = moved.await {
        // A repetition finds it moved.
        if !is_done(storage, id).await? {
            return Err(refused.into());
        }
    }
    // What it has given out under its old path could not be found by the new one.
    // Version 0.2.0 could move a mount to a path that no request reaches. Nothing was issued there.
    if check_reachable(&source).is_ok() {
        leases::end_all(sys, &source).await?;
    }
    let migration_id = sys.request_id.to_string();
    cx.store.put(
        &migration_id,
        &Moved {
            source_mount: source,
            target_mount: target,
            status: "success".to_owned(),
        },
    )?;
    Ok(Answer {
        envelope: Envelope::AlsoAtTop,
        ..Answer::of(&Started { migration_id })?
    }
    .warn("Read the status of the move at sys/remount/status, with the returned migration_id."))
}

/// Whether the change of mounts with this id was made.
async fn is_done(storage: &Storage, mut id: RequestId) -> Result<bool, Failure> {
    loop {
        match storage.outcome(&id).await? {
            // It was decided anew, under the next id.
            Some(Remembered::CheckFailed) => id = id.again(),
            Some(Remembered::Applied { .. }) => return Ok(true),
            None => return Ok(false),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The ID of the move, as returned by `sys/remount`.
    migration_id: String,
}

#[derive(Serialize, JsonSchema)]
struct Status {
    /// The ID of the move, as returned by `sys/remount`.
    migration_id: String,
    /// The source, target and status of the move.
    migration_info: Moved,
}

async fn status(cx: At<'_>, Which { migration_id }: Which) -> Result<Data<Status>, Failure> {
    let migration_info = cx.store.need(&migration_id).await?;
    Ok(Data(Status {
        migration_id,
        migration_info,
    }))
}

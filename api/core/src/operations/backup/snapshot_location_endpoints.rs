//! `sys/storage/raft/snapshot-auto/location`: lists, reads and deletes the bucket locations of
//! snapshot schedules.
//!
//! A *location* is the stored record of a bucket, prefix and credentials that a schedule writes to
//! or has written to.

use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, NamePath, Placement, delete, list, read,
};

use super::{
    snapshot_auto,
    snapshot_locations::{LOCATION_STORE, get, ids},
};
use crate::sys::{Sys, SysContext};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, List, Read};
    vec![
        list  ("storage/raft/snapshot-auto/location",        list_locations,  "Lists the bucket locations of current and former snapshot schedules").sudo()
            .vault_equivalents("storage/raft/snapshot-auto/", &[(List, "storage/raft/snapshot-auto/config")]),
        read  ("storage/raft/snapshot-auto/location/{name}", read_location,   "Reads a bucket location of scheduled snapshots").sudo()
            .vault_equivalents("storage/raft/snapshot-auto/", &[(Read, "storage/raft/snapshot-auto/config/+")]),
        delete("storage/raft/snapshot-auto/location/{name}", delete_location, "Forgets a former schedule's bucket location and its credentials").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/snapshot-auto/", &[(Delete, "storage/raft/snapshot-auto/config/+")]),
    ]
}

async fn list_locations(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(ids(cx.engine.core()?).await?)
}

async fn read_location(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    snapshot_auto::check_name(&name)?;
    let stored = get(cx.engine.core()?, &name).await?;
    let location = stored.ok_or(Failure::NotFound)?;
    let mut data = location.destination.redacted();
    data.insert("file_prefix".to_owned(), location.file_prefix.into());
    Ok(Data(data))
}

async fn delete_location(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    snapshot_auto::check_name(&name)?;
    let core = cx.engine.core()?;
    Feature::VaultSettings.require_for("location", true, core.storage().feature_level())?;
    let (mut batch, _) = snapshot_auto::mutually_conflicting_batch(core).await?;
    if let Some(schedule) = snapshot_auto::schedule_using_location(core, &name).await? {
        return Err(Failure::BadRequest(format!(
            "the schedule {schedule:?} writes to this location; change or delete it first"
        )));
    }
    LOCATION_STORE.delete(&name, cx.now(), &mut batch);
    cx.engine.commit_with_response(batch);
    Ok(())
}

//! `sys/storage/raft/snapshot-auto/location`: lists, reads and deletes the bucket locations of snapshot schedules.

use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, Keys, Name, Where, delete as removal, list as listing,
    read as reading,
};

use super::{
    snapshot_auto,
    snapshot_locations::{DESTINATIONS, get, ids},
};
use crate::sys::{At, Sys};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, List, Read};
    vec![
        listing("storage/raft/snapshot-auto/location",        list,   "Lists the bucket locations of current and former snapshot schedules").sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(List, "storage/raft/snapshot-auto/config")]),
        reading("storage/raft/snapshot-auto/location/{name}", read,   "Reads a bucket location of scheduled snapshots").sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(Read, "storage/raft/snapshot-auto/config/+")]),
        removal("storage/raft/snapshot-auto/location/{name}", delete, "Forgets a former schedule's bucket location and its credentials").runs(Where::Leader).sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(Delete, "storage/raft/snapshot-auto/config/+")]),
    ]
}

async fn list(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(ids(cx.engine.core()?).await?)
}

async fn read(cx: At<'_>, Name { name }: Name) -> Result<Data<Map<String, Value>>, Failure> {
    snapshot_auto::check_name(&name)?;
    let found = get(cx.engine.core()?, &name).await?;
    let location = found.ok_or(Failure::NotFound)?;
    let mut data = location.destination.redacted();
    data.insert("file_prefix".to_owned(), location.file_prefix.into());
    Ok(Data(data))
}

async fn delete(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    snapshot_auto::check_name(&name)?;
    let core = cx.engine.core()?;
    Feature::VaultSettings.require_for("location", true, core.storage().feature_level())?;
    let (mut batch, _) = snapshot_auto::exclusive_batch(core).await?;
    if let Some(user) = snapshot_auto::user_of(core, &name).await? {
        return Err(Failure::BadRequest(format!(
            "the schedule {user:?} writes to this location; change or delete it first"
        )));
    }
    DESTINATIONS.delete(&name, cx.now(), &mut batch);
    cx.engine.commits(batch);
    Ok(())
}

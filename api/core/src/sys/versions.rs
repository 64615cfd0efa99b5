//! `sys/version-history`: the versions that have run as the leader, and when each first did.

use std::{collections::BTreeMap, time::Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, StoredRecord, Transaction, list};

use crate::{
    message::VERSION,
    ports::RequestId,
    state::{
        core::Core,
        mount_storage::{MountStorage, to_batch},
        token::format_timestamp,
    },
    sys::{Sys, SysContext},
};

pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![list(
        "version-history",
        list_version_history,
        "Lists the versions that have run as the cluster's leader",
    )]
}

/// Records that a version has run as the leader. It is stored under the version string.
#[derive(Serialize, Deserialize)]
struct LeaderVersionRecord {
    since_ms: u64,
    previous: Option<String>,
}

impl StoredRecord for LeaderVersionRecord {
    const FOLDER: &str = "version";
}

/// Records this version if it has never run as the leader before. Succeeds only on the leader.
pub(crate) async fn record_leader_version(
    core: &Core,
    now_ms: u64,
    deadline: Instant,
) -> Result<(), Failure> {
    let mounts = core.mount_table().await?;
    let Some(mount) = mounts.mounts.get("sys/") else {
        return Ok(());
    };

    let mount_storage = MountStorage::new(core.storage(), mount);
    let store = Transaction::new(&mount_storage);
    if store.get::<LeaderVersionRecord>(VERSION).await?.is_some() {
        return Ok(());
    }

    let previous = load_versions(&store).await?.pop().map(|(name, _)| name);
    let record = LeaderVersionRecord {
        since_ms: now_ms,
        previous,
    };
    store.put(VERSION, &record)?;
    let batch = to_batch(&mount_storage, store.finish());
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await?;
    Ok(())
}

/// Loads all recorded versions, oldest first.
async fn load_versions(
    store: &Transaction<'_>,
) -> Result<Vec<(String, LeaderVersionRecord)>, Failure> {
    let mut versions = Vec::new();
    for name in store.names::<LeaderVersionRecord>("").await? {
        let record = store.get_or_not_found::<LeaderVersionRecord>(&name).await?;
        versions.push((name, record));
    }
    versions.sort_by_key(|(_, record)| record.since_ms);
    Ok(versions)
}

#[derive(Serialize, JsonSchema)]
struct VersionHistoryResponse {
    /// The versions, oldest first.
    keys: Vec<String>,
    /// The details of each version.
    key_info: BTreeMap<String, VersionHistoryEntry>,
}

#[derive(Serialize, JsonSchema)]
struct VersionHistoryEntry {
    /// The preceding version. `null` for the first one.
    previous_version: Option<String>,
    /// When a node of this version first became the leader, in RFC 3339 format.
    timestamp_installed: Option<String>,
    /// The build date. `null` except for the version of the responding node.
    build_date: Option<String>,
}

async fn list_version_history(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<VersionHistoryResponse>, Failure> {
    let versions = load_versions(cx.store).await?;
    let build_date = cx.engine.node.seal_status().build_date;
    let keys = versions.iter().map(|(name, _)| name.clone()).collect();
    let key_info = versions.into_iter().map(|(name, record)| {
        let info = VersionHistoryEntry {
            previous_version: record.previous,
            timestamp_installed: format_timestamp(record.since_ms),
            build_date: (name == VERSION).then(|| build_date.clone()),
        };
        (name, info)
    });
    Ok(Data(VersionHistoryResponse {
        keys,
        key_info: key_info.collect(),
    }))
}

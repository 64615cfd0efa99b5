//! `sys/version-history`: which versions have led the cluster, and since when.

use std::{collections::BTreeMap, time::Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Kept, Transaction, list};

use crate::{
    message::VERSION,
    ports::RequestId,
    state::{
        core::Core,
        mount_rows::{MountRows, gather},
        token::time,
    },
    sys::{At, Sys},
};

pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![list(
        "version-history",
        history,
        "Lists the versions that have run as the cluster's leader",
    )]
}

/// A version that has led, under its name.
#[derive(Serialize, Deserialize)]
struct Led {
    since_ms: u64,
    previous: Option<String>,
}

impl Kept for Led {
    const FOLDER: &str = "version";
}

/// Writes down that this version leads, if it never has before. Only the leader can.
pub(crate) async fn record(core: &Core, now_ms: u64, deadline: Instant) -> Result<(), Failure> {
    let mounts = core.mounts().current(core.storage()).await?;
    let Some(mount) = mounts.mounts.get("sys/") else {
        return Ok(());
    };
    let rows = MountRows::new(core.storage(), mount);
    let store = Transaction::new(&rows);
    if store.get::<Led>(VERSION).await?.is_some() {
        return Ok(());
    }
    let previous = all(&store).await?.pop().map(|(name, _)| name);
    let led = Led {
        since_ms: now_ms,
        previous,
    };
    store.put(VERSION, &led)?;
    let batch = gather(&rows, store.finish());
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await?;
    Ok(())
}

/// Oldest first.
async fn all(store: &Transaction<'_>) -> Result<Vec<(String, Led)>, Failure> {
    let mut all = Vec::new();
    for name in store.names::<Led>("").await? {
        let led = store.need::<Led>(&name).await?;
        all.push((name, led));
    }
    all.sort_by_key(|(_, led)| led.since_ms);
    Ok(all)
}

#[derive(Serialize, JsonSchema)]
struct History {
    /// The versions, oldest first.
    keys: Vec<String>,
    /// The details of each version.
    key_info: BTreeMap<String, Info>,
}

#[derive(Serialize, JsonSchema)]
struct Info {
    /// The preceding version. `null` for the first one.
    previous_version: Option<String>,
    /// When a node of this version first became the leader, in RFC 3339 format.
    timestamp_installed: Option<String>,
    /// The build date. `null` except for the version of the responding node.
    build_date: Option<String>,
}

async fn history(cx: At<'_>, (): ()) -> Result<Data<History>, Failure> {
    let all = all(cx.store).await?;
    let build_date = cx.engine.node.seal_status().build_date;
    let keys = all.iter().map(|(name, _)| name.clone()).collect();
    let key_info = all.into_iter().map(|(name, led)| {
        let info = Info {
            previous_version: led.previous,
            timestamp_installed: time(led.since_ms),
            build_date: (name == VERSION).then(|| build_date.clone()),
        };
        (name, info)
    });
    Ok(Data(History {
        keys,
        key_info: key_info.collect(),
    }))
}

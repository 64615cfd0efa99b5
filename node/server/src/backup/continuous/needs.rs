//! The backup chains that this node can see, and the seal keys that each needs.
//!
//! Invariants
//! - A chain or bucket that cannot be read is unknown, not empty.
//! - A file's name contains its digest, so its keys are read once.
//! - At most one task reads, however often it is asked and however long a destination hangs.

use std::{collections::HashMap, io, path::Path, sync::Arc, time::Instant};

use strongroom_backup::{
    chain::names::{self, Base},
    destination::Client,
};
use strongroom_core::{
    backup,
    core::Core,
    destination::{Destination, StorageType},
};
use strongroom_seal::physical::PhysicalKeyName;
use tokio::sync::Mutex;

use super::{
    is_own, recorded_index, store,
    written::{self, Directory},
};
use crate::{
    backup::{
        retained::{RETRY, RetainedSnapshot, buckets::read_keys},
        state::Snapshots,
    },
    keys::core_parameters::error_text,
};

/// Keys by file URL.
type Known = HashMap<String, Vec<PhysicalKeyName>>;

/// One entry for each chain, oldest first, and the index after which changes may be missing from
/// those entries.
type Chains = (Vec<RetainedSnapshot>, Option<u64>);

#[derive(Default)]
struct Cache {
    known: Known,
    /// A result whose caller did not wait for it, and when it was ready.
    unclaimed: Option<(Instant, Result<Chains, String>)>,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct RetainedChains(Arc<Mutex<Cache>>);

impl RetainedChains {
    /// After `deadline`, reading goes on for the next call.
    pub(crate) async fn list(
        &self,
        snapshots: &Snapshots,
        core: &Core,
        data_dir: &Path,
        deadline: Instant,
    ) -> Result<Chains, String> {
        let list = async {
            let mut cache = Arc::clone(&self.0).lock_owned().await;
            if let Some((_, result)) = cache
                .unclaimed
                .take()
                .filter(|(at, _)| at.elapsed() < RETRY)
            {
                return result;
            }
            // Before the listing: a file that is written in between is then in it.
            let config = Box::pin(backup::config(core)).await.map_err(error_text)?;
            let config = config.filter(|config| is_own(&snapshots.cluster, config));
            let mut since = snapshots.retained.writing_since();
            if config.is_some() {
                let shipped = recorded_index(&snapshots.cluster.raft, core)
                    .await
                    .map_err(error_text)?;
                since = Some(shipped.min(since.unwrap_or(u64::MAX)));
            }
            let destinations = Box::pin(backup::destinations(core))
                .await
                .map_err(error_text)?;
            let written = Box::pin(written::directories(core, data_dir, &destinations)).await?;
            let cluster = hex::encode(snapshots.cluster.id);
            let read = tokio::spawn(async move {
                let found = Box::pin(scan(destinations, written, cluster, &mut cache.known)).await;
                cache.unclaimed = Some((Instant::now(), found.map(|chains| (chains, since))));
                cache
            });
            let mut cache = read.await.map_err(error_text)?;
            let result = cache.unclaimed.take();
            result.ok_or("the backups were not read")?.1
        };
        let listed = tokio::time::timeout_at(deadline.into(), Box::pin(list)).await;
        listed.unwrap_or_else(|_| {
            Err(
                "the backup destinations are still being read, or do not respond; try again"
                    .to_owned(),
            )
        })
    }
}

/// `written`: the directories that this node has written to.
async fn scan(
    destinations: Vec<Destination>,
    written: Vec<Directory>,
    cluster: String,
    known: &mut Known,
) -> Result<Vec<RetainedSnapshot>, String> {
    for directory in written {
        directory.check().await?;
    }
    let (mut chains, mut current) = (Vec::new(), Known::new());
    for to in destinations {
        let about =
            |error: io::Error| format!("the backups in {} cannot be listed: {error}", to.url(""));
        let client = Client::open(&to, None).await.map_err(about)?;
        // A folder need not exist on every node.
        let may_be_absent = matches!(to.storage_type, StorageType::Local);
        let bases = match store::bases(&client, &cluster).await {
            Err(error) if may_be_absent && error.kind() == io::ErrorKind::NotFound => continue,
            bases => bases.map_err(about)?,
        };
        for base in bases {
            let keys = Box::pin(keys_of(&client, &to, &base, known, &mut current)).await;
            let chain = RetainedSnapshot {
                path: to.url(&base.name()),
                error: keys.as_ref().err().map(ToString::to_string),
                keys: keys.unwrap_or_default(),
            };
            chains.push((base.time_ms, chain));
        }
    }
    *known = current;
    chains.sort_by_key(|(time_ms, _)| *time_ms);
    Ok(chains.into_iter().map(|(_, chain)| chain).collect())
}

/// A header lists the keys of all change files before it, so only the last ones are read.
async fn keys_of(
    client: &Client,
    to: &Destination,
    base: &Base,
    known: &Known,
    current: &mut Known,
) -> io::Result<Vec<PhysicalKeyName>> {
    let mut files = vec![(base.name(), None)];
    for link in names::ends(&store::links(client, base).await?) {
        files.push((base.name_of(&link), Some(link)));
    }
    let mut all = Vec::new();
    for (name, link) in files {
        let url = to.url(&name);
        let keys = match (known.get(&url), link) {
            (Some(keys), _) => keys.clone(),
            (None, Some(link)) => store::header(client, base, &link).await?.0.keys,
            (None, None) => {
                store::within(store::BASE_TIMEOUT, Box::pin(read_keys(client, &name))).await?
            }
        };
        all.extend_from_slice(&keys);
        current.insert(url, keys);
    }
    Ok(all)
}

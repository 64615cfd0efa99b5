//! The backup chains at the destinations that this node can read, and the seal keys that each
//! needs.
//!
//! Invariants
//! - A chain or bucket that cannot be read is reported as an error, never as needing no keys.
//! - A file's name contains its digest, so the list of seal keys that it needs is read only once.
//! - At most one task scans the destinations, however many callers wait and however long a
//!   destination hangs.
//!
//! A *link* is the parsed name of a change file, and `ends` are the files that no other continues.
//! A location `counts` (its files must be checked for seal keys) until an operator deletes it. A
//! configuration `is_own` unless it was restored from another cluster. `recorded_index` is the last
//! uploaded index according to the replicated status.

use std::{io, path::Path, sync::Arc, time::Instant};

use strongroom_backup::{
    chain::{
        names::{self, BaseSnapshot},
        store,
    },
    destination::DestinationClient,
};
use strongroom_core::{
    backup,
    core::Core,
    destination::{Destination, StorageType},
};
use strongroom_raft::LogIndex;
use tokio::sync::Mutex;
use tracing::Instrument as _;

use super::{is_own, recorded_index};
use crate::backup::{
    locations::{LocationKind, WrittenLocation},
    retained::scan::{
        NeededSealKeysCache, RETRY, RetainedSnapshot, ScanError, await_scan_until,
        read_needed_seal_keys,
    },
    state::Snapshots,
};

/// The seal keys that the backup chains need.
#[derive(Default)]
pub(crate) struct ChainSealKeys {
    /// Oldest first.
    pub(crate) chains: Vec<RetainedSnapshot>,
    /// Changes after this index may be missing from `chains`.
    pub(crate) through: Option<LogIndex>,
}

#[derive(Default)]
struct ChainScanState {
    cache: NeededSealKeysCache,
    /// A result whose caller did not wait for it, and when it was ready.
    unclaimed: Option<(Instant, Result<ChainSealKeys, ScanError>)>,
}

/// The chains in all current and former destinations.
#[derive(Default)]
pub(crate) struct RetainedChains(Arc<Mutex<ChainScanState>>);

impl RetainedChains {
    /// Fails at `deadline`; the scan then continues in the background, for the next call to use.
    pub(crate) async fn list(
        &self,
        snapshots: &Snapshots,
        core: &Core,
        data_dir: &Path,
        deadline: Instant,
    ) -> Result<ChainSealKeys, ScanError> {
        await_scan_until(deadline, Box::pin(self.scan(snapshots, core, data_dir))).await
    }

    async fn scan(
        &self,
        snapshots: &Snapshots,
        core: &Core,
        data_dir: &Path,
    ) -> Result<ChainSealKeys, ScanError> {
        let mut state = Arc::clone(&self.0).lock_owned().await;
        if let Some((ready_at, result)) = state.unclaimed.take()
            && ready_at.elapsed() < RETRY
        {
            return result;
        }

        // `since` is read before the files are listed, so that every change up to it is in a listed
        // file.
        let config = Box::pin(backup::config(core)).await?;
        let mut since = snapshots.retained.writing_since();
        if config.is_some_and(|config| is_own(&snapshots.cluster, &config)) {
            let uploaded = recorded_index(&snapshots.cluster.raft, core).await?;
            since = Some(since.map_or(uploaded, |since| since.min(uploaded)));
        }

        let destinations = Box::pin(backup::destinations(core)).await?;
        let ids: Vec<_> = destinations.iter().map(backup::location_id).collect();
        let mut written = Vec::new();
        for location in LocationKind::Backup.load(data_dir).await? {
            if location.counts(core, ids.contains(&location.id)).await? {
                written.push(location);
            }
        }

        let cluster = hex::encode(snapshots.cluster.id);
        let scan = async move {
            let found = Box::pin(scan_destinations(
                destinations,
                written,
                cluster,
                &mut state.cache,
            ))
            .await;
            let keys = found.map(|chains| ChainSealKeys {
                chains,
                through: since,
            });
            state.unclaimed = Some((Instant::now(), keys));
            state
        };
        let task = tokio::spawn(scan.in_current_span());
        let (_, result) = task.await?.unclaimed.take().ok_or(ScanError::Pending)?;
        result
    }
}

async fn scan_destinations(
    destinations: Vec<Destination>,
    written: Vec<WrittenLocation>,
    cluster: String,
    cache: &mut NeededSealKeysCache,
) -> Result<Vec<RetainedSnapshot>, ScanError> {
    let check = move || {
        written
            .iter()
            .try_for_each(WrittenLocation::check_directory)
    };
    tokio::task::spawn_blocking(check).await??;

    let mut chains = Vec::new();
    for destination in destinations {
        let not_listed = |error| ScanError::List {
            url: destination.url(""),
            error,
            api_path: Some(LocationKind::Backup.api_path(&backup::location_id(&destination))),
        };
        let client = DestinationClient::open(&destination, None)
            .await
            .map_err(not_listed)?;
        // A directory need not exist on every node.
        let may_be_absent = destination.storage_type == StorageType::Local;
        let bases = match store::bases(&client, &cluster).await {
            Err(error) if may_be_absent && error.kind() == io::ErrorKind::NotFound => continue,
            bases => bases.map_err(not_listed)?,
        };
        for base in bases.into_keys() {
            let chain = Box::pin(scan_chain(&client, &destination, &base, cache)).await;
            chains.push((base.time_ms, chain));
        }
    }
    cache.evict_unused();
    chains.sort_by_key(|(time_ms, _)| *time_ms);
    Ok(chains.into_iter().map(|(_, chain)| chain).collect())
}

/// A change file's header also lists the seal keys of all change files before it, so only the base
/// and the last change files are read.
async fn scan_chain(
    client: &DestinationClient,
    destination: &Destination,
    base: &BaseSnapshot,
    cache: &mut NeededSealKeysCache,
) -> RetainedSnapshot {
    let name = base.name();
    let read = Box::pin(read_needed_seal_keys(client, &name));
    let mut chain = cache
        .get_or_read(destination.url(&name), String::new(), read)
        .await;
    let links: Vec<_> = match store::links(client, base).await {
        Ok(links) => links.into_keys().collect(),
        Err(error) => {
            chain.error = Some(error.to_string());
            return chain;
        }
    };
    for link in names::ends(&links) {
        let read = Box::pin(async { Ok(store::header(client, base, &link).await?.0.keys) });
        let url = destination.url(&base.name_of(&link));
        let file = cache.get_or_read(url, String::new(), read).await;
        chain.keys.extend(file.keys);
        chain.error = chain.error.or(file.error);
    }
    chain
}

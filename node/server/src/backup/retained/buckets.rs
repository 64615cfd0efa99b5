//! The scheduled snapshots in buckets, and the seal keys that each needs.
//!
//! Invariants
//! - A bucket that cannot be listed is unknown, not empty, unless no upload to it was ever started.
//! - So is one that this node has written to and that a restore has removed from the state.
//! - The needs are read from the object itself, once for each version of it.
//! - At most one task reads, however often it is asked and however long a bucket hangs.

use std::{
    collections::{BTreeMap, HashMap},
    io::{self, Read},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use strongroom_backup::destination::Client;
use strongroom_base::errors::format_chain;
use strongroom_core::{
    core::Core,
    snapshot_locations::{self, BucketLocation},
};
use strongroom_seal::physical::PhysicalKeyName;
use tokio::sync::{Mutex, mpsc};

use super::{RETRY, RetainedSnapshot, list, needed_keys};
use crate::backup::names::{ENDING, taken_at};

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// In the data directory.
const UPLOADS: &str = "snapshot-buckets.json";

/// By location ID: its URL, and when this node last started an upload there, in seconds since the
/// Unix epoch.
type Uploads = BTreeMap<String, (String, u64)>;

struct Scanned {
    version: String,
    at: Instant,
    keys: Result<Vec<PhysicalKeyName>, String>,
}

/// By file name.
type Files = HashMap<String, Scanned>;

/// See the module's description.
#[derive(Default)]
pub(crate) struct RetainedInBuckets(Arc<Mutex<HashMap<String, Files>>>);

impl RetainedInBuckets {
    /// The snapshots of all locations. After `deadline`, reading goes on for the next call.
    pub(crate) async fn list(
        &self,
        core: &Core,
        data_dir: &Path,
        deadline: Instant,
    ) -> Result<Vec<RetainedSnapshot>, String> {
        let list = async {
            let data_dir = data_dir.to_owned();
            let uploads =
                tokio::task::spawn_blocking(move || list::load::<Uploads>(&data_dir, UPLOADS))
                    .await;
            let uploads = uploads
                .map_err(|error| format_chain(&error))?
                .map_err(|error| error.to_string())?;
            let mut locations = HashMap::new();
            for id in snapshot_locations::ids(core)
                .await
                .map_err(|error| format_chain(&error))?
            {
                let is_used = Box::pin(snapshot_locations::is_used(core, &id)).await;
                if !is_used.map_err(|error| format_chain(&error))?
                    && uploads.iter().all(|(known, _)| *known != id)
                {
                    continue;
                }
                let location = Box::pin(snapshot_locations::get(core, &id)).await;
                if let Some(location) = location.map_err(|error| format_chain(&error))? {
                    locations.insert(id, location);
                }
            }
            for (id, (url, uploaded)) in uploads {
                if locations.contains_key(&id) {
                    continue;
                }
                let deleted = Box::pin(snapshot_locations::deleted_at(core, &id)).await;
                let deleted = deleted.map_err(|error| format_chain(&error))?;
                if deleted.is_none_or(|deleted| deleted < uploaded) {
                    return Err(format!(
                        "a restore removed the location of those in {url}; write its schedule again, \
                         or if those snapshots are gone, delete sys/storage/raft/snapshot-auto/location/{id}"
                    ));
                }
            }
            if locations.is_empty() {
                return Ok(Vec::new());
            }
            let mut scanned = Arc::clone(&self.0).lock_owned().await;
            let read = tokio::spawn(async move {
                scanned.retain(|id, _| locations.contains_key(id));
                let mut snapshots = Vec::new();
                for (id, location) in locations {
                    let found =
                        Box::pin(scan(&location, scanned.entry(id.clone()).or_default())).await;
                    snapshots.extend(found.map_err(|error| format!(
                        "{} cannot be listed ({error}); if those snapshots are gone, delete sys/storage/raft/snapshot-auto/location/{id}",
                        location.destination.url("")
                    ))?);
                }
                Ok::<_, String>(snapshots)
            });
            read.await.map_err(|error| format_chain(&error))?
        };
        let listed = tokio::time::timeout_at(deadline.into(), Box::pin(list)).await;
        listed.unwrap_or_else(|_| {
            Err("the buckets are still being read, or do not respond; try again".to_owned())
        })
    }
}

/// Records that this node starts an upload to the location `id`. Blocks.
pub(crate) fn remember(data_dir: &Path, id: String, url: String, now: u64) -> io::Result<()> {
    list::update(data_dir, UPLOADS, |uploads: &mut Uploads| {
        uploads.insert(id, (url, now));
    })
}

async fn scan(location: &BucketLocation, known: &mut Files) -> io::Result<Vec<RetainedSnapshot>> {
    let (to, prefix) = (&location.destination, &location.file_prefix);
    let client = Client::open(to, None).await?;
    let mut files = client.list(&format!("{prefix}-")).await?;
    files.retain(|file| taken_at(&file.name, prefix, ENDING).is_some());
    let mut earlier = std::mem::take(known);
    let mut snapshots = Vec::new();
    for file in files {
        let is_valid = |known: &Scanned| {
            known.version == file.version && (known.keys.is_ok() || known.at.elapsed() < RETRY)
        };
        let scanned = match earlier.remove(&file.name).filter(is_valid) {
            Some(scanned) => scanned,
            None => {
                let read = tokio::time::timeout(DOWNLOAD_TIMEOUT, read_keys(&client, &file.name));
                let keys = match read.await {
                    // Retention has just deleted it. A 404 alone does not prove that: it can be a
                    // proxy's.
                    Ok(Err(error))
                        if error.kind() == io::ErrorKind::NotFound
                            && client.list(&file.name).await?.is_empty() =>
                    {
                        continue;
                    }
                    Ok(keys) => keys.map_err(|error| error.to_string()),
                    Err(_elapsed) => Err("the download timed out".to_owned()),
                };
                Scanned {
                    version: file.version,
                    at: Instant::now(),
                    keys,
                }
            }
        };
        snapshots.push(RetainedSnapshot {
            path: to.url(&file.name),
            error: scanned.keys.as_ref().err().cloned(),
            keys: scanned.keys.clone().unwrap_or_default(),
        });
        known.insert(file.name, scanned);
    }
    Ok(snapshots)
}

pub(crate) async fn read_keys(client: &Client, name: &str) -> io::Result<Vec<PhysicalKeyName>> {
    let mut content = client.read(name).await?;
    let (sender, pieces) = mpsc::channel(4);
    let keys = tokio::task::spawn_blocking(move || {
        needed_keys(Download {
            pieces,
            piece: Bytes::new(),
        })
    });
    while let Some(piece) = content.try_next().await? {
        if sender.send(piece).await.is_err() {
            break;
        }
    }
    drop(sender);
    keys.await?.map_err(io::Error::other)
}

/// A download for a thread that blocks. It ends when the downloading task does.
struct Download {
    pieces: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.pieces.blocking_recv() {
                Some(piece) => self.piece = piece,
                None => return Ok(0),
            }
        }
        (&mut self.piece).reader().read(out)
    }
}

//! The end of a chain: found in a destination, started with a base, or extended by a change file.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _},
};

use sha2::{Digest as _, Sha256};
use strongroom_backup::{
    chain::{
        file::{self, Header},
        names::{Base, Link, short},
    },
    destination::Client,
};
use strongroom_base::clock;
use strongroom_raft::ChangeStreamBatch;
use strongroom_seal::physical::PhysicalKeyName;

use super::store::{self, BASE_TIMEOUT, TIMEOUT, within};
use crate::{
    backup::{spool::spool, state::Snapshots},
    handles::ServingHandle,
    keys::bundle::SealBundle,
};

/// The last file of a chain.
pub(super) struct Tail {
    pub(super) base: Base,
    pub(super) through: u64,
    pub(super) last_ms: u64,
    pub(super) files: usize,
    sha256: String,
    keys: Vec<PhysicalKeyName>,
}

impl Tail {
    fn of(base: Base) -> Self {
        Self {
            through: base.index,
            last_ms: base.time_ms,
            files: 0,
            sha256: base.sha256.clone(),
            keys: Vec::new(),
            base,
        }
    }

    /// `None`: the last file is damaged.
    pub(super) async fn find(client: &Client, base: Base) -> io::Result<Option<Self>> {
        let links = store::links(client, &base).await?;
        let files = links.len();
        let Some(last) = base.select(links).pop() else {
            return Ok(Some(Self {
                files,
                ..Self::of(base)
            }));
        };
        let found = store::header(client, &base, &last).await;
        match found {
            Ok((header, sha256)) => Ok(Some(Self {
                base,
                through: header.through,
                last_ms: header.last_ms,
                files,
                sha256,
                keys: header.keys,
            })),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(%error, "the backup chain cannot be continued");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Uploads a base. `last_change_ms` is the time of the last change in the backup.
    pub(super) async fn start(
        snapshots: &Snapshots,
        client: &Client,
        timeline: [u8; 16],
        last_change_ms: u64,
    ) -> io::Result<Self> {
        let cluster = hex::encode(snapshots.cluster.id);
        // First, so that a destination that is down costs no snapshot.
        let newest = store::bases(client, &cluster).await?.pop();
        let _writing = snapshots
            .retained
            .begin_writing(snapshots.cluster.raft.state().applied());
        let spooled = Box::pin(spool(snapshots, None)).await;
        let (file, index, taken_ms) = spooled.map_err(io::Error::other)?;
        if snapshots.cluster.raft.state().timeline() != timeline {
            return Err(io::Error::other("a restore has replaced the data"));
        }
        let (file, sha256) = tokio::task::spawn_blocking(move || digest(file)).await??;
        let base = Base {
            // Chains sort in the order of their creation, whatever the leaders' clocks say. And a
            // restore to a time must not select a base that contains later changes.
            time_ms: taken_ms
                .max(last_change_ms)
                .max(newest.map_or(0, |base| base.time_ms.saturating_add(1))),
            cluster,
            timeline: hex::encode(timeline),
            index,
            sha256,
        };
        let name = base.name();
        within(
            BASE_TIMEOUT,
            Box::pin(client.write(&name, tokio::fs::File::from_std(file))),
        )
        .await?;
        tracing::info!(file = %name, "started a backup chain");
        Ok(Self::of(base))
    }

    /// Uploads `found`, which must follow this file.
    pub(super) async fn extend(
        &mut self,
        serving: &ServingHandle,
        client: &Client,
        mut found: ChangeStreamBatch,
    ) -> io::Result<()> {
        let served = serving
            .active_core()
            .ok_or_else(|| io::Error::other("the node is sealed"))?;
        // From the state, which is at least as new as the changes.
        let bundle = SealBundle::from_state(&serving.raft.state()).map_err(io::Error::other)?;
        let bundle = bundle.filter(|bundle| bundle.restores == served.restores);
        let bundle =
            bundle.filter(|_| hex::encode(serving.raft.state().timeline()) == self.base.timeline);
        let bundle = bundle.ok_or_else(|| io::Error::other("a restore has replaced the data"))?;
        let (now, mut last_ms) = (clock::now_ms(), self.last_ms);
        for change in &mut found.changes {
            // An unknown time counts as late, so that a restore to a time never includes a later
            // change.
            last_ms = last_ms.max(if change.time_ms == 0 {
                now
            } else {
                change.time_ms
            });
            change.time_ms = last_ms;
        }
        let mut header = Header {
            cluster: self.base.cluster.clone(),
            timeline: self.base.timeline.clone(),
            chain: self.base.chain(),
            after: self.through,
            through: found.through,
            term: found.term,
            put_count: found.put_count,
            first_ms: found
                .changes
                .first()
                .map_or(last_ms, |change| change.time_ms),
            last_ms,
            previous: self.sha256.clone(),
            keys: self.keys.clone(),
            seal: bundle.config,
        };
        let bytes = within(
            TIMEOUT,
            Box::pin(file::write(
                &mut header,
                &found.changes,
                &served.keys.seal_wrapper,
            )),
        )
        .await?;
        let sha256 = file::sha256(&bytes);
        let name = self.base.name_of(&Link {
            after: self.through,
            through: found.through,
            last_ms,
            previous: short(&self.sha256),
            own: short(&sha256),
        });
        // A failed upload may have left a file too.
        self.files += 1;
        within(TIMEOUT, Box::pin(client.write(&name, bytes.as_slice()))).await?;
        (self.through, self.last_ms) = (found.through, last_ms);
        (self.sha256, self.keys) = (sha256, header.keys);
        Ok(())
    }
}

fn digest(mut file: File) -> io::Result<(File, String)> {
    let (mut hash, mut piece) = (Sha256::new(), Vec::new());
    while (&mut file).take(1 << 20).read_to_end(&mut piece)? > 0 {
        hash.update(&piece);
        piece.clear();
    }
    file.rewind()?;
    Ok((file, hex::encode(hash.finalize())))
}

//! The states of the backups for a search, from the newest to the oldest.
//!
//! Invariants
//! - One snapshot or chain is on the disk at a time.
//! - A file that cannot be used is skipped and reported, because it may have a later value of the
//!   secret. An unavailable seal or a full disk ends the search instead.

use std::{fs::File, sync::Arc};

use async_trait::async_trait;
use futures_util::future::join_all;
use strongroom_backup::{
    chain::{
        bundle::RestoreTarget,
        names::is_future_dated,
        upload::{ChainUpload, UploadError},
    },
    destination::DestinationClient,
};
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::ports::{BackupStates, BodyStream, OpenedSnapshot, SnapshotError};
use strongroom_kit::time::UnixMillis;

use super::{
    history::OpenedChain,
    open::open,
    sources::{self, BackupPlace, BackupSource, ChainFiles},
};
use crate::{
    backup::{
        continuous::{self, state::ContinuousBackup},
        locations::SnapshotDirectory,
    },
    cluster::{
        candidate::receive_upload,
        snapshot_error::{bad_snapshot, unavailable},
    },
    restore::key_proof::KeyProver,
};

const MAX_REPORTED_OMISSIONS: usize = 10;

struct SearchedBackups {
    prover: KeyProver,
    cluster_id: String,
    until: Option<UnixMillis>,
    uploaded_chain: Option<File>,
    unlisted: Vec<BackupPlace>,
    /// The newest is last.
    unopened: Vec<BackupSource>,
    current: Option<OpenedChain>,
    omissions: Vec<String>,
}

/// See [`strongroom_core::ports::NodeSnapshots::backup_states`].
pub(crate) async fn backup_states(
    prover: &KeyProver,
    backup: &ContinuousBackup,
    chain: Option<BodyStream>,
    until: Option<UnixMillis>,
) -> Result<Box<dyn BackupStates>, SnapshotError> {
    if until.is_some_and(|until| is_future_dated(until, clock::now())) {
        return Err(bad_snapshot("until must not be in the future"));
    }
    if until.is_some() && chain.is_some() {
        return Err(bad_snapshot("until does not apply to an uploaded chain"));
    }
    let mut states = Box::new(SearchedBackups {
        prover: prover.clone(),
        cluster_id: hex::encode(backup.cluster.id),
        until,
        uploaded_chain: None,
        unlisted: Vec::new(),
        unopened: Vec::new(),
        current: None,
        omissions: Vec::new(),
    });
    if let Some(chain) = chain {
        states.uploaded_chain = Some(receive_upload(chain, &prover.host.config.storage).await?);
        return Ok(states);
    }

    // The secret may have been written only moments ago.
    if !continuous::flush(backup, 1).await {
        states.omit(
            "the latest changes",
            "the continuous backup is behind or failing",
        );
    }
    let core = backup.serving.core().ok_or(SnapshotError::NotLeader)?;
    let directories = SnapshotDirectory::of_past_schedules(&prover.host.config.storage.path).await;
    let directories = directories.unwrap_or_else(|error| {
        states.omit("former snapshot directories", &format_chain(&error));
        Vec::new()
    });
    let places = Box::pin(sources::places(&core, directories)).await;
    states.unlisted = places.map_err(|error| unavailable(format_chain(&error)))?;
    if states.unlisted.is_empty() {
        return Err(bad_snapshot(
            "the cluster has no continuous backup and no snapshot schedule to search; give a \
             backup with -snapshot=FILE or -from=DIR",
        ));
    }
    Ok(states)
}

#[async_trait]
impl BackupStates for SearchedBackups {
    async fn next_older(&mut self) -> Result<Option<OpenedSnapshot>, SnapshotError> {
        if let Some(bundle) = self.uploaded_chain.take() {
            self.current = Some(Box::pin(OpenedChain::open(&self.prover, bundle)).await?);
        }
        if !self.unlisted.is_empty() {
            self.list().await;
        }
        if let Some(chain) = &mut self.current
            && let Some(state) = chain.next_older().await?
        {
            return Ok(Some(state));
        }
        while let Some(source) = self.unopened.pop() {
            self.current = None;
            match Box::pin(self.open_source(&source)).await {
                Err(SnapshotError::BadSnapshot(reason)) => self.omit(&source.name, &reason),
                opened => return opened,
            }
        }
        Ok(None)
    }

    fn omissions(&self) -> Vec<String> {
        self.omissions.clone()
    }
}

impl SearchedBackups {
    fn omit(&mut self, subject: &str, reason: &str) {
        if self.omissions.len() < MAX_REPORTED_OMISSIONS {
            self.omissions.push(format!(
                "the search had to skip {subject}, and may have missed a later value: {reason}"
            ));
        }
    }

    async fn list(&mut self) {
        let places = std::mem::take(&mut self.unlisted);
        let mut listings = Vec::new();
        for place in &places {
            listings.push(place.list(&self.cluster_id));
        }
        let listings = join_all(listings).await;
        for (place, listing) in places.iter().zip(listings) {
            match listing {
                Ok(sources) => self.unopened.extend(sources),
                Err(error) => self.omit(&place.destination.url(""), &format_chain(&error)),
            }
        }
        let until = self.until.unwrap_or(UnixMillis(u64::MAX));
        self.unopened.retain(|source| source.starts_at <= until);
        self.unopened
            .sort_by_key(|source| (source.ends_at.min(until), source.starts_at));
    }

    /// Returns the newest state of `source`.
    async fn open_source(
        &mut self,
        source: &BackupSource,
    ) -> Result<Option<OpenedSnapshot>, SnapshotError> {
        if let Some(files) = &source.chain {
            let bundle = self.download_chain(source, files).await?;
            let chain = Box::pin(OpenedChain::open(&self.prover, bundle)).await?;
            return self.current.insert(chain).next_older().await;
        }
        let unreadable = |error: std::io::Error| bad_snapshot(format_chain(&error));
        let client = DestinationClient::open(&source.destination, None).await;
        let client = client.map_err(unreadable)?;
        let content = client.read(&source.name).await.map_err(unreadable)?;
        let content = BodyStream::from_stream(content);
        open(&self.prover, content).await.map(Some)
    }

    /// Downloads a chain as a bundle, up to its first damaged change file.
    async fn download_chain(
        &mut self,
        source: &BackupSource,
        files: &ChainFiles,
    ) -> Result<File, SnapshotError> {
        let end_of_chain = format!("the end of chain {}", files.base.chain());
        if files.has_gap {
            self.omit(&end_of_chain, "a change file is missing");
        }
        let until = match self.until {
            Some(until) if until < source.ends_at => RestoreTarget::TimeMs(until.0),
            Some(_) | None => RestoreTarget::End,
        };
        let mut links = files.links.clone();
        loop {
            let from = source.destination.clone();
            let download = ChainUpload::new(from, &files.base, &links, until, None);
            let mut pieces = Arc::clone(&download).start();
            let stream = futures_util::stream::poll_fn(move |context| pieces.poll_recv(context));
            let storage = &self.prover.host.config.storage;
            let received = receive_upload(BodyStream::from_stream(stream), storage).await;
            match download.failure.get() {
                None => return received,
                Some(UploadError::Damaged {
                    name,
                    fallback_index: Some(intact),
                }) => {
                    self.omit(&end_of_chain, &format!("{name} is damaged"));
                    links.retain(|link| link.through <= *intact);
                }
                Some(UploadError::Damaged { .. }) => return Err(bad_snapshot("it is damaged")),
                Some(error) => return Err(bad_snapshot(format_chain(error))),
            }
        }
    }
}

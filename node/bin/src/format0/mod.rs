//! Converts a data directory or a snapshot file of format 0, offline: `strongroom operator convert`.
//!
//! Steps: (1) the source is opened and checked, (2) the HSM opens its keys, (3) every row is decrypted once and the few changes are
//! computed, (4) the rows are written as a snapshot of feature level 1, (5) for a directory, that snapshot is restored as a cluster of one.
//!
//! Invariants
//! - The source is only read, and only ciphertext is written.
//! - The target appears whole, by one rename, or not at all.
//! - A converted directory keeps the cluster id and gets a new CA, so nodes with the old data cannot connect to it.

mod records;
mod source;
mod workspace;

use std::{
    io,
    path::{Path, PathBuf},
};

use strongroom_base::errors::chain;
use strongroom_config::{Config, Seal};
use strongroom_raft::Identity;
use strongroom_seal::hsm::Hsm;
use strongroom_server::{Candidate, bootstrap, harden, seals};
use tokio::runtime::Runtime;

use self::{records::Records, source::Source, workspace::Workspace};

/// The Raft id of a cluster's first node.
const FIRST_RAFT_ID: u64 = 1;

/// Why nothing was converted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Error(String);

impl Error {
    fn of(error: impl std::error::Error) -> Self {
        Self(chain(&error))
    }

    /// For `map_err`: what went wrong with the file or directory at `path`.
    fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self(format!("`{}`: {}", path.display(), chain(&error)))
    }
}

/// What to convert.
pub(crate) struct Request<'a> {
    /// One snapshot file, or data directories of one cluster.
    pub(crate) from: &'a [PathBuf],
    pub(crate) to: &'a Path,
    /// Accept directories that are not those of a quorum.
    pub(crate) allow_data_loss: bool,
}

/// What was converted.
pub(crate) struct Report {
    /// The file or directory whose data was taken.
    pub(crate) source: PathBuf,
    pub(crate) mounts: usize,
    pub(crate) secrets: u64,
    /// Names of the old cluster's members; `None` for a snapshot.
    pub(crate) members: Option<Vec<String>>,
}

/// Converts with the seal of `config`. A converted directory belongs to the node of `config`.
pub(crate) fn convert(mut config: Config, request: &Request<'_>) -> Result<Report, Error> {
    let has_one_seal = config.other_seals.is_empty() && !config.break_glass;
    let (Seal::Pkcs11(seal), true) = (&mut config.seal, has_one_seal) else {
        let why = "the configuration must have the seal \"pkcs11\" that the data was written with, and no other seal";
        return Err(Error(why.to_owned()));
    };
    let source = Source::open(request.from, request.allow_data_loss)?;
    let workspace = Workspace::create(request.to, request.from)?;
    seal.pin_guard = workspace.pin_guard(&seal.pin_guard, request.from)?;
    harden(!config.disable_mlock).map_err(Error::of)?;
    let runtime = Runtime::new().map_err(Error::of)?;
    let hsm = runtime.block_on(async { Hsm::with_seals(seals(&config.seals(), &config), false) });
    let hsm = hsm.map_err(Error::of)?;
    let written = write(config, &source, &workspace, &hsm, &runtime);
    runtime.block_on(hsm.shutdown());
    // A thread may be in an HSM call that never returns.
    runtime.shutdown_background();
    let (result, report) = written?;
    workspace.publish(&result)?;
    Ok(report)
}

/// Steps 2 to 5; gives the path of the result in `workspace`.
fn write(
    mut config: Config,
    source: &Source,
    workspace: &Workspace,
    hsm: &Hsm,
    runtime: &Runtime,
) -> Result<(PathBuf, Report), Error> {
    let records = Records::convert(source, hsm, runtime)?;
    let mut result = workspace.snapshot();
    let snapshot = records
        .write_snapshot(&result, hsm, runtime)
        .map_err(Error::at(&result))?;
    let candidate = Candidate::verify(snapshot).map_err(Error::of)?;
    let mut members = None;
    if let Source::Directories(cluster) = source {
        let (_, old) = cluster.source();
        result = workspace.data();
        config.storage.path.clone_from(&result);
        runtime.block_on(Box::pin(restore(config, old, &candidate, hsm)))?;
        members = Some(cluster.members());
    }
    let report = Report {
        source: source.path().to_owned(),
        mounts: records.converted.mounts,
        secrets: records.converted.secrets,
        members,
    };
    Ok((result, report))
}

/// Creates the data directory of `config` as the only node of `old`'s cluster, with the data of `candidate`.
async fn restore(
    mut config: Config,
    old: &Identity,
    candidate: &Candidate,
    hsm: &Hsm,
) -> Result<(), Error> {
    let storage = &mut config.storage;
    if storage.node_id_is_new {
        storage.node_id.clone_from(&old.name);
    }
    // The name may have been read from the old directory; the new one needs its own copy.
    storage.node_id_is_new = true;
    storage.keep_node_id().map_err(Error::at(&storage.path))?;
    let identity = Identity {
        cluster_id: old.cluster_id,
        raft_id: FIRST_RAFT_ID,
        name: storage.node_id.clone(),
    };
    let dir = &config.storage.path;
    identity.save(dir).map_err(Error::of)?;
    let node = bootstrap(&config, dir).await.map_err(Error::of)?;
    let id = uuid::Uuid::new_v4().into_bytes();
    let restored = async {
        candidate.check_format(hsm).await?;
        candidate.check_seal(hsm).await?;
        node.restore(hsm, candidate, id).await
    };
    let restored = restored.await;
    node.close().await;
    restored.map_err(Error::of)?.save(dir).map_err(Error::of)
}

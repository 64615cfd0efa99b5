//! Converts a data directory or a snapshot file of format 0, offline:
//! `strongroom operator convert`. Format 0 is the storage format of early builds, which kept the
//! Raft log in RocksDB.
//!
//! Steps: (1) the source is opened and checked, (2) the HSM decrypts its root key and keyring, (3)
//! every value is decrypted once, and the few puts and deletes that convert the data are computed,
//! (4) the key-value pairs are written as a snapshot of feature level 1, (5) for a directory, that
//! snapshot is restored as a single-node cluster.
//!
//! Invariants
//! - The source is only read, and no decrypted value is written.
//! - The target is created atomically, by one rename.
//! - A converted directory keeps the cluster ID and gets a new CA, so nodes with the old data
//!   cannot connect to it.

mod error;
mod records;
mod source;
mod workspace;

use std::path::{Path, PathBuf};

use strongroom_config::{SealSettings, ServerConfig};
use strongroom_raft::RaftIdentity;
use strongroom_seal::hsm::Hsm;
use strongroom_server::{MemoryLocking, RestoreCandidate, bootstrap, build_seals, harden};
use tokio::runtime::Runtime;

use self::{
    error::ConvertError, records::ConvertedRecords, source::ConvertSource,
    workspace::ConvertWorkspace,
};

/// The Raft ID of a cluster's first node.
const FIRST_RAFT_ID: u64 = 1;

/// The sources and the target of a conversion.
pub(crate) struct ConvertOptions<'a> {
    /// One snapshot file, or data directories of one cluster.
    pub(crate) from: &'a [PathBuf],
    pub(crate) to: &'a Path,
    /// Accept directories that do not include those of a majority of the voters.
    pub(crate) allow_data_loss: bool,
}

/// The summary of a successful conversion.
pub(crate) struct ConvertReport {
    /// The file or directory whose data was converted.
    pub(crate) source: PathBuf,
    pub(crate) mounts: usize,
    pub(crate) secrets: u64,
    /// Names of the old cluster's members; `None` for a snapshot.
    pub(crate) members: Option<Vec<String>>,
}

/// Converts with the seal of `config`. A converted directory belongs to the node of `config`.
pub(crate) fn convert(
    mut config: ServerConfig,
    options: &ConvertOptions<'_>,
) -> Result<ConvertReport, ConvertError> {
    let has_one_seal = config.other_seals.is_empty() && !config.break_glass;
    let (SealSettings::Pkcs11(seal), true) = (&mut config.seal, has_one_seal) else {
        return Err(ConvertError::WrongSeal);
    };

    let source = ConvertSource::open(options.from, options.allow_data_loss)?;
    let workspace = ConvertWorkspace::create(options.to, options.from)?;
    seal.pin_guard_path = workspace.prepare_pin_guard(&seal.pin_guard_path, options.from)?;

    harden(MemoryLocking::configured(&config)).map_err(ConvertError::other)?;
    let runtime = Runtime::new().map_err(ConvertError::other)?;
    let hsm =
        runtime.block_on(async { Hsm::with_seals(build_seals(&config.seals(), &config), false) });
    let hsm = hsm.map_err(ConvertError::other)?;

    let written = write_converted(config, &source, &workspace, &hsm, &runtime);
    runtime.block_on(hsm.shutdown());
    // A thread may be in an HSM call that never returns.
    runtime.shutdown_background();

    let (result_path, report) = written?;
    workspace.publish(&result_path)?;
    Ok(report)
}

/// Runs steps 2 to 5, and returns the path of the result in `workspace`.
fn write_converted(
    mut config: ServerConfig,
    source: &ConvertSource,
    workspace: &ConvertWorkspace,
    hsm: &Hsm,
    runtime: &Runtime,
) -> Result<(PathBuf, ConvertReport), ConvertError> {
    let records = ConvertedRecords::convert(source, hsm, runtime)?;
    let mut result_path = workspace.snapshot_path();
    let snapshot = records
        .write_snapshot(&result_path, hsm, runtime)
        .map_err(ConvertError::with_path(&result_path))?;
    let candidate = RestoreCandidate::verify(snapshot).map_err(ConvertError::other)?;

    let mut members = None;
    if let ConvertSource::Directories(cluster) = source {
        let (_, old_identity) = cluster.source();
        result_path = workspace.data_dir();
        config.storage.path.clone_from(&result_path);
        runtime.block_on(Box::pin(restore_as_single_node(
            config,
            old_identity,
            &candidate,
            hsm,
        )))?;
        members = Some(cluster.members());
    }

    let report = ConvertReport {
        source: source.path().to_owned(),
        mounts: records.conversion.mounts,
        secrets: records.conversion.secrets,
        members,
    };
    Ok((result_path, report))
}

/// Creates the data directory of `config` as the only node of `old_identity`'s cluster, with the
/// data of `candidate`.
async fn restore_as_single_node(
    mut config: ServerConfig,
    old_identity: &RaftIdentity,
    candidate: &RestoreCandidate,
    hsm: &Hsm,
) -> Result<(), ConvertError> {
    let storage = &mut config.storage;
    if storage.node_id_is_new {
        storage.node_id.clone_from(&old_identity.name);
    }
    // The node ID may have been read from the old directory; the new one needs its own copy.
    storage.node_id_is_new = true;
    storage
        .persist_node_id()
        .map_err(ConvertError::with_path(&storage.path))?;

    let identity = RaftIdentity {
        cluster_id: old_identity.cluster_id,
        raft_id: FIRST_RAFT_ID,
        name: storage.node_id.clone(),
    };
    let dir = &config.storage.path;
    identity.save(dir).map_err(ConvertError::other)?;

    let node = bootstrap(&config, dir).await.map_err(ConvertError::other)?;
    let restore_id = uuid::Uuid::new_v4().into_bytes();
    let restored = async {
        candidate.reject_if_format0(hsm).await?;
        candidate.check_sealed_checksums(hsm).await?;
        node.restore(hsm, candidate, restore_id).await
    };
    let restored = restored.await;
    node.close().await;
    restored
        .map_err(ConvertError::other)?
        .save(dir)
        .map_err(ConvertError::other)
}

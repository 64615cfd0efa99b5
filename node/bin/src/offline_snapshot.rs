//! `operator storage snapshot`: saves a snapshot from the data directory of a stopped node.
//!
//! The checksums are not sealed (encrypted by the seal, which authenticates a snapshot), so the
//! file must be restored with `-force`. Sealing would need a login to the HSM, whose PIN guard is
//! in the data directory, which must not change; and it would mark data as authentic that anyone
//! with access to the disk could have altered.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::Args;
use strongroom_backup::snapshot::archive::{self, StrongroomMeta};
use strongroom_base::{VERSION, clock, errors::format_chain};
use strongroom_cli::{CliError, CommandContext, options::RunCommand, snapshot::SnapshotOutputFile};
use strongroom_raft::{IdentityError, OfflineState, OpenError, RaftIdentity};
use strongroom_server::{cluster_uuid, snapshot_meta};

/// `operator storage snapshot`.
#[derive(Args)]
pub(crate) struct OfflineSnapshotCommand {
    /// Save the readable data even if the Raft log is missing or damaged. Acknowledged writes may
    /// be missing from the snapshot.
    #[arg(long)]
    allow_data_loss: bool,
    /// Data directory of the stopped node.
    #[arg(value_name = "PATH-TO-DATA")]
    path: PathBuf,
    /// The snapshot file to write, outside the data directory.
    file: PathBuf,
}

/// Why no snapshot was saved. The command prints it and exits.
#[derive(Debug, thiserror::Error)]
enum OfflineSnapshotError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("`{0}` is not a data directory: it has no node.json")]
    NotDataDirectory(PathBuf),
    #[error("`{0}` is inside the data directory; choose a path outside it")]
    InsideDataDirectory(PathBuf),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}. Use another node's data directory, or -allow-data-loss")]
    DataLoss(IncompleteLog),
    #[error("reading the state failed")]
    Read(#[source] io::Error),
    #[error("the node has not received the cluster's data")]
    NoData,
    #[error("`{file}`")]
    Write { file: PathBuf, source: io::Error },
    /// With the reason that [`SnapshotOutputFile::commit`] has reported.
    #[error("{0}")]
    Commit(io::Error),
}

/// Damage to the Raft log. The snapshot would have the data only up to `index`.
#[derive(Debug, thiserror::Error)]
#[error(
    "the Raft log is incomplete ({damage}), so acknowledged writes after index {index} may be missing"
)]
struct IncompleteLog {
    /// As Raft has reported it.
    damage: String,
    index: u64,
}

impl RunCommand for OfflineSnapshotCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let snapshot_error = |error: OfflineSnapshotError| {
            CliError::Local(format!(
                "Error taking the snapshot: {}",
                format_chain(&error)
            ))
        };
        let (identity, state) = self.open().map_err(snapshot_error)?;
        let index = state.index();
        if let Some(damage) = state.log_damage() {
            let loss = IncompleteLog {
                damage: damage.to_owned(),
                index,
            };
            if !self.allow_data_loss {
                return Err(snapshot_error(OfflineSnapshotError::DataLoss(loss)));
            }
            cx.print_stderr(&format!("WARNING! {loss}."));
        }

        self.write(&identity, &state).map_err(snapshot_error)?;
        cx.print(&format!(
            "Success! Saved the data of node {} at index {index}, term {}. The checksums are not \
             sealed: restore it with \"strongroom operator raft snapshot restore -force\".\n",
            identity.name,
            state.term()
        ))
    }
}

impl OfflineSnapshotCommand {
    fn open(&self) -> Result<(RaftIdentity, OfflineState), OfflineSnapshotError> {
        let identity = RaftIdentity::load(&self.path)?
            .ok_or_else(|| OfflineSnapshotError::NotDataDirectory(self.path.clone()))?;
        if is_inside(&self.file, &self.path) {
            return Err(OfflineSnapshotError::InsideDataDirectory(self.file.clone()));
        }
        let state = OfflineState::open(&self.path, &identity)?;
        Ok((identity, state))
    }

    fn write(
        &self,
        identity: &RaftIdentity,
        state: &OfflineState,
    ) -> Result<(), OfflineSnapshotError> {
        let details = StrongroomMeta {
            software: VERSION.to_owned(),
            created: clock::rfc3339(clock::now_ms()),
            cluster_id: cluster_uuid(&identity.cluster_id),
            ..StrongroomMeta::default()
        };
        let meta = snapshot_meta(state, details).map_err(OfflineSnapshotError::Read)?;
        if meta.strongroom.seal_keys.is_empty() {
            return Err(OfflineSnapshotError::NoData);
        }

        let file_error = |source| OfflineSnapshotError::Write {
            file: self.file.clone(),
            source,
        };
        let mut target = SnapshotOutputFile::open(&self.file).map_err(file_error)?;
        let out = io::BufWriter::new(&mut target.file);
        archive::write(
            out,
            &meta,
            |put| state.for_each_row(put),
            |_| Ok(Vec::new()),
        )
        .and_then(|mut out| out.flush())
        .map_err(file_error)?;
        target.commit().map_err(OfflineSnapshotError::Commit)
    }
}

/// Whether `file` is in `dir` or below it. Returns `false` for a path that cannot be resolved,
/// which fails later when it is opened.
fn is_inside(file: &Path, dir: &Path) -> bool {
    let parent = file
        .parent()
        .filter(|parent_dir| !parent_dir.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new(".")).canonicalize();
    matches!((parent, dir.canonicalize()), (Ok(parent), Ok(dir)) if parent.starts_with(&dir))
}

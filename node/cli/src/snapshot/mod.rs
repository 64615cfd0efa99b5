//! The `operator raft snapshot` commands.

mod inspect;
mod restore;
mod restore_command_line;
mod restore_report;
mod save;
mod tables;

use clap::Subcommand;

pub use self::save::SnapshotOutputFile;
use self::{
    inspect::SnapshotInspectCommand, restore::SnapshotRestoreCommand, save::SnapshotSaveCommand,
};
use crate::{
    CliError, CommandContext,
    loaded_snapshot::{SnapshotLoadCommand, SnapshotUnloadCommand},
    options::{RunCommand, WithField, WithFormat, WithServer},
};

/// `operator raft snapshot …`.
#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Verify a snapshot file and print its metadata.
    ///
    /// Shows the snapshot's index, its cluster, and the seal keys that it requires. No server is
    /// required, and nothing is decrypted.
    #[command(after_help = "Example:\n  $ strongroom operator raft snapshot inspect cluster.snap")]
    Inspect(WithFormat<SnapshotInspectCommand>),
    /// Load a snapshot beside the live data, to read and recover single secrets.
    ///
    /// Changes no data. The snapshot stays loaded until it is unloaded or expires, or the leader
    /// changes.
    #[command(after_help = "Example:\n  $ strongroom operator raft snapshot load cluster.snap")]
    Load(WithServer<WithField<SnapshotLoadCommand>>),
    /// Restore a snapshot, replacing all data in the cluster.
    ///
    /// Secrets, mounts and tokens are replaced; membership, addresses and the cluster ID are kept.
    /// On an uninitialized server, the command creates a new cluster. Every node must first prove
    /// that it can use the seal keys that the snapshot requires.
    ///
    /// On a terminal, the command shows what the restore would undo, and asks for confirmation.
    /// Otherwise it restores, and prints the same list as warnings.
    #[command(
        after_help = "Example:\n  $ strongroom operator raft snapshot restore -verify-only cluster.snap\n  $ strongroom operator raft snapshot restore cluster.snap\n  $ strongroom operator raft snapshot restore -keep=transit/,audit cluster.snap\n  $ strongroom operator raft snapshot restore -paused cluster.snap\n  $ strongroom operator raft snapshot restore -from=/var/backups/strongroom -until=2026-01-31T14:05:00Z"
    )]
    Restore(WithServer<WithFormat<SnapshotRestoreCommand>>),
    /// Save a snapshot of the cluster's data to a file.
    ///
    /// Any node accepts the command. The data stays encrypted, and restoring it requires the
    /// cluster's seal key.
    #[command(after_help = "Example:\n  $ strongroom operator raft snapshot save cluster.snap")]
    Save(WithServer<WithFormat<SnapshotSaveCommand>>),
    /// Unload a loaded snapshot.
    #[command(after_help = "Example:\n  $ strongroom operator raft snapshot unload SNAPSHOT_ID")]
    Unload(WithServer<WithFormat<SnapshotUnloadCommand>>),
}

impl RunCommand for SnapshotCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Inspect(command) => command.run(cx),
            Self::Load(command) => command.run(cx),
            Self::Restore(command) => command.run(cx),
            Self::Save(command) => command.run(cx),
            Self::Unload(command) => command.run(cx),
        }
    }
}

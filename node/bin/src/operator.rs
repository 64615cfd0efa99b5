//! The subcommands of `operator`.

use clap::Subcommand;
use strongroom_cli::{
    CliError, CommandContext,
    check::OperatorCheckCommand,
    dr::Dr,
    generate_root::GenerateRootCommand,
    init::OperatorInitCommand,
    key_holders::{OperatorKeyHoldersCommand, OperatorVerifyKeyCommand},
    operator::{
        OperatorKeyStatusCommand, OperatorMembersCommand, OperatorRotateCommand,
        OperatorSealCommand,
    },
    options::{RunCommand, WithFormat, WithServer},
    raft::{OperatorRaftCommand, OperatorStepDownCommand},
    rekey::{OperatorRekeyCommand, OperatorRotateKeysCommand},
    replace::OperatorReplaceCommand,
    unseal::OperatorUnsealCommand,
    upgrade::OperatorUpgradeCommand,
};

use super::{
    convert::ConvertCommand, diagnose::DiagnoseCommand, import::ImportCommand,
    qualify::QualifyCommand, serve,
};

/// `operator …`.
#[derive(Subcommand)]
pub(crate) enum OperatorCommand {
    /// Check whether the cluster is fit for production.
    ///
    /// The command only reads, and covers all nodes and namespaces. Each finding has an ID, a
    /// severity, its risk and a fix. What the token may not read is reported as not checked. The
    /// exit code is 0 if everything passes, 3 for findings, 4 if there are none but something was
    /// not checked, and 1 or 2 for an error.
    #[command(after_help = "Examples:
  $ strongroom operator check
  $ strongroom operator check -format=json -ignore=break-glass-key")]
    Check(WithServer<WithFormat<OperatorCheckCommand>>),
    /// Convert a data directory or a snapshot of format 0.
    ///
    /// Format 0 stores the Raft log in RocksDB. The command runs offline, with the node's
    /// configuration and HSM, and does not modify the original. Convert a cluster once, from the
    /// directories of a majority of its stopped nodes. The result is a single-node cluster, which
    /// the other nodes join with empty data directories.
    #[command(after_help = "Examples:
  $ strongroom operator convert -config=strongroom.hcl -from=data -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=data -from=node-2 -from=node-3 -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=old.snap -to=new.snap")]
    Convert(ConvertCommand),
    /// Check whether a node can start: configuration, TLS, disk, seal and peers.
    ///
    /// Run it on the node's host, as root or as the server's user. Root reads the credentials of
    /// the systemd unit, and continues as the server's user. If the server is stopped, the command
    /// logs in to the HSM under the server's PIN guard; otherwise it reads the server's seal
    /// status. The exit code is 0 if all checks pass, 2 for warnings, and 1 for a failure.
    #[command(
        after_help = "Example:\n  $ strongroom operator diagnose -config=/etc/strongroom/strongroom.hcl"
    )]
    Diagnose(WithFormat<DiagnoseCommand>),
    /// Check disaster recovery (DR) replication, and switch to a secondary.
    #[command(subcommand)]
    Dr(Dr),
    /// Generate a root token from recovery or unseal key shares.
    ///
    /// Start with -init, then run the command once for each share until the threshold is reached.
    /// Without SHARE, the command prompts for it; "-" reads it from standard input. A token is also
    /// required unless the listener allows unauthenticated root generation, which loopback
    /// listeners do by default.
    #[command(after_help = "Example:
  $ strongroom operator generate-root -init
  $ strongroom operator generate-root
  $ strongroom operator generate-root -decode=ENCODED-TOKEN -otp=OTP")]
    GenerateRoot(WithServer<WithFormat<GenerateRootCommand>>),
    /// Test an HSM.
    #[command(subcommand)]
    Hsm(HsmCommand),
    /// Import a running Vault or OpenBao, or its Raft snapshot, into an empty cluster.
    ///
    /// Requires a root token. For a snapshot, the command prompts for the source's unseal key
    /// shares, or reads one from each line of standard input. A running source needs
    /// `raw_storage_endpoint = true`. The cluster serves no clients until the import is loaded. It
    /// then serves them without revoking leases or rotating credentials in other systems, until you
    /// activate the import. The exit code is 3 if any item was not imported or was imported as
    /// disabled.
    #[command(after_help = "Examples:
  $ strongroom operator import -dry-run vault.snap
  $ strongroom operator import vault.snap
  $ strongroom operator import https://vault.example.com:8200
  $ strongroom operator import -activate")]
    Import(WithServer<WithFormat<ImportCommand>>),
    /// Initialize a cluster.
    ///
    /// Generates the cluster's keys, protects them with the seal, and prints the key shares and the
    /// initial root token. These cannot be displayed again. Run it on one node only; the other
    /// nodes join that one.
    #[command(after_help = "Example:\n  $ strongroom operator init")]
    Init(WithServer<WithFormat<OperatorInitCommand>>),
    /// List the holders of the recovery or unseal keys.
    ///
    /// Prints each share's holder, and when the share was last verified. The exit code is 0 if a
    /// threshold of shares was verified or issued within a year, 3 if not, 4 if the shares are not
    /// enrolled, and 1 or 2 for an error.
    #[command(after_help = "Example:\n  $ strongroom operator key-holders -format=json")]
    KeyHolders(WithServer<WithFormat<OperatorKeyHoldersCommand>>),
    /// Print the term, install time and encryption count of the barrier key.
    KeyStatus(WithServer<WithFormat<OperatorKeyStatusCommand>>),
    /// List the cluster's nodes with their addresses, versions and active status.
    Members(WithServer<WithFormat<OperatorMembersCommand>>),
    /// Manage the Raft cluster and its snapshots.
    #[command(subcommand)]
    Raft(OperatorRaftCommand),
    /// Replace the key shares or the root key (older form of rotate-keys).
    Rekey(WithServer<WithFormat<OperatorRekeyCommand>>),
    /// Replace nodes with new ones without downtime.
    ///
    /// Checks the token's capabilities and starts the new nodes. Then stops and removes each old
    /// node once its successor has proved that it can unseal, responds through -address, and has a
    /// vote or can take one over. The command stops at the first problem; run it again to resume,
    /// or reverse the pairs to roll back. -address must be a load balancer, or a node that is not
    /// being replaced.
    #[command(
        after_help = "Example:\n  $ strongroom operator replace -start='./up $NODE' -stop='./down $NODE' a1=b1 a2=b2 a3=b3"
    )]
    Replace(WithServer<OperatorReplaceCommand>),
    /// Replace the recovery or unseal key shares, or the root key.
    ///
    /// Start with -init, then run the command once for each current share until the threshold is
    /// reached. Without SHARE, the command prompts for it; "-" reads it from standard input. A
    /// token is also required unless the listener allows unauthenticated rekeying, which loopback
    /// listeners do by default.
    #[command(after_help = "Example:
  $ strongroom operator rotate-keys -target=recovery -init -verify -key-shares=5 -key-threshold=3
  $ strongroom operator rotate-keys -target=recovery
  $ strongroom operator rotate-keys -target=recovery -verify")]
    RotateKeys(WithServer<WithFormat<OperatorRotateKeysCommand>>),
    /// Rotate the barrier encryption key.
    ///
    /// All nodes encrypt new data with the new key. Data encrypted with older keys remains
    /// readable.
    #[command(after_help = "Example:\n  $ strongroom operator rotate")]
    Rotate(WithServer<WithFormat<OperatorRotateCommand>>),
    /// Seal the node at -address, or manage the seal keys with a subcommand.
    ///
    /// The node discards its keys from memory and rejects requests until it is unsealed, or, with
    /// auto-unseal, restarted. The subcommands manage the cluster's seal keys and do not seal the
    /// node.
    Seal(WithServer<OperatorSealCommand>),
    /// Allow one more attempt with the HSM's PIN.
    ///
    /// A few wrong PINs lock the HSM token, so the PIN guard blocks a PIN that the HSM rejected, or
    /// whose login had an unknown outcome, even after a restart. If the configured PIN is correct,
    /// run this command on the node's host.
    SealResetPinGuard(serve::ResetPinGuardCommand),
    /// Transfer leadership to another node.
    ///
    /// Any node accepts the command, which returns when the new leader is elected. Requests wait
    /// during the transfer and do not fail.
    #[command(after_help = "Example:\n  $ strongroom operator step-down -to=node-2")]
    StepDown(WithServer<OperatorStepDownCommand>),
    /// Inspect or snapshot the data directory of a stopped node.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Provide an unseal key to a node.
    ///
    /// With a Shamir seal, a node starts sealed and unseals when it has received the threshold of
    /// unseal keys, in any order. Without KEY, the command prompts for it; "-" reads it from
    /// standard input.
    #[command(after_help = "Example:\n  $ strongroom operator unseal")]
    Unseal(WithServer<WithFormat<OperatorUnsealCommand>>),
    /// Check and finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(OperatorUpgradeCommand),
    /// Validate configuration files.
    ///
    /// Reads the files as "strongroom server" does, and prints the location of every error and of
    /// every setting that has no effect. The exit code is 0 if the configuration is valid, and 1
    /// otherwise.
    #[command(
        after_help = "Example:\n  $ strongroom operator validate-config -config=/etc/strongroom/strongroom.hcl"
    )]
    ValidateConfig(WithFormat<serve::ValidateConfigCommand>),
    /// Check one recovery or unseal key share, and record the date.
    ///
    /// Requires a token. Without SHARE, the command prompts for it; "-" reads it from standard
    /// input. The exit code is 0 if the share is valid, 3 if it is not, 4 if the server cannot tell
    /// because the shares are not enrolled, and 1 or 2 for an error.
    #[command(after_help = "Examples:
  $ strongroom operator verify-key
  $ strongroom operator verify-key -holder=security-officer")]
    VerifyKey(WithServer<WithFormat<OperatorVerifyKeyCommand>>),
}

impl RunCommand for OperatorCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Check(command) => command.run(cx),
            Self::Convert(command) => command.run(cx),
            Self::Diagnose(command) => command.run(cx),
            Self::Dr(command) => command.run(cx),
            Self::GenerateRoot(command) => command.run(cx),
            Self::Hsm(HsmCommand::Qualify(command)) => command.run(cx),
            Self::Import(command) => command.run(cx),
            Self::Init(command) => command.run(cx),
            Self::KeyHolders(command) => command.run(cx),
            Self::KeyStatus(command) => command.run(cx),
            Self::Members(command) => command.run(cx),
            Self::Raft(command) => command.run(cx),
            Self::Rekey(command) => command.run(cx),
            Self::Replace(command) => command.run(cx),
            Self::RotateKeys(command) => command.run(cx),
            Self::Rotate(command) => command.run(cx),
            Self::Seal(command) => command.run(cx),
            Self::SealResetPinGuard(command) => command.run(cx),
            Self::StepDown(command) => command.run(cx),
            Self::Storage(StorageCommand::Inspect(command)) => command.run(cx),
            Self::Storage(StorageCommand::Snapshot(command)) => command.run(cx),
            Self::Unseal(command) => command.run(cx),
            Self::Upgrade(command) => command.run(cx),
            Self::ValidateConfig(command) => command.run(cx),
            Self::VerifyKey(command) => command.run(cx),
        }
    }
}

/// `operator hsm …`.
#[derive(Subcommand)]
pub(crate) enum HsmCommand {
    /// Find out what works with an HSM, and recommend a seal stanza.
    ///
    /// Needs no cluster, and the configuration may be only a seal stanza. The command logs in once,
    /// under the PIN guard. With generate_key, it tests temporary keys and removes them; otherwise
    /// it encrypts and decrypts with the configured key. -format=json prints a report without
    /// secrets. The exit code is 0 if no answer is no, 2 if one is, and 1 if the run is incomplete.
    #[command(after_help = "Examples:
  $ strongroom operator hsm qualify -config=seal.hcl
  $ strongroom operator hsm qualify -config=seal.hcl -watch
  $ strongroom operator hsm qualify -config=seal.hcl -new-challenge")]
    Qualify(WithFormat<QualifyCommand>),
}

/// `operator storage …`.
#[derive(Subcommand)]
pub(crate) enum StorageCommand {
    /// List the stored entries of a stopped node.
    ///
    /// Prints every storage key with its encryption layer (plain, barrier or seal-wrapped), its
    /// length and a hex dump. Nothing is decrypted.
    #[command(after_help = "Example:\n  $ strongroom operator storage inspect /var/lib/strongroom")]
    Inspect(WithFormat<serve::StorageInspectCommand>),
    /// Save a snapshot from the data directory of a stopped node.
    ///
    /// It includes the writes that are only in the Raft log. Needs no server and no seal, decrypts
    /// nothing, and does not change the directory. Restore the file with -force.
    #[command(
        after_help = "Example:\n  $ strongroom operator storage snapshot /var/lib/strongroom node.snap"
    )]
    Snapshot(super::offline_snapshot::OfflineSnapshotCommand),
}

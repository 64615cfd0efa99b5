//! The `secrets` commands, which manage secrets engines.

use clap::{Args, Subcommand};
use serde_json::json;

pub use super::mount_recovery::SecretsRecoverCommand;
use super::{
    CliError, CommandContext,
    mounts::{
        self, DisableMountCommand, EnableMountArgs, ListMountsCommand, MountCommandKind,
        MoveMountCommand, TuneMountArgs,
    },
    options::{RunCommand, WithFormat, WithServer},
};

/// `secrets …`.
#[derive(Subcommand)]
pub enum SecretsCommand {
    /// Disable a secrets engine, revoke its leases and delete all its data.
    #[command(after_help = "Example:\n  $ strongroom secrets disable kv/")]
    Disable(WithServer<DisableMountCommand<false>>),
    /// Enable a secrets engine.
    ///
    /// With -seal-wrap, the engine's data is also encrypted with the seal.
    #[command(after_help = "Example:\n  $ strongroom secrets enable -path=kv -version=2 kv")]
    Enable(WithServer<SecretsEnableCommand>),
    /// List enabled secrets engines.
    #[command(after_help = "Example:\n  $ strongroom secrets list -detailed")]
    List(WithServer<WithFormat<ListMountsCommand<false>>>),
    /// Move a secrets engine to another path.
    ///
    /// Its data is kept, and its leases are revoked.
    #[command(after_help = "Example:\n  $ strongroom secrets move kv/ old/")]
    Move(WithServer<MoveMountCommand<false>>),
    /// Recover a whole secrets engine from a backup, without a restore.
    ///
    /// The leader searches its continuous backup and scheduled snapshots for the last state before
    /// the mount was disabled, and copies it with its settings, keys and all versions. Nothing that
    /// exists is changed, and the mount appears only when it is complete. This works for KV,
    /// transit, PKI, SSH, TOTP and KMIP, and needs sudo in the root namespace.
    #[command(after_help = "Examples:\n  $ strongroom secrets recover transit/\n  \
        $ strongroom secrets recover -until=2026-01-31T14:05:00Z -to=old/ kv/")]
    Recover(WithServer<WithFormat<SecretsRecoverCommand>>),
    /// Change the settings of a secrets engine.
    ///
    /// Omitted settings are unchanged.
    #[command(after_help = "Example:\n  $ strongroom secrets tune -default-lease-ttl=1h kv/")]
    Tune(WithServer<SecretsTuneCommand>),
}

impl RunCommand for SecretsCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Disable(command) => command.run(cx),
            Self::Enable(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Move(command) => command.run(cx),
            Self::Recover(command) => command.run(cx),
            Self::Tune(command) => command.run(cx),
        }
    }
}

/// `secrets enable`.
#[derive(Args)]
pub struct SecretsEnableCommand {
    #[command(flatten)]
    args: EnableMountArgs,
    /// Disable caching for the engine.
    #[arg(long)]
    force_no_cache: bool,
}

impl RunCommand for SecretsEnableCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let engine_config = json!({ "force_no_cache": self.force_no_cache });
        mounts::enable(cx, MountCommandKind::Secrets, self.args, engine_config)
    }
}

/// `secrets tune`.
#[derive(Args)]
pub struct SecretsTuneCommand {
    #[command(flatten)]
    args: TuneMountArgs,
}

impl RunCommand for SecretsTuneCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        mounts::tune(cx, MountCommandKind::Secrets, self.args, json!({}))
    }
}

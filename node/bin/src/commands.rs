//! The table of top-level commands: their help texts, and the code that runs each.

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use strongroom_cli::{
    CliError, CommandContext,
    audit::AuditCommand,
    auth::AuthCommand,
    debug::DebugCommand,
    exec::ExecCommand,
    kv::KvCommand,
    leases::LeaseCommand,
    logical, login,
    migrate::MigrateCommand,
    monitor::MonitorCommand,
    namespaces::NamespaceCommand,
    options::{RunCommand, WithField, WithFormat, WithServer},
    plugins::PluginCommand,
    policy::PolicyCommand,
    secrets::SecretsCommand,
    server_info,
    status::StatusCommand,
    token_storage,
    tokens::TokenCommand,
};

use super::{manual, serve, unsupported_flags};
use crate::{operator::OperatorCommand, version::VERSION_LINE};

/// A secrets server with HSM auto-unseal, compatible with the Vault HTTP API.
#[derive(Parser)]
#[command(
    name = "strongroom",
    bin_name = "strongroom",
    no_binary_name = true,
    args_override_self = true,
    max_term_width = 100
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: TopLevelCommand,
}

/// Builds the clap definition of the whole command line, without clap's `help` subcommands.
pub(crate) fn clap_command() -> clap::Command {
    fn without_help_command(command: clap::Command) -> clap::Command {
        command
            .disable_help_subcommand(true)
            .mut_subcommands(without_help_command)
    }
    unsupported_flags::add_to(without_help_command(Cli::command()), "")
}

/// The top-level commands, in help order: the most common ones first, then the rest by name.
#[derive(Subcommand)]
enum TopLevelCommand {
    /// Read data and retrieve secrets.
    ///
    /// Reads the secret, configuration or status at PATH.
    ///
    /// -wait works with sys/sealwrap/rewrap, sys/mounts/MOUNT, sys/nodes/NODE/restart-check,
    /// sys/storage/raft/backup/status, sys/storage/raft/snapshot-auto/status/NAME and
    /// PKI/tidy-status.
    #[command(after_help = "Example:\n  $ strongroom read kv/app")]
    Read(WithServer<WithField<logical::LogicalReadCommand>>),
    /// Write data, configuration and secrets.
    ///
    /// Pass data as KEY=VALUE pairs. KEY=@FILE reads the value from a file, and KEY=- from standard
    /// input. "@FILE" or "-" without a key reads a JSON object.
    ///
    /// -wait works with sys/sealwrap/rewrap, sys/rotate, sys/rotate/seal, sys/mounts/MOUNT/tune,
    /// sys/storage/raft/backup/config and new-chain, sys/storage/raft/snapshot-auto/run/NAME,
    /// sys/replication/merkle-check and PKI/tidy.
    #[command(after_help = "Example:\n  $ strongroom write kv/app password=x")]
    Write(WithServer<WithField<logical::LogicalWriteCommand>>),
    /// Delete secrets and configuration.
    ///
    /// The command also succeeds if nothing exists at PATH.
    #[command(after_help = "Example:\n  $ strongroom delete kv/app")]
    Delete(WithServer<WithField<logical::LogicalDeleteCommand>>),
    /// List data or secrets.
    ///
    /// Keys that end in a slash are folders.
    #[command(after_help = "Example:\n  $ strongroom list kv/")]
    List(WithServer<WithFormat<logical::LogicalListCommand>>),
    /// Authenticate and store the token for later commands.
    ///
    /// The token is stored in ~/.vault-token, or by the token_helper that is set in ~/.vault.
    /// Without TOKEN, the command prompts for it; "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom login")]
    Login(WithServer<WithField<login::LoginCommand>>),
    /// Start a server.
    ///
    /// The server auto-unseals if a seal is configured. An uninitialized server waits for
    /// "strongroom operator init", or joins the cluster in retry_join. With -dev, it starts
    /// initialized and unsealed, and loses all data when it stops.
    #[command(
        after_help = "Examples:\n  $ strongroom server -dev\n  $ strongroom server -config=/etc/strongroom/strongroom.hcl"
    )]
    Server(serve::ServerCommand),
    /// Print seal and HA status.
    ///
    /// The exit code is 0 if the node is unsealed, 2 if it is sealed, and 1 for an error. -wait
    /// returns when the node is unsealed and passes its health check.
    Status(WithServer<WithField<StatusCommand>>),
    /// Unwrap a wrapped response.
    ///
    /// A wrapping token can be used only once. Without TOKEN, the current token is unwrapped.
    #[command(after_help = "Example:\n  $ strongroom unwrap hvs.CAESIJ")]
    Unwrap(WithServer<WithField<logical::UnwrapCommand>>),
    /// Not included: use the agent of Vault or OpenBao.
    #[command(hide = true)]
    Agent(ExternalCommand),
    /// Interact with audit devices.
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Interact with auth methods.
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Print a shell completion script.
    #[command(
        after_help = "Example:\n  $ strongroom completion bash > /etc/bash_completion.d/strongroom"
    )]
    Completion(manual::CompletionCommand),
    /// Collect a support bundle from a server.
    ///
    /// Records the configuration, status, metrics and log of the node at -address for -duration,
    /// and writes them to a tar.gz file. The command reads no secrets and redacts tokens. A target
    /// that the token cannot read is reported and skipped. Ctrl-C stops the capture early.
    #[command(
        after_help = "Example:\n  $ strongroom debug -duration=1m -target=metrics -target=log"
    )]
    Debug(WithServer<DebugCommand>),
    /// Not supported: Strongroom does not publish events.
    #[command(hide = true)]
    Events(EventsCommand),
    /// Run a program with secrets in its environment or in files.
    ///
    /// Reads each PATH once before the start; write KV paths as for "strongroom kv get". While the
    /// program runs, the command renews its token and leases, replaces them before they expire,
    /// and forwards signals. A failed refresh keeps the old values. At the end, it revokes its
    /// leases and the token of its own login, and exits with the program's status.
    #[command(
        after_help = "Example:\n  $ strongroom exec -env DB_PASSWORD=kv/app#password -file /run/app/key=kv/tls#key -- ./app"
    )]
    Exec(WithServer<ExecCommand>),
    /// Interact with KV secrets engines.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Interact with leases.
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Write manual pages.
    #[command(after_help = "Example:\n  $ strongroom man /usr/local/share/man/man1")]
    Man(manual::ManCommand),
    /// Copy mounts, policies, roles and KV secrets from Vault or OpenBao.
    ///
    /// The source is not modified. Its token is read from STRONGROOM_FROM_TOKEN or from a prompt.
    /// If some items cannot be migrated, they are listed and the exit code is 3.
    #[command(after_help = "Example:\n  $ strongroom migrate -from=https://vault.example.com:8200")]
    Migrate(WithServer<WithFormat<MigrateCommand>>),
    /// Stream the log of a server.
    ///
    /// -log-level is independent of the server's own log level. The command runs until it is
    /// interrupted.
    #[command(after_help = "Example:\n  $ strongroom monitor -log-level=debug")]
    Monitor(WithServer<MonitorCommand>),
    /// Interact with namespaces.
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Initialize, unseal and maintain a cluster.
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Update individual fields at a path.
    ///
    /// The endpoint must support PATCH. Pass data as for "strongroom write".
    Patch(WithServer<WithField<logical::LogicalPatchCommand>>),
    /// Print the API help for a path.
    #[command(after_help = "Example:\n  $ strongroom path-help sys/mounts")]
    PathHelp(WithServer<WithFormat<server_info::PathHelpCommand>>),
    /// Interact with the plugin catalog.
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Interact with policies.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Print the CLI's current settings.
    #[command(subcommand)]
    Print(PrintCommand),
    /// Not included: use the proxy of Vault or OpenBao.
    #[command(hide = true)]
    Proxy(ExternalCommand),
    /// Recover a secret from a loaded snapshot.
    ///
    /// Replaces the live data at PATH. "strongroom kv recover" also loads and unloads the snapshot.
    #[command(after_help = "Example:\n  $ strongroom recover -snapshot-id=SNAPSHOT_ID kv/app")]
    Recover(WithServer<WithFormat<logical::LogicalRecoverCommand>>),
    /// Interact with secrets engines.
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// Interact with tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Print the version of this program.
    Version(VersionCommand),
    /// Print the server's version history.
    VersionHistory(WithServer<WithFormat<server_info::VersionHistoryCommand>>),
}

impl RunCommand for Cli {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self.command {
            TopLevelCommand::Read(command) => command.run(cx),
            TopLevelCommand::Write(command) => command.run(cx),
            TopLevelCommand::Delete(command) => command.run(cx),
            TopLevelCommand::List(command) => command.run(cx),
            TopLevelCommand::Login(command) => command.run(cx),
            TopLevelCommand::Server(command) => command.run(cx),
            TopLevelCommand::Status(command) => command.run(cx),
            TopLevelCommand::Unwrap(command) => command.run(cx),
            TopLevelCommand::Agent(_) => Err(ExternalCommand::not_included_error("agent")),
            TopLevelCommand::Audit(command) => command.run(cx),
            TopLevelCommand::Auth(command) => command.run(cx),
            TopLevelCommand::Completion(command) => cx.print(&command.script(clap_command())),
            TopLevelCommand::Debug(command) => command.run(cx),
            TopLevelCommand::Events(command) => command.run(cx),
            TopLevelCommand::Exec(command) => command.run(cx),
            TopLevelCommand::Kv(command) => command.run(cx),
            TopLevelCommand::Lease(command) => command.run(cx),
            TopLevelCommand::Man(command) => command.write(clap_command(), cx),
            TopLevelCommand::Migrate(command) => command.run(cx),
            TopLevelCommand::Monitor(command) => command.run(cx),
            TopLevelCommand::Namespace(command) => command.run(cx),
            TopLevelCommand::Operator(command) => command.run(cx),
            TopLevelCommand::Patch(command) => command.run(cx),
            TopLevelCommand::PathHelp(command) => command.run(cx),
            TopLevelCommand::Plugin(command) => command.run(cx),
            TopLevelCommand::Policy(command) => command.run(cx),
            TopLevelCommand::Print(command) => command.run(cx),
            TopLevelCommand::Proxy(_) => Err(ExternalCommand::not_included_error("proxy")),
            TopLevelCommand::Recover(command) => command.run(cx),
            TopLevelCommand::Secrets(command) => command.run(cx),
            TopLevelCommand::Token(command) => command.run(cx),
            TopLevelCommand::Version(command) => command.run(cx),
            TopLevelCommand::VersionHistory(command) => command.run(cx),
        }
    }
}

/// `agent …` and `proxy …`, which only print an error that refers the user to Vault or OpenBao.
#[derive(Args)]
struct ExternalCommand {
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGUMENTS"
    )]
    _arguments: Vec<String>,
}

impl ExternalCommand {
    fn not_included_error(name: &str) -> CliError {
        CliError::Local(format!(
            "Strongroom has no {name} of its own. Run \"vault {name}\" or \"bao {name}\" with the \
             address of a Strongroom server."
        ))
    }
}

/// `events …`. Vault has this command; it is parsed here only to report that it is not supported.
#[derive(Args)]
struct EventsCommand {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

impl RunCommand for EventsCommand {
    fn run(self, _: &mut CommandContext<'_>) -> Result<(), CliError> {
        Err(CliError::Local(format!(
            "Strongroom does not publish events, so this command is not supported: events {}",
            self.words.join(" ")
        )))
    }
}

/// `version`.
#[derive(Args)]
struct VersionCommand {}

impl RunCommand for VersionCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let module = strongroom_kit::fips::module();
        let mode = module.map_or_else(String::new, |module| format!(", FIPS mode: {module}"));
        cx.print(&format!("{VERSION_LINE}{mode}\n"))
    }
}

/// `print …`.
#[derive(Subcommand)]
enum PrintCommand {
    /// Print the current token.
    ///
    /// This is the token in the environment, or else the one that "strongroom login" stored.
    Token(PrintTokenCommand),
}

impl RunCommand for PrintCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Token(command) => command.run(cx),
        }
    }
}

/// `print token`.
#[derive(Args)]
struct PrintTokenCommand {}

impl RunCommand for PrintTokenCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let token = token_storage::load(cx.environment)
            .map_err(|error| CliError::Local(format!("error getting the token: {error}")))?
            .unwrap_or_default();
        cx.print(&format!("{}\n", token.as_str()))
    }
}

//! The commands, what they say about themselves, and the code behind each.

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use strongroom_cli::{
    Context, Failure, about,
    audit::Audit,
    auth::Auth,
    debug::Bundle,
    kv::Kv,
    leases::Lease,
    logical, login,
    migrate::Migrate,
    monitor::Monitor,
    namespaces::Namespace,
    options::{OnServer, Run, WithField, WithFormat},
    policy::Policy,
    secrets::Secrets,
    status::Status,
    token,
    tokens::Token,
};

use super::{manual, serve};
use crate::{operator::Operator, version::VERSION_LINE};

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
    command: Command,
}

/// The whole command line for clap.
pub(crate) fn definition() -> clap::Command {
    fn without_help_command(command: clap::Command) -> clap::Command {
        command
            .disable_help_subcommand(true)
            .mut_subcommands(without_help_command)
    }
    without_help_command(Cli::command())
}

/// In the order of the help: what people need first, then by name.
#[derive(Subcommand)]
enum Command {
    /// Read data and retrieve secrets.
    ///
    /// Reads the secret, configuration or status at PATH.
    #[command(after_help = "Example:\n  $ strongroom read kv/app")]
    Read(OnServer<WithField<logical::Read>>),
    /// Write data, configuration and secrets.
    ///
    /// Pass data as KEY=VALUE pairs. KEY=@FILE reads the value from a file, and KEY=- from standard input. "@FILE" or "-" without a key
    /// reads a JSON object.
    #[command(after_help = "Example:\n  $ strongroom write kv/app password=x")]
    Write(OnServer<WithField<logical::Write>>),
    /// Delete secrets and configuration.
    ///
    /// The command also succeeds if nothing exists at PATH.
    #[command(after_help = "Example:\n  $ strongroom delete kv/app")]
    Delete(OnServer<WithField<logical::Delete>>),
    /// List data or secrets.
    ///
    /// Keys that end in a slash are folders.
    #[command(after_help = "Example:\n  $ strongroom list kv/")]
    List(OnServer<WithFormat<logical::List>>),
    /// Authenticate and store the token for later commands.
    ///
    /// The token is stored in ~/.vault-token, or by the token_helper that is set in ~/.vault. Without TOKEN, the command prompts for it;
    /// "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom login")]
    Login(OnServer<WithField<login::Login>>),
    /// Start a server.
    ///
    /// The server auto-unseals if a seal is configured. An uninitialized server waits for "strongroom operator init", or joins the cluster
    /// in retry_join. With -dev, it starts initialized and unsealed, and loses all data when it stops.
    #[command(
        after_help = "Examples:\n  $ strongroom server -dev\n  $ strongroom server -config=/etc/strongroom/strongroom.hcl"
    )]
    Server(serve::Server),
    /// Print seal and HA status.
    ///
    /// The exit code is 0 if the node is unsealed, 2 if it is sealed, and 1 for an error.
    Status(OnServer<WithField<Status>>),
    /// Unwrap a wrapped response.
    ///
    /// A wrapping token can be used only once. Without TOKEN, the current token is unwrapped.
    #[command(after_help = "Example:\n  $ strongroom unwrap hvs.CAESIJ")]
    Unwrap(OnServer<WithField<logical::Unwrap>>),
    /// Not included: use the agent of Vault or OpenBao.
    #[command(hide = true)]
    Agent(Elsewhere),
    /// Interact with audit devices.
    #[command(subcommand)]
    Audit(Audit),
    /// Interact with auth methods.
    #[command(subcommand)]
    Auth(Auth),
    /// Print a shell completion script.
    #[command(
        after_help = "Example:\n  $ strongroom completion bash > /etc/bash_completion.d/strongroom"
    )]
    Completion(manual::Completion),
    /// Collect a support bundle from a server.
    ///
    /// Records the configuration, status, metrics and log of the node at -address for -duration, and writes them to a tar.gz file. The
    /// command reads no secrets and redacts tokens. A target that the token cannot read is reported and skipped. Ctrl-C stops the capture
    /// early.
    #[command(
        after_help = "Example:\n  $ strongroom debug -duration=1m -target=metrics -target=log"
    )]
    Debug(OnServer<Bundle>),
    /// Not supported: Strongroom does not publish events.
    #[command(hide = true)]
    Events(Events),
    /// Interact with KV secrets engines.
    #[command(subcommand)]
    Kv(Kv),
    /// Interact with leases.
    #[command(subcommand)]
    Lease(Lease),
    /// Write manual pages.
    #[command(after_help = "Example:\n  $ strongroom man /usr/local/share/man/man1")]
    Man(manual::Man),
    /// Copy mounts, policies, roles and KV secrets from Vault or OpenBao.
    ///
    /// The source is not modified. Its token is read from STRONGROOM_FROM_TOKEN or from a prompt. If some items cannot be migrated, they
    /// are listed and the exit code is 3.
    #[command(after_help = "Example:\n  $ strongroom migrate -from=https://vault.example.com:8200")]
    Migrate(OnServer<WithFormat<Migrate>>),
    /// Stream the log of a server.
    ///
    /// -log-level is independent of the server's own log level. The command runs until it is interrupted.
    #[command(after_help = "Example:\n  $ strongroom monitor -log-level=debug")]
    Monitor(OnServer<Monitor>),
    /// Interact with namespaces.
    #[command(subcommand)]
    Namespace(Namespace),
    /// Initialize, unseal and maintain a cluster.
    #[command(subcommand)]
    Operator(Operator),
    /// Update individual fields at a path.
    ///
    /// The endpoint must support PATCH. Pass data as for "strongroom write".
    Patch(OnServer<WithField<logical::Patch>>),
    /// Print the API help for a path.
    #[command(after_help = "Example:\n  $ strongroom path-help sys/mounts")]
    PathHelp(OnServer<WithFormat<about::PathHelp>>),
    /// Interact with policies.
    #[command(subcommand)]
    Policy(Policy),
    /// Print the CLI's current settings.
    #[command(subcommand)]
    Print(Print),
    /// Not included: use the proxy of Vault or OpenBao.
    #[command(hide = true)]
    Proxy(Elsewhere),
    /// Interact with secrets engines.
    #[command(subcommand)]
    Secrets(Secrets),
    /// Interact with tokens.
    #[command(subcommand)]
    Token(Token),
    /// Print the version of this program.
    Version(Version),
    /// Print the server's version history.
    VersionHistory(OnServer<WithFormat<about::VersionHistory>>),
}

impl Run for Cli {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self.command {
            Command::Read(command) => command.run(cx),
            Command::Write(command) => command.run(cx),
            Command::Delete(command) => command.run(cx),
            Command::List(command) => command.run(cx),
            Command::Login(command) => command.run(cx),
            Command::Server(command) => command.run(cx),
            Command::Status(command) => command.run(cx),
            Command::Unwrap(command) => command.run(cx),
            Command::Agent(_) => Err(Elsewhere::refusal("agent")),
            Command::Audit(command) => command.run(cx),
            Command::Auth(command) => command.run(cx),
            Command::Completion(command) => cx.print(&command.script(definition())),
            Command::Debug(command) => command.run(cx),
            Command::Events(command) => command.run(cx),
            Command::Kv(command) => command.run(cx),
            Command::Lease(command) => command.run(cx),
            Command::Man(command) => command.write(definition(), cx),
            Command::Migrate(command) => command.run(cx),
            Command::Monitor(command) => command.run(cx),
            Command::Namespace(command) => command.run(cx),
            Command::Operator(command) => command.run(cx),
            Command::Patch(command) => command.run(cx),
            Command::PathHelp(command) => command.run(cx),
            Command::Policy(command) => command.run(cx),
            Command::Print(command) => command.run(cx),
            Command::Proxy(_) => Err(Elsewhere::refusal("proxy")),
            Command::Secrets(command) => command.run(cx),
            Command::Token(command) => command.run(cx),
            Command::Version(command) => command.run(cx),
            Command::VersionHistory(command) => command.run(cx),
        }
    }
}

/// `agent …` and `proxy …`, which are programs of Vault and OpenBao.
#[derive(Args)]
struct Elsewhere {
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGUMENTS"
    )]
    _arguments: Vec<String>,
}

impl Elsewhere {
    fn refusal(name: &str) -> Failure {
        Failure::Local(format!(
            "Strongroom has no {name} of its own. Run \"vault {name}\" or \"bao {name}\" with the address of a Strongroom server."
        ))
    }
}

/// `events …`, which other servers have.
#[derive(Args)]
struct Events {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

impl Run for Events {
    fn run(self, _: &mut Context<'_>) -> Result<(), Failure> {
        Err(Failure::Local(format!(
            "Strongroom does not publish events, so this command is not supported: events {}",
            self.words.join(" ")
        )))
    }
}

/// `version`.
#[derive(Args)]
struct Version {}

impl Run for Version {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let module = strongroom_kit::fips::module();
        let mode = module.map_or_else(String::new, |module| format!(", FIPS mode: {module}"));
        cx.print(&format!("{VERSION_LINE}{mode}\n"))
    }
}

/// `print …`.
#[derive(Subcommand)]
enum Print {
    /// Print the current token.
    ///
    /// This is the token in the environment, or else the one that "strongroom login" stored.
    Token(PrintToken),
}

impl Run for Print {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Token(command) => command.run(cx),
        }
    }
}

/// `print token`.
#[derive(Args)]
struct PrintToken {}

impl Run for PrintToken {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let token = token::current(cx.environment)
            .map_err(|error| Failure::Local(format!("error getting the token: {error}")))?
            .unwrap_or_default();
        cx.print(&format!("{}\n", token.as_str()))
    }
}

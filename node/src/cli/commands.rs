//! The commands, what they say about themselves, and the code behind each.

use clap::{Args, CommandFactory as _, Parser, Subcommand};

use super::{
    Context, Failure, VERSION_LINE, about,
    audit::Audit,
    auth::Auth,
    debug::Bundle,
    kv::Kv,
    leases::Lease,
    logical, login, manual,
    migrate::Migrate,
    monitor::Monitor,
    namespaces::Namespace,
    operator::Operator,
    options::{OnServer, Run, WithField, WithFormat},
    policy::Policy,
    secrets::Secrets,
    serve,
    status::Status,
    token,
    tokens::Token,
};

/// Keeps secrets, unseals itself by an HSM, and speaks the Vault HTTP API.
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
    /// Reads what is at the given path: a secret, a configuration, a status.
    #[command(after_help = "Example:\n  $ strongroom read kv/app")]
    Read(OnServer<WithField<logical::Read>>),
    /// Write data, configuration and secrets.
    ///
    /// Data are KEY=VALUE pairs. A value that starts with an "@" is read from that file, the value "-" from standard input. "@FILE" and "-"
    /// alone take a whole JSON object.
    #[command(after_help = "Example:\n  $ strongroom write kv/app password=x")]
    Write(OnServer<WithField<logical::Write>>),
    /// Delete secrets and configuration.
    ///
    /// It is no error if nothing is at the given path.
    #[command(after_help = "Example:\n  $ strongroom delete kv/app")]
    Delete(OnServer<WithField<logical::Delete>>),
    /// List data or secrets.
    ///
    /// Names that end in a slash have more below.
    #[command(after_help = "Example:\n  $ strongroom list kv/")]
    List(OnServer<WithFormat<logical::List>>),
    /// Authenticate, and keep the token for the commands that follow.
    ///
    /// The token is kept in ~/.vault-token, or by the token_helper that ~/.vault names. Without TOKEN it is asked for and not shown; "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom login")]
    Login(OnServer<WithField<login::Login>>),
    /// Start a server.
    ///
    /// It unseals itself by its HSM; an empty one waits for "strongroom operator init" or joins the cluster that retry_join names. With -dev
    /// it is there at once, for trying out, and keeps nothing.
    #[command(
        after_help = "Examples:\n  $ strongroom server -dev\n  $ strongroom server -config=/etc/strongroom/strongroom.hcl"
    )]
    Server(serve::Server),
    /// Print seal and HA status.
    ///
    /// The exit code says it too: 0 unsealed, 1 error, 2 sealed.
    Status(OnServer<WithField<Status>>),
    /// Print what a wrapping token holds.
    ///
    /// It can be used once. Without an argument: the token in use.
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
    /// Print a script by which a shell completes commands.
    #[command(
        after_help = "Example:\n  $ strongroom completion bash > /etc/bash_completion.d/strongroom"
    )]
    Completion(manual::Completion),
    /// Collect a support bundle from a server.
    ///
    /// Records configuration, status, metrics and log of the node at -address for some time, and writes them to a tar.gz file. It reads no
    /// secret, and removes tokens. A target that the token may not read is reported and left out. Ctrl-C ends the capture early.
    #[command(
        after_help = "Example:\n  $ strongroom debug -duration=1m -target=metrics -target=log"
    )]
    Debug(OnServer<Bundle>),
    /// Subscribe to events. There are none.
    #[command(hide = true)]
    Events(Events),
    /// Interact with key-value stores.
    #[command(subcommand)]
    Kv(Kv),
    /// Interact with leases.
    #[command(subcommand)]
    Lease(Lease),
    /// Write manual pages.
    #[command(after_help = "Example:\n  $ strongroom man /usr/local/share/man/man1")]
    Man(manual::Man),
    /// Copy mounts, policies, roles and key-value secrets from Vault or OpenBao.
    ///
    /// The source is only read. Its token is taken from STRONGROOM_FROM_TOKEN, or asked for. What cannot move is listed, and makes the exit
    /// code 3.
    #[command(after_help = "Example:\n  $ strongroom migrate -from=https://vault.example.com:8200")]
    Migrate(OnServer<WithFormat<Migrate>>),
    /// Stream the log of a server.
    ///
    /// The level is independent of the one that the server logs at. Runs until it is interrupted.
    #[command(after_help = "Example:\n  $ strongroom monitor -log-level=debug")]
    Monitor(OnServer<Monitor>),
    /// Interact with namespaces.
    #[command(subcommand)]
    Namespace(Namespace),
    /// Perform tasks of an operator.
    #[command(subcommand)]
    Operator(Operator),
    /// Change some fields of what is at a path.
    ///
    /// Where the server can; data are given as for "strongroom write".
    Patch(OnServer<WithField<logical::Patch>>),
    /// Print what the server knows to do at a path.
    #[command(after_help = "Example:\n  $ strongroom path-help sys/mounts")]
    PathHelp(OnServer<WithFormat<about::PathHelp>>),
    /// Interact with policies.
    #[command(subcommand)]
    Policy(Policy),
    /// Print settings of this command line.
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
    /// Print which versions the server has run.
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
            Command::Completion(command) => command.run(cx),
            Command::Debug(command) => command.run(cx),
            Command::Events(command) => command.run(cx),
            Command::Kv(command) => command.run(cx),
            Command::Lease(command) => command.run(cx),
            Command::Man(command) => command.run(cx),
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
            "Strongroom sends no events, so there is nothing to do for: events {}",
            self.words.join(" ")
        )))
    }
}

/// `version`.
#[derive(Args)]
struct Version {}

impl Run for Version {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        cx.print(&format!("{VERSION_LINE}\n"))
    }
}

/// `print …`.
#[derive(Subcommand)]
enum Print {
    /// Print the token that is in use.
    ///
    /// That of the environment, or else the one that "strongroom login" kept.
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

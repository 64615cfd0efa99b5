//! Flags that commands share, and the wrappers that add them to a command.
//!
//! `WithServer<WithFormat<KvListCommand>>` is the command `kv list` with the connection flags and
//! `-format`; `WithField` adds both `-format` and `-field`. The wrappers store the flags' values in
//! the [`CommandContext`], where the functions that connect and print read them.

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::Value;

use super::{CliError, CommandContext, output::OutputFormat};
use crate::connection::ServerOptions;

/// A command with its parsed arguments.
pub trait RunCommand {
    /// Whether the command supports `-format=raw`.
    const HAS_RAW_FORMAT: bool = false;

    /// Whether the environment selects the output format. A command that was released without
    /// `-format` must not start to obey it.
    fn obeys_format_variable(&self) -> bool {
        true
    }

    /// Executes the command.
    ///
    /// # Errors
    /// The command failed. The variant determines the exit code.
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError>;
}

/// Serializes flags into a request body. Flags that were not set, and empty lists and objects, are
/// omitted, so that the server decides their values.
pub(crate) fn flags_to_body(flags: &impl Serialize) -> Value {
    // Serializing strings, numbers and lists of them under string keys cannot fail.
    let mut body = serde_json::to_value(flags).unwrap_or_default();
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| match value {
            Value::Null => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        });
    }
    body
}

/// `-dr-token`.
#[derive(Args)]
pub(crate) struct DrTokenArgs {
    /// DR operation token, or batch token of the primary, to authorize the request on a DR
    /// secondary.
    #[arg(long, value_name = "TOKEN")]
    dr_token: Option<String>,
}

impl DrTokenArgs {
    /// Creates a client that uses this token, if it is set, instead of the usual one.
    pub(crate) fn api(&self, cx: &CommandContext<'_>) -> Result<super::api::CliClient, CliError> {
        let mut api = cx.api()?;
        let token = self.dr_token.as_deref().map(str::trim);
        if let Some(token) = token.filter(|token| !token.is_empty()) {
            api.set_token(token.to_owned().into());
        }
        Ok(api)
    }
}

/// Adds the HTTP options, such as `-address`, to a command that calls a server.
#[derive(Args)]
pub struct WithServer<C: Args> {
    #[command(flatten)]
    command: C,
    #[command(flatten)]
    server: ServerOptions,
}

impl<C: Args + RunCommand> RunCommand for WithServer<C> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        cx.can_prompt &= !self.server.non_interactive;
        cx.server = self.server;
        self.command.run(cx)
    }
}

/// Values of `-format`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormatArg {
    // The variants have no doc comments, so that the help lists them on one line.
    #[value(alias = "pretty")]
    Table,
    Json,
    #[value(alias = "yml")]
    Yaml,
    Raw,
}

/// `-format`.
#[derive(Args)]
#[command(next_help_heading = "Output Options")]
struct FormatOption {
    /// Print the output in this format; raw is for "read" only [default: table].
    ///
    /// Environment: STRONGROOM_FORMAT, VAULT_FORMAT, BAO_FORMAT.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<OutputFormatArg>,
}

/// Adds the `-format` flag to a command.
#[derive(Args)]
pub struct WithFormat<C: Args> {
    #[command(flatten)]
    command: C,
    #[command(flatten)]
    output: FormatOption,
}

impl<C: Args + RunCommand> RunCommand for WithFormat<C> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let variable = cx.environment.find_prefixed("FORMAT");
        let variable = variable.filter(|_| self.command.obeys_format_variable());
        let name = match (self.output.format, variable) {
            (Some(name), _) => name,
            (None, Some((_, from_variable))) => OutputFormatArg::from_str(&from_variable, true)
                .map_err(|_| CliError::Local(format!("Invalid output format: {from_variable}")))?,
            (None, None) => OutputFormatArg::Table,
        };
        cx.is_raw = name == OutputFormatArg::Raw;
        if cx.is_raw && !C::HAS_RAW_FORMAT {
            let reason = "The raw output format is only supported by \"read\"";
            return Err(CliError::Local(reason.to_owned()));
        }
        cx.format = match name {
            OutputFormatArg::Table | OutputFormatArg::Raw => OutputFormat::Table,
            OutputFormatArg::Json => OutputFormat::Json,
            OutputFormatArg::Yaml => OutputFormat::Yaml,
        };
        self.command.run(cx)
    }
}

/// `-field`.
#[derive(Args)]
#[command(next_help_heading = "Output Options")]
struct FieldOption {
    /// Print only this field, without a trailing newline unless the output is a terminal.
    #[arg(long, value_name = "NAME")]
    field: Option<String>,
}

/// Adds the `-field` and `-format` flags to a command.
#[derive(Args)]
pub struct WithField<C: Args> {
    #[command(flatten)]
    command: WithFormat<C>,
    #[command(flatten)]
    output: FieldOption,
}

impl<C: Args + RunCommand> RunCommand for WithField<C> {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        cx.field = self.output.field.filter(|field| !field.is_empty());
        self.command.run(cx)
    }
}

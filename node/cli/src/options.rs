//! Flags that commands share, and the wrappers that give them to a command.
//!
//! `OnServer<WithFormat<List>>` is a command `List` that also takes the flags for reaching a server and `-format`. The wrappers put what was
//! given into the [`Context`], where the functions that connect and print find it.

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::Value;

use super::{Context, Failure, output::Format};
use crate::connection::ServerOptions;

/// A command: the arguments it takes, and what it does with them.
pub trait Run {
    /// Whether it takes `-format=raw`.
    const HAS_RAW_FORMAT: bool = false;

    /// Does it.
    ///
    /// # Errors
    /// It could not be done.
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure>;
}

/// Flags as a request's body: only those that were given, so that the server decides about the others.
pub(crate) fn given(flags: &impl Serialize) -> Value {
    // Strings, numbers and lists of them under string keys always serialise.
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
pub(crate) struct DrToken {
    /// DR operation token, or batch token of the primary, to authorize the request on a DR secondary.
    #[arg(long, value_name = "TOKEN")]
    dr_token: Option<String>,
}

impl DrToken {
    /// The server, with this token instead of the usual one if it was given.
    pub(crate) fn api(&self, cx: &Context<'_>) -> Result<super::api::Api, Failure> {
        let mut api = cx.api()?;
        let token = self.dr_token.as_deref().map(str::trim);
        if let Some(token) = token.filter(|token| !token.is_empty()) {
            api.set_token(token.to_owned().into());
        }
        Ok(api)
    }
}

/// A command that talks to a server.
#[derive(Args)]
pub struct OnServer<C: Args> {
    #[command(flatten)]
    command: C,
    #[command(flatten)]
    server: ServerOptions,
}

impl<C: Args + Run> Run for OnServer<C> {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        cx.can_ask &= !self.server.non_interactive;
        cx.server = self.server;
        self.command.run(cx)
    }
}

/// Values of `-format`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FormatName {
    // Without help of their own, so that they are shown in one line.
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
    format: Option<FormatName>,
}

/// A command that prints in the format one wants.
#[derive(Args)]
pub struct WithFormat<C: Args> {
    #[command(flatten)]
    command: C,
    #[command(flatten)]
    output: FormatOption,
}

impl<C: Args + Run> Run for WithFormat<C> {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let name = match (self.output.format, cx.environment.find("FORMAT")) {
            (Some(name), _) => name,
            (None, Some((_, named))) => FormatName::from_str(&named, true)
                .map_err(|_| Failure::Local(format!("Invalid output format: {named}")))?,
            (None, None) => FormatName::Table,
        };
        cx.is_raw = name == FormatName::Raw;
        if cx.is_raw && !C::HAS_RAW_FORMAT {
            let why = "The raw output format is only supported by \"read\"";
            return Err(Failure::Local(why.to_owned()));
        }
        cx.format = match name {
            FormatName::Table | FormatName::Raw => Format::Table,
            FormatName::Json => Format::Json,
            FormatName::Yaml => Format::Yaml,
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

/// A command that prints one field or everything.
#[derive(Args)]
pub struct WithField<C: Args> {
    #[command(flatten)]
    command: WithFormat<C>,
    #[command(flatten)]
    output: FieldOption,
}

impl<C: Args + Run> Run for WithField<C> {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        cx.field = self.output.field;
        self.command.run(cx)
    }
}

//! Flags that commands share, and the wrappers that give them to a command.
//!
//! `OnServer<WithFormat<List>>` is a command `List` that also takes the flags for reaching a server and `-format`. The wrappers put what was
//! given into the [`Context`], where the functions that connect and print find it.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::Value;

use super::{Context, Failure, output::Format};

/// Longest duration taken, about a hundred years: sums with it stay in range.
const LONGEST: Duration = Duration::from_secs(100 * 366 * 86_400);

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

/// A duration as the server reads it, checked here so that a mistake is reported at its flag.
pub(crate) fn duration(text: &str) -> Result<String, &'static str> {
    parsed_duration(text).map(|_| text.to_owned())
}

/// A duration for the command itself.
pub(crate) fn parsed_duration(text: &str) -> Result<Duration, &'static str> {
    strongroom_kit::duration::exact(text)
        .filter(|duration| *duration <= LONGEST)
        .ok_or("expected a duration such as 30s or 1h30m")
}

/// `KEY=VALUE`.
pub(crate) fn key_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// How to reach a server.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "HTTP Options")]
pub struct ServerOptions {
    /// Address of the server: https://…, http://… or unix://PATH [default: https://127.0.0.1:8200].
    ///
    /// Environment: STRONGROOM_ADDR, VAULT_ADDR, BAO_ADDR.
    #[arg(long)]
    pub address: Option<String>,
    /// Address of a Vault Agent or Proxy; takes precedence over -address.
    ///
    /// Environment: STRONGROOM_AGENT_ADDR, VAULT_AGENT_ADDR, BAO_AGENT_ADDR.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) agent_address: Option<String>,
    /// File with the CA certificates (PEM) to verify the server's certificate with.
    ///
    /// Takes precedence over -ca-path. Environment: STRONGROOM_CACERT, VAULT_CACERT, BAO_CACERT.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_cert: Option<String>,
    /// Directory of files with CA certificates (PEM).
    ///
    /// Environment: STRONGROOM_CAPATH, VAULT_CAPATH, BAO_CAPATH.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) ca_path: Option<String>,
    /// File with a client certificate (PEM); requires -client-key.
    ///
    /// Environment: STRONGROOM_CLIENT_CERT, VAULT_CLIENT_CERT, BAO_CLIENT_CERT.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_cert: Option<String>,
    /// File with the private key (PEM) of -client-cert.
    ///
    /// Environment: STRONGROOM_CLIENT_KEY, VAULT_CLIENT_KEY, BAO_CLIENT_KEY.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_key: Option<String>,
    /// Do not follow redirects.
    ///
    /// Environment: STRONGROOM_DISABLE_REDIRECTS, VAULT_DISABLE_REDIRECTS, BAO_DISABLE_REDIRECTS.
    #[arg(long)]
    pub disable_redirects: bool,
    /// Header to add to every request; can be repeated.
    ///
    /// Headers that start with X-Vault- are rejected.
    #[arg(long, value_name = "KEY=VALUE")]
    pub header: Vec<String>,
    /// MFA credentials for the X-Vault-MFA header; can be repeated.
    ///
    /// Environment: STRONGROOM_MFA, VAULT_MFA, BAO_MFA.
    #[arg(long, value_name = "METHOD:PASSCODE")]
    pub(crate) mfa: Vec<String>,
    /// Namespace to use for the command.
    ///
    /// Environment: STRONGROOM_NAMESPACE, VAULT_NAMESPACE, BAO_NAMESPACE.
    #[arg(long, visible_alias = "ns")]
    pub namespace: Option<String>,
    /// Never prompt for input.
    #[arg(long)]
    pub(crate) non_interactive: bool,
    /// Print an equivalent cURL command instead of sending the request.
    #[arg(long)]
    pub(crate) output_curl_string: bool,
    /// Print the ACL policy that the request needs instead of sending it.
    #[arg(long, conflicts_with = "output_curl_string")]
    pub(crate) output_policy: bool,
    /// Ask Vault Enterprise to override a soft-mandatory Sentinel policy. Strongroom has none.
    #[arg(long)]
    pub(crate) policy_override: bool,
    /// Name to verify the server's certificate against, instead of the host in the address.
    ///
    /// Environment: STRONGROOM_TLS_SERVER_NAME, VAULT_TLS_SERVER_NAME, BAO_TLS_SERVER_NAME.
    #[arg(long, value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
    /// Do not verify the server's certificate. Insecure: this allows man-in-the-middle attacks.
    ///
    /// Environment: STRONGROOM_SKIP_VERIFY, VAULT_SKIP_VERIFY, BAO_SKIP_VERIFY.
    #[arg(long)]
    pub(crate) tls_skip_verify: bool,
    /// Overrides `tls_skip_verify` and its environment variables.
    #[arg(skip)]
    pub(crate) must_verify: bool,
    /// Wrap the response in a token with this TTL, such as 30s or 5m.
    ///
    /// Environment: STRONGROOM_WRAP_TTL, VAULT_WRAP_TTL, BAO_WRAP_TTL.
    #[arg(long, value_name = "DURATION")]
    pub(crate) wrap_ttl: Option<String>,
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

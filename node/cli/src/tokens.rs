//! The `token` commands: create, look up, renew and revoke tokens, and check their capabilities.

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    api::KnownServerError,
    logical::sanitize_path,
    options::{RunCommand, WithField, WithFormat, WithServer, flags_to_body},
    output::{OutputFormat, display_value},
    owner_revocation::{self, OwnerArgs},
    response,
    wait::WaitArgs,
};
use crate::flag_values::{parse_duration, parse_key_value, validate_duration};

const REVOKE_ORPHAN_ACCESSOR_PATH: &str = "auth/token/revoke-orphan-accessor";

/// `token …`.
#[derive(Subcommand)]
pub enum TokenCommand {
    /// Print a token's capabilities on a path.
    ///
    /// Without TOKEN, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token capabilities kv/app")]
    Capabilities(WithServer<WithFormat<TokenCapabilitiesCommand>>),
    /// Create a token.
    ///
    /// By default, it is a child of the current token and inherits its policies.
    #[command(after_help = "Example:\n  $ strongroom token create -policy=app -ttl=1h")]
    Create(Box<WithServer<WithField<TokenCreateCommand>>>),
    /// Print information about a token.
    ///
    /// Without an argument, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token lookup")]
    Lookup(WithServer<WithField<TokenLookupCommand>>),
    /// Renew a token.
    ///
    /// Without an argument, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token renew -increment=30m")]
    Renew(WithServer<WithField<TokenRenewCommand>>),
    /// Revoke a token and its children, or all tokens of an entity, a user or a role.
    ///
    /// The tokens become invalid on all nodes immediately, and their cubbyholes are deleted. To
    /// replace the last root token, use "strongroom operator generate-root".
    #[command(
        after_help = "Example:\n  $ strongroom token revoke -accessor 9793c9b3-e04a-46f3-e7b8-748d7da248da\n  $ strongroom token revoke -user=alice -mount=ldap"
    )]
    Revoke(WithServer<TokenRevokeCommand>),
}

impl RunCommand for TokenCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Capabilities(command) => command.run(cx),
            Self::Create(command) => command.run(cx),
            Self::Lookup(command) => command.run(cx),
            Self::Renew(command) => command.run(cx),
            Self::Revoke(command) => command.run(cx),
        }
    }
}

/// `token capabilities`.
#[derive(Args)]
pub struct TokenCapabilitiesCommand {
    /// Treat TOKEN as a token accessor.
    #[arg(long)]
    accessor: bool,
    /// An API path, optionally preceded by the token to check.
    #[arg(value_names = ["TOKEN", "PATH"], num_args = 1..=2, required = true)]
    token_and_path: Vec<String>,
}

impl RunCommand for TokenCapabilitiesCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (endpoint, body) = match self.token_and_path.as_slice() {
            [accessor, path] if self.accessor => (
                "sys/capabilities-accessor",
                json!({"accessor": accessor, "path": path}),
            ),
            _ if self.accessor => {
                let reason = "-accessor requires two arguments: an accessor and a path";
                return Err(CliError::Local(reason.to_owned()));
            }
            [token, path] => ("sys/capabilities", json!({"token": token, "path": path})),
            args => ("sys/capabilities-self", json!({"path": args.concat()})),
        };
        let response = cx
            .api()?
            .call(Method::POST, endpoint, Some(&body))
            .map_err(|error| error.with_context("Error listing capabilities"))?
            .unwrap_or_default();
        let capabilities = ["/data/capabilities", "/capabilities"]
            .iter()
            .find_map(|pointer| response.pointer(pointer).and_then(Value::as_array));
        let mut names: Vec<String> = capabilities
            .into_iter()
            .flatten()
            .map(display_value)
            .collect();
        names.sort();
        if cx.format == OutputFormat::Table {
            return cx.print(&format!("{}\n", names.join(", ")));
        }
        response::print_structured(cx, &names)
    }
}

/// `token create`. The flags are serialized as the request body.
#[derive(Args, Serialize)]
pub struct TokenCreateCommand {
    /// Value of the token [default: random]; requires sudo.
    #[arg(long)]
    id: Option<String>,
    /// Policy to attach; can be repeated [default: the policies of the current token].
    #[arg(long)]
    #[serde(rename = "policies")]
    policy: Vec<String>,
    /// Token metadata, which also appears in audit logs; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    #[serde(rename = "meta", serialize_with = "as_object")]
    metadata: Vec<(String, String)>,
    /// Initial TTL of the token.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    ttl: Option<String>,
    /// Maximum lifetime of the token, which renewals cannot extend.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    explicit_max_ttl: Option<String>,
    /// Create a periodic token, whose TTL is reset to this value at every renewal; requires sudo.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    period: Option<String>,
    /// Create a token without a parent, which is not revoked with the current token; requires sudo.
    #[arg(long)]
    #[serde(rename = "no_parent")]
    orphan: bool,
    /// Do not attach the "default" policy.
    #[arg(long)]
    no_default_policy: bool,
    /// Display name, which also appears in the names of credentials that the token generates.
    #[arg(long, value_name = "NAME")]
    display_name: Option<String>,
    /// Number of times that the token can be used [default: unlimited].
    #[arg(long, value_name = "NUMBER")]
    #[serde(rename = "num_uses")]
    use_limit: Option<u64>,
    /// Whether the token can be renewed [default: true].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    renewable: Option<bool>,
    /// Token type: service or batch [default: service].
    #[arg(long = "type", value_name = "TYPE")]
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Entity alias to associate the token with; requires a -role that allows it.
    #[arg(long, value_name = "NAME", requires = "role")]
    entity_alias: Option<String>,
    /// Token role to create the token with. Its settings can override the other flags.
    #[arg(long)]
    #[serde(skip)]
    role: Option<String>,
}

fn as_object<S: Serializer>(pairs: &[(String, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}

impl RunCommand for TokenCreateCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path = match &self.role {
            Some(role) => format!("auth/token/create/{role}"),
            None => "auth/token/create".to_owned(),
        };
        let response = cx
            .api()?
            .call(Method::POST, &path, Some(&flags_to_body(&self)))
            .map_err(|error| error.with_context("Error creating token"))?;
        response::print(cx, &response.unwrap_or_default())
    }
}

/// `token lookup`.
#[derive(Args)]
pub struct TokenLookupCommand {
    /// Treat the argument as a token accessor.
    #[arg(long, requires = "token")]
    accessor: bool,
    /// The token, or its accessor with -accessor.
    #[arg(value_name = "TOKEN | ACCESSOR")]
    token: Option<String>,
}

impl RunCommand for TokenLookupCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let response = match &self.token {
            None => api.get("auth/token/lookup-self"),
            Some(token_or_accessor) => {
                let (path, body) = if self.accessor {
                    (
                        "auth/token/lookup-accessor",
                        json!({ "accessor": token_or_accessor }),
                    )
                } else {
                    ("auth/token/lookup", json!({ "token": token_or_accessor }))
                };
                api.call(Method::POST, path, Some(&body))
            }
        };
        let response = response.map_err(|error| error.with_context("Error looking up token"))?;
        response::print(cx, &response.unwrap_or_default())
    }
}

/// `token renew`.
#[derive(Args)]
pub struct TokenRenewCommand {
    /// Treat the argument as a token accessor.
    #[arg(long, requires = "token")]
    accessor: bool,
    /// Requested TTL, counted from now. The server can grant less.
    #[arg(long, visible_alias = "i", value_name = "DURATION", value_parser = validate_duration)]
    increment: Option<String>,
    /// Exit with 1 if the new TTL is shorter than -increment.
    #[arg(long)]
    fail_if_not_fulfilled: bool,
    /// The token, or its accessor with -accessor.
    #[arg(value_name = "TOKEN | ACCESSOR")]
    token: Option<String>,
}

impl RunCommand for TokenRenewCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let increment = self.increment;
        let (method, path, body) = match self.token {
            None => (Method::PUT, "renew-self", json!({ "increment": increment })),
            Some(token_or_accessor) if self.accessor => {
                let body = json!({ "accessor": token_or_accessor, "increment": increment });
                (Method::POST, "renew-accessor", body)
            }
            Some(token_or_accessor) => {
                let body = json!({ "token": token_or_accessor, "increment": increment });
                (Method::PUT, "renew", body)
            }
        };

        let response = cx
            .api()?
            .call(
                method,
                &format!("auth/token/{path}"),
                Some(&flags_to_body(&body)),
            )
            .map_err(|error| error.with_context("Error renewing token"))?;
        let response = response.unwrap_or_default();

        let requested = increment.and_then(|text| parse_duration(&text).ok());
        let granted = response
            .pointer("/auth/lease_duration")
            .and_then(Value::as_u64);
        if self.fail_if_not_fulfilled
            && requested.is_some_and(|requested| granted.unwrap_or(0) < requested.as_secs())
        {
            return Err(CliError::Local(
                "The token was renewed for less than the requested time, \
                 and -fail-if-not-fulfilled is set"
                    .to_owned(),
            ));
        }
        response::print(cx, &response)
    }
}

/// Values of `token revoke -mode`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TokenRevokeMode {
    /// Revoke only the token, and orphan its children.
    Orphan,
    /// Treat the argument as an auth path, and revoke all tokens issued under it.
    Path,
}

/// `token revoke`.
#[derive(Args)]
pub struct TokenRevokeCommand {
    /// Treat the argument as a token accessor.
    #[arg(long)]
    accessor: bool,
    /// Revocation mode [default: revoke the token and its children].
    #[arg(long, value_enum)]
    mode: Option<TokenRevokeMode>,
    /// Revoke the current token.
    #[arg(long = "self", conflicts_with_all = ["token", "accessor", "mode"])]
    revoke_self: bool,
    /// The token, or its accessor with -accessor.
    #[arg(
        value_name = "TOKEN | ACCESSOR",
        required_unless_present_any = ["revoke_self", "entity", "user", "role"]
    )]
    token: Option<String>,
    #[command(flatten)]
    owner: OwnerArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for TokenRevokeCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        if let Some(path) = self.owner.api_path() {
            return owner_revocation::revoke(cx, &path, self.wait);
        }
        let (path, body) = match (self.token, self.mode) {
            (None, _) if !self.revoke_self => {
                return Err(CliError::Local("-mount requires -user or -role".to_owned()));
            }
            (None, _) => ("auth/token/revoke-self".to_owned(), None),
            (Some(_), Some(TokenRevokeMode::Path)) if self.accessor => {
                let problem = "-accessor cannot be used with -mode=path";
                return Err(CliError::Local(problem.to_owned()));
            }
            (Some(accessor), Some(TokenRevokeMode::Orphan)) if self.accessor => {
                let path = REVOKE_ORPHAN_ACCESSOR_PATH.to_owned();
                (path, Some(json!({ "accessor": accessor })))
            }
            (Some(prefix), Some(TokenRevokeMode::Path)) => {
                let path = format!("sys/leases/revoke-prefix/{}", sanitize_path(&prefix));
                (path, None)
            }
            (Some(token_or_accessor), Some(TokenRevokeMode::Orphan)) => {
                let path = "auth/token/revoke-orphan".to_owned();
                (path, Some(json!({ "token": token_or_accessor })))
            }
            (Some(token_or_accessor), None) if self.accessor => {
                let path = "auth/token/revoke-accessor".to_owned();
                (path, Some(json!({ "accessor": token_or_accessor })))
            }
            (Some(token_or_accessor), None) => {
                let path = "auth/token/revoke".to_owned();
                (path, Some(json!({ "token": token_or_accessor })))
            }
        };

        let mut api = cx.api()?;
        match self
            .wait
            .call(cx, &mut api, &Method::PUT, &path, body.as_ref())
        {
            Ok(response) => response::print_warnings(cx, &response.unwrap_or_default()),
            // An earlier attempt may have finished after its request timed out.
            Err(error)
                if self.wait.is_set()
                    && error.known_error() == Some(KnownServerError::NothingToOrphan) =>
            {
                cx.print_stderr("WARNING! The token does not exist, or was already revoked.");
            }
            Err(error)
                if path == REVOKE_ORPHAN_ACCESSOR_PATH
                    && error.status() == Some(StatusCode::NOT_FOUND) =>
            {
                return Err(error.with_context(
                    "Error revoking token (-mode=orphan with -accessor needs a leader of version \
                     0.5.0 or later; without -mode=orphan, the token's children are revoked too)",
                ));
            }
            Err(error) => return Err(error.with_context("Error revoking token")),
        }
        cx.print("Success! Revoked token (if it existed)\n")
    }
}

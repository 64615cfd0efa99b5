//! `token …`.

use clap::{Args, Subcommand};
use http::Method;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::{
    Context, Failure,
    logical::sanitize,
    options::{OnServer, Run, WithField, WithFormat, given},
    output::{Format, plain},
    secret,
};
use crate::flag_values::{duration, key_value, parsed_duration};

/// `token …`.
#[derive(Subcommand)]
pub enum Token {
    /// Print a token's capabilities on a path.
    ///
    /// Without TOKEN, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token capabilities kv/app")]
    Capabilities(OnServer<WithFormat<Capabilities>>),
    /// Create a token.
    ///
    /// By default, it is a child of the current token and inherits its policies.
    #[command(after_help = "Example:\n  $ strongroom token create -policy=app -ttl=1h")]
    Create(Box<OnServer<WithField<Create>>>),
    /// Print information about a token.
    ///
    /// Without an argument, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token lookup")]
    Lookup(OnServer<WithField<Lookup>>),
    /// Renew a token.
    ///
    /// Without an argument, the current token is used.
    #[command(after_help = "Example:\n  $ strongroom token renew -increment=30m")]
    Renew(OnServer<WithField<Renew>>),
    /// Revoke a token and its children.
    ///
    /// The tokens become invalid on all nodes immediately, and their cubbyholes are deleted. To replace the last root token, use
    /// "strongroom operator generate-root".
    #[command(
        after_help = "Example:\n  $ strongroom token revoke -accessor 9793c9b3-e04a-46f3-e7b8-748d7da248da"
    )]
    Revoke(OnServer<Revoke>),
}

impl Run for Token {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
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
pub struct Capabilities {
    /// An API path, optionally preceded by the token to check.
    #[arg(value_names = ["TOKEN", "PATH"], num_args = 1..=2, required = true)]
    words: Vec<String>,
}

impl Run for Capabilities {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (endpoint, body) = match self.words.as_slice() {
            [token, path] => ("sys/capabilities", json!({"token": token, "path": path})),
            words => ("sys/capabilities-self", json!({"path": words.concat()})),
        };
        let answer = cx
            .api()?
            .call(Method::POST, endpoint, Some(&body))
            .map_err(|error| error.during("Error listing capabilities"))?
            .unwrap_or_default();
        let found = ["/data/capabilities", "/capabilities"]
            .iter()
            .find_map(|pointer| answer.pointer(pointer).and_then(Value::as_array));
        let mut names: Vec<String> = found.into_iter().flatten().map(plain).collect();
        names.sort();
        if cx.format == Format::Table {
            return cx.print(&format!("{}\n", names.join(", ")));
        }
        secret::print_structured(cx, &names)
    }
}

/// `token create`. Serialised it is the request's body.
#[derive(Args, Serialize)]
pub struct Create {
    /// Value of the token [default: random]; requires sudo.
    #[arg(long)]
    id: Option<String>,
    /// Policy to attach; can be repeated [default: the policies of the current token].
    #[arg(long)]
    #[serde(rename = "policies")]
    policy: Vec<String>,
    /// Token metadata, which also appears in audit logs; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    #[serde(rename = "meta", serialize_with = "as_object")]
    metadata: Vec<(String, String)>,
    /// Initial TTL of the token.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<String>,
    /// Maximum lifetime of the token, which renewals cannot extend.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    explicit_max_ttl: Option<String>,
    /// Create a periodic token, whose TTL is reset to this value at every renewal; requires sudo.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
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

impl Run for Create {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = match &self.role {
            Some(role) => format!("auth/token/create/{role}"),
            None => "auth/token/create".to_owned(),
        };
        let answer = cx
            .api()?
            .call(Method::POST, &path, Some(&given(&self)))
            .map_err(|error| error.during("Error creating token"))?;
        secret::print(cx, &answer.unwrap_or_default())
    }
}

/// `token lookup`.
#[derive(Args)]
pub struct Lookup {
    /// Treat the argument as a token accessor.
    #[arg(long, requires = "token")]
    accessor: bool,
    /// The token, or its accessor with -accessor.
    #[arg(value_name = "TOKEN | ACCESSOR")]
    token: Option<String>,
}

impl Run for Lookup {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let found = match &self.token {
            None => api.get("auth/token/lookup-self"),
            Some(named) => {
                let (path, body) = if self.accessor {
                    ("auth/token/lookup-accessor", json!({ "accessor": named }))
                } else {
                    ("auth/token/lookup", json!({ "token": named }))
                };
                api.call(Method::POST, path, Some(&body))
            }
        };
        let found = found.map_err(|error| error.during("Error looking up token"))?;
        secret::print(cx, &found.unwrap_or_default())
    }
}

/// `token renew`.
#[derive(Args)]
pub struct Renew {
    /// Treat the argument as a token accessor.
    #[arg(long, requires = "token")]
    accessor: bool,
    /// Requested TTL, counted from now. The server can grant less.
    #[arg(long, visible_alias = "i", value_name = "DURATION", value_parser = duration)]
    increment: Option<String>,
    /// Exit with 1 if the new TTL is shorter than -increment.
    #[arg(long)]
    fail_if_not_fulfilled: bool,
    /// The token, or its accessor with -accessor.
    #[arg(value_name = "TOKEN | ACCESSOR")]
    token: Option<String>,
}

impl Run for Renew {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let increment = self.increment;
        let (method, path, body) = match self.token {
            None => (Method::PUT, "renew-self", json!({ "increment": increment })),
            Some(named) if self.accessor => {
                let body = json!({ "accessor": named, "increment": increment });
                (Method::POST, "renew-accessor", body)
            }
            Some(named) => {
                let body = json!({ "token": named, "increment": increment });
                (Method::PUT, "renew", body)
            }
        };
        let renewed = cx
            .api()?
            .call(method, &format!("auth/token/{path}"), Some(&given(&body)))
            .map_err(|error| error.during("Error renewing token"))?;
        let renewed = renewed.unwrap_or_default();
        let requested = increment.and_then(|text| parsed_duration(&text).ok());
        let granted = renewed
            .pointer("/auth/lease_duration")
            .and_then(Value::as_u64);
        if self.fail_if_not_fulfilled
            && requested.is_some_and(|requested| granted.unwrap_or(0) < requested.as_secs())
        {
            return Err(Failure::Local(
                "The token was renewed for less than the requested time, and -fail-if-not-fulfilled is set".to_owned(),
            ));
        }
        secret::print(cx, &renewed)
    }
}

/// What goes with a token that is revoked.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// Revoke only the token, and orphan its children.
    Orphan,
    /// Treat the argument as an auth path, and revoke all tokens issued under it.
    Path,
}

/// `token revoke`.
#[derive(Args)]
pub struct Revoke {
    /// Treat the argument as a token accessor.
    #[arg(long, conflicts_with = "mode")]
    accessor: bool,
    /// Revocation mode [default: revoke the token and its children].
    #[arg(long, value_enum)]
    mode: Option<Mode>,
    /// Revoke the current token.
    #[arg(long = "self", conflicts_with_all = ["token", "accessor", "mode"])]
    own: bool,
    /// The token, or its accessor with -accessor.
    #[arg(value_name = "TOKEN | ACCESSOR", required_unless_present = "own")]
    token: Option<String>,
}

impl Run for Revoke {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (path, body) = match (self.token, self.mode) {
            (None, _) => ("auth/token/revoke-self".to_owned(), None),
            (Some(prefix), Some(Mode::Path)) => {
                let path = format!("sys/leases/revoke-prefix/{}", sanitize(&prefix));
                (path, None)
            }
            (Some(named), Some(Mode::Orphan)) => {
                let path = "auth/token/revoke-orphan".to_owned();
                (path, Some(json!({ "token": named })))
            }
            (Some(named), None) if self.accessor => {
                let path = "auth/token/revoke-accessor".to_owned();
                (path, Some(json!({ "accessor": named })))
            }
            (Some(named), None) => {
                let path = "auth/token/revoke".to_owned();
                (path, Some(json!({ "token": named })))
            }
        };
        cx.api()?
            .call(Method::PUT, &path, body.as_ref())
            .map_err(|error| error.during("Error revoking token"))?;
        cx.print("Success! Revoked token (if it existed)\n")
    }
}

//! `auth …`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    Context, Failure,
    logical::sanitize,
    login,
    mounts::{self, Changes, Kind, Listing, NewMount, OldMount, Route},
    options::{OnServer, Run, WithFormat, given},
};
use crate::flag_values::duration;

/// `auth …`.
#[derive(Subcommand)]
pub enum Auth {
    /// Disable an auth method and revoke all tokens that it issued.
    #[command(after_help = "Example:\n  $ strongroom auth disable userpass/")]
    Disable(OnServer<Disable>),
    /// Enable an auth method.
    #[command(after_help = "Example:\n  $ strongroom auth enable -path=people userpass")]
    Enable(OnServer<Enable>),
    /// Print login instructions for an auth method.
    #[command(
        after_help = "Example:\n  $ strongroom auth help userpass\n  $ strongroom auth help people/"
    )]
    Help(OnServer<Help>),
    /// List enabled auth methods.
    #[command(after_help = "Example:\n  $ strongroom auth list -detailed")]
    List(OnServer<WithFormat<List>>),
    /// Move an auth method to another path.
    ///
    /// Its configuration is kept, and the tokens that it issued are revoked.
    #[command(after_help = "Example:\n  $ strongroom auth move userpass/ people/")]
    Move(OnServer<Move>),
    /// Change the settings of an auth method.
    ///
    /// Omitted settings are unchanged.
    #[command(after_help = "Example:\n  $ strongroom auth tune -default-lease-ttl=1h userpass/")]
    Tune(OnServer<Tune>),
}

impl Run for Auth {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Disable(command) => command.run(cx),
            Self::Enable(command) => command.run(cx),
            Self::Help(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Move(command) => command.run(cx),
            Self::Tune(command) => command.run(cx),
        }
    }
}

/// `auth disable`.
#[derive(Args)]
pub struct Disable {
    #[command(flatten)]
    old: OldMount,
}

impl Run for Disable {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::disable(cx, Kind::Auth, &self.old)
    }
}

/// `auth enable`.
#[derive(Args)]
pub struct Enable {
    #[command(flatten)]
    new: NewMount,
    /// Type of token that the method issues: service, batch, default-service or default-batch.
    #[arg(long, value_name = "TYPE")]
    token_type: Option<String>,
}

impl Run for Enable {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let more = given(&json!({ "token_type": self.token_type }));
        mounts::enable(cx, Kind::Auth, self.new, more)
    }
}

/// `auth help`.
#[derive(Args)]
pub struct Help {
    /// Type of an auth method, or the path where one is enabled.
    #[arg(value_name = "TYPE | PATH")]
    named: String,
}

impl Run for Help {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        if let Some(text) = login::usage(&self.named) {
            return cx.print(&text);
        }
        let path = format!("{}/", sanitize(&self.named));
        let answer = cx
            .api()?
            .get("sys/auth")
            .map_err(|error| error.during("Error listing auth methods"))?
            .unwrap_or_default();
        let mount = answer.get("data").and_then(|mounts| mounts.get(&path));
        let Some(kind) = mount
            .and_then(|mount| mount.get("type"))
            .and_then(Value::as_str)
        else {
            return Err(Failure::Local(format!(
                "No auth method available on the server at {path:?}"
            )));
        };
        match login::usage(kind) {
            Some(text) => cx.print(&text),
            None => Err(login::unknown(kind)),
        }
    }
}

/// `auth list`.
#[derive(Args)]
pub struct List {
    #[command(flatten)]
    listing: Listing,
}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::list(cx, Kind::Auth, &self.listing)
    }
}

/// `auth move`.
#[derive(Args)]
pub struct Move {
    #[command(flatten)]
    route: Route,
}

impl Run for Move {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::relocate(cx, Kind::Auth, &self.route)
    }
}

/// `auth tune`.
#[derive(Args)]
pub struct Tune {
    #[command(flatten)]
    changes: Changes,
    /// Type of token that the method issues: service, batch, default-service or default-batch.
    #[arg(long, value_name = "TYPE")]
    token_type: Option<String>,
    /// Failed logins after which a user is locked out.
    #[arg(long, value_name = "NUMBER")]
    user_lockout_threshold: Option<u64>,
    /// How long a lockout lasts.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    user_lockout_duration: Option<String>,
    /// Time without a failed login after which the failure counter is reset.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    user_lockout_counter_reset_duration: Option<String>,
    /// Disable user lockout.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    user_lockout_disable: Option<bool>,
}

impl Run for Tune {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let lockout = given(&json!({
            "lockout_threshold": self.user_lockout_threshold.map(|number| number.to_string()),
            "lockout_duration": self.user_lockout_duration,
            "lockout_counter_reset_duration": self.user_lockout_counter_reset_duration,
            "lockout_disable": self.user_lockout_disable,
        }));
        let more = given(&json!({
            "token_type": self.token_type,
            "user_lockout_config": lockout,
        }));
        mounts::tune(cx, Kind::Auth, self.changes, more)
    }
}

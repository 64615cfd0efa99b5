//! The `auth` commands, which manage auth methods.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    logical::sanitize_path,
    login,
    mounts::{
        self, DisableMountCommand, EnableMountArgs, ListMountsCommand, MountCommandKind,
        MoveMountCommand, TuneMountArgs,
    },
    options::{RunCommand, WithFormat, WithServer, flags_to_body},
};
use crate::flag_values::validate_duration;

/// `auth …`.
#[derive(Subcommand)]
pub enum AuthCommand {
    /// Disable an auth method and revoke all tokens that it issued.
    #[command(after_help = "Example:\n  $ strongroom auth disable userpass/")]
    Disable(WithServer<DisableMountCommand<true>>),
    /// Enable an auth method.
    #[command(after_help = "Example:\n  $ strongroom auth enable -path=people userpass")]
    Enable(WithServer<AuthEnableCommand>),
    /// Print login instructions for an auth method.
    #[command(
        after_help = "Example:\n  $ strongroom auth help userpass\n  $ strongroom auth help people/"
    )]
    Help(WithServer<AuthHelpCommand>),
    /// List enabled auth methods.
    #[command(after_help = "Example:\n  $ strongroom auth list -detailed")]
    List(WithServer<WithFormat<ListMountsCommand<true>>>),
    /// Move an auth method to another path.
    ///
    /// Its configuration is kept, and the tokens that it issued are revoked.
    #[command(after_help = "Example:\n  $ strongroom auth move userpass/ people/")]
    Move(WithServer<MoveMountCommand<true>>),
    /// Change the settings of an auth method.
    ///
    /// Omitted settings are unchanged.
    #[command(after_help = "Example:\n  $ strongroom auth tune -default-lease-ttl=1h userpass/")]
    Tune(WithServer<AuthTuneCommand>),
}

impl RunCommand for AuthCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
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

/// `auth enable`.
#[derive(Args)]
pub struct AuthEnableCommand {
    #[command(flatten)]
    args: EnableMountArgs,
    /// Type of token that the method issues: service, batch, default-service or default-batch.
    #[arg(long, value_name = "TYPE")]
    token_type: Option<String>,
}

impl RunCommand for AuthEnableCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let auth_config = flags_to_body(&json!({ "token_type": self.token_type }));
        mounts::enable(cx, MountCommandKind::Auth, self.args, auth_config)
    }
}

/// `auth help`.
#[derive(Args)]
pub struct AuthHelpCommand {
    /// Type of an auth method, or the path where one is enabled.
    #[arg(value_name = "TYPE | PATH")]
    type_or_path: String,
}

impl RunCommand for AuthHelpCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        if let Some(text) = login::login_help(&self.type_or_path) {
            return cx.print(&text);
        }

        let path = format!("{}/", sanitize_path(&self.type_or_path));
        let response = cx
            .api()?
            .get("sys/auth")
            .map_err(|error| error.with_context("Error listing auth methods"))?
            .unwrap_or_default();
        let mount = response.get("data").and_then(|mounts| mounts.get(&path));
        let Some(kind) = mount
            .and_then(|mount| mount.get("type"))
            .and_then(Value::as_str)
        else {
            return Err(CliError::Local(format!(
                "No auth method available on the server at {path:?}"
            )));
        };

        match login::login_help(kind) {
            Some(text) => cx.print(&text),
            None => Err(login::unknown_method_error(kind)),
        }
    }
}

/// `auth tune`.
#[derive(Args)]
pub struct AuthTuneCommand {
    #[command(flatten)]
    args: TuneMountArgs,
    /// Type of token that the method issues: service, batch, default-service or default-batch.
    #[arg(long, value_name = "TYPE")]
    token_type: Option<String>,
    /// Failed logins after which a user is locked out.
    #[arg(long, value_name = "NUMBER")]
    user_lockout_threshold: Option<u64>,
    /// How long a lockout lasts.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    user_lockout_duration: Option<String>,
    /// Time without a failed login after which the failure counter is reset.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    user_lockout_counter_reset_duration: Option<String>,
    /// Disable user lockout.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    user_lockout_disable: Option<bool>,
}

impl RunCommand for AuthTuneCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let lockout = flags_to_body(&json!({
            "lockout_threshold": self.user_lockout_threshold.map(|number| number.to_string()),
            "lockout_duration": self.user_lockout_duration,
            "lockout_counter_reset_duration": self.user_lockout_counter_reset_duration,
            "lockout_disable": self.user_lockout_disable,
        }));
        let auth_config = flags_to_body(&json!({
            "token_type": self.token_type,
            "user_lockout_config": lockout,
        }));
        mounts::tune(cx, MountCommandKind::Auth, self.args, auth_config)
    }
}

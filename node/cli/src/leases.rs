//! The `lease` commands: look up, renew and revoke leases.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::json;

use super::{
    CliError, CommandContext,
    logical::sanitize_path,
    options::{RunCommand, WithFormat, WithServer, flags_to_body},
    response,
    wait::WaitArgs,
};
use crate::flag_values::validate_duration;

/// `lease …`.
#[derive(Subcommand)]
pub enum LeaseCommand {
    /// Print information about a lease.
    Lookup(WithServer<WithFormat<LeaseLookupCommand>>),
    /// Renew the lease of a secret.
    Renew(WithServer<WithFormat<LeaseRenewCommand>>),
    /// Revoke leases and their secrets.
    #[command(
        after_help = "Example:\n  $ strongroom lease revoke database/creds/app/2f6a614c\n  $ strongroom lease revoke -prefix database/creds"
    )]
    Revoke(WithServer<LeaseRevokeCommand>),
}

impl RunCommand for LeaseCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Lookup(command) => command.run(cx),
            Self::Renew(command) => command.run(cx),
            Self::Revoke(command) => command.run(cx),
        }
    }
}

/// `lease lookup`.
#[derive(Args)]
pub struct LeaseLookupCommand {
    /// Lease ID.
    id: String,
}

impl RunCommand for LeaseLookupCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let id = self.id.trim();
        let response = cx
            .api()?
            .call(
                Method::PUT,
                "sys/leases/lookup",
                Some(&json!({ "lease_id": id })),
            )
            .map_err(|error| error.with_context(&format!("error looking up lease id {id}")))?;
        response::print(cx, &response.unwrap_or_default())
    }
}

/// `lease renew`.
#[derive(Args)]
pub struct LeaseRenewCommand {
    /// Requested TTL, counted from now. The server can grant less.
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    increment: Option<String>,
    /// Lease ID.
    id: String,
}

impl RunCommand for LeaseRenewCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let id = self.id.trim();
        let body = flags_to_body(&json!({ "lease_id": id, "increment": self.increment }));
        let response = cx
            .api()?
            .call(Method::PUT, "sys/leases/renew", Some(&body))
            .map_err(|error| error.with_context(&format!("Error renewing {id}")))?;
        response::print(cx, &response.unwrap_or_default())
    }
}

/// `lease revoke`.
#[derive(Args)]
pub struct LeaseRevokeCommand {
    /// Remove the leases even if their credentials cannot be revoked.
    ///
    /// Use this after removing the credentials manually. Requires -prefix.
    #[arg(long, visible_alias = "f", requires = "prefix")]
    force: bool,
    /// Treat ID as a prefix, and revoke all leases under it.
    #[arg(long)]
    prefix: bool,
    /// Wait for the revocation to complete.
    #[arg(long)]
    sync: bool,
    /// Lease ID, or its prefix with -prefix.
    id: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for LeaseRevokeCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let id = sanitize_path(&self.id);
        let (endpoint, subject, success_message) = match (self.prefix, self.force) {
            (false, _) => ("revoke", "lease", "Revoked lease:"),
            (true, false) => (
                "revoke-prefix",
                "leases with prefix",
                "Revoked any leases with prefix:",
            ),
            (true, true) => (
                "revoke-force",
                "leases with prefix",
                "Force revoked any leases with prefix:",
            ),
        };

        let mut api = cx.api()?;
        let is_sync = self.sync || self.wait.is_set();
        let body = if self.force {
            cx.print_stderr(
                "Warning! Force-removing leases can cause the server to become out of sync with\n\
                 secret engines!",
            );
            None
        } else {
            Some(json!({ "sync": is_sync }))
        };
        self.wait
            .call(
                cx,
                &mut api,
                &Method::PUT,
                &format!("sys/leases/{endpoint}/{id}"),
                body.as_ref(),
            )
            .map_err(|error| error.with_context(&format!("Error revoking {subject} {id}")))?;

        if is_sync || self.force {
            cx.print(&format!("Success! {success_message} {id}\n"))
        } else {
            cx.print("All revocation operations queued successfully!\n")
        }
    }
}

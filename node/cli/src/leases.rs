//! `lease …`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::json;

use super::{
    Context, Failure,
    logical::sanitize,
    options::{OnServer, Run, WithFormat, given},
    secret,
};
use crate::flag_values::duration;

/// `lease …`.
#[derive(Subcommand)]
pub enum Lease {
    /// Print information about a lease.
    Lookup(OnServer<WithFormat<Lookup>>),
    /// Renew the lease of a secret.
    Renew(OnServer<WithFormat<Renew>>),
    /// Revoke leases and their secrets.
    #[command(
        after_help = "Example:\n  $ strongroom lease revoke database/creds/app/2f6a614c\n  $ strongroom lease revoke -prefix database/creds"
    )]
    Revoke(OnServer<Revoke>),
}

impl Run for Lease {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Lookup(command) => command.run(cx),
            Self::Renew(command) => command.run(cx),
            Self::Revoke(command) => command.run(cx),
        }
    }
}

/// `lease lookup`.
#[derive(Args)]
pub struct Lookup {
    /// Lease ID.
    id: String,
}

impl Run for Lookup {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let id = self.id.trim();
        let found = cx
            .api()?
            .call(
                Method::PUT,
                "sys/leases/lookup",
                Some(&json!({ "lease_id": id })),
            )
            .map_err(|error| error.during(&format!("error looking up lease id {id}")))?;
        secret::print(cx, &found.unwrap_or_default())
    }
}

/// `lease renew`.
#[derive(Args)]
pub struct Renew {
    /// Requested TTL, counted from now. The server can grant less.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    increment: Option<String>,
    /// Lease ID.
    id: String,
}

impl Run for Renew {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let id = self.id.trim();
        let body = given(&json!({ "lease_id": id, "increment": self.increment }));
        let renewed = cx
            .api()?
            .call(Method::PUT, "sys/leases/renew", Some(&body))
            .map_err(|error| error.during(&format!("Error renewing {id}")))?;
        secret::print(cx, &renewed.unwrap_or_default())
    }
}

/// `lease revoke`.
#[derive(Args)]
pub struct Revoke {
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
}

impl Run for Revoke {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let id = sanitize(&self.id);
        let (endpoint, what, done) = match (self.prefix, self.force) {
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
        let body = if self.force {
            cx.complain(
                "Warning! Force-removing leases can cause the server to become out of sync with\nsecret engines!",
            );
            None
        } else {
            Some(json!({ "sync": self.sync }))
        };
        api.call(
            Method::PUT,
            &format!("sys/leases/{endpoint}/{id}"),
            body.as_ref(),
        )
        .map_err(|error| error.during(&format!("Error revoking {what} {id}")))?;
        if self.sync || self.force {
            cx.print(&format!("Success! {done} {id}\n"))
        } else {
            cx.print("All revocation operations queued successfully!\n")
        }
    }
}

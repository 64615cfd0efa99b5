//! `migrate`: copies mounts, policies, identity, auth roles and key-value secrets from a running Vault or OpenBao.
//!
//! Invariants
//! - The source is only read, with a token and TLS settings of its own: neither server sees the other's token.
//! - Nothing is kept on this machine. Each step compares both sides and writes what differs, so running it again resumes.
//! - No entity, group, alias, role or policy that the target had before a run is deleted.
//! - What does not move is in the report, by path and reason; no secret's value is.
//! - No login on the target gets more than on the source. Logins are blocked while a run changes anything (`gate.rs`). Afterward, what a
//!   missing restriction applied to is held back: a role is left out, an entity is disabled, or an auth method stays blocked.

mod auth;
mod gate;
mod identity;
mod kv;
mod mfa;
mod mounts;
mod policies;
mod restrictions;
mod rules;
mod server;
mod settings;
mod system;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Serialize;
use strongroom_base::environment::Environment;
use strongroom_client::Proxies;
use strongroom_kit::case::Case as _;
use zeroize::Zeroizing;

use self::{
    gate::Gate,
    mounts::Mount,
    policies::Policies,
    rules::Ids,
    server::{Error, Server, Source, walk},
};
use super::{
    Context, Failure,
    api::Api,
    options::Run,
    output::{self, Format},
};
use crate::connection::ServerOptions;

/// Exit code: it ran to its end, and something has not moved.
const INCOMPLETE: u8 = 3;

/// `migrate`.
#[derive(Args)]
pub struct Migrate {
    /// Address of the source Vault or OpenBao server.
    #[arg(long, value_name = "ADDRESS")]
    from: String,
    /// File with the CA certificates (PEM) to verify the source's certificate with.
    #[arg(long, value_name = "FILE")]
    from_ca_cert: Option<String>,
    /// File with a client certificate (PEM) to present to the source.
    #[arg(long, value_name = "FILE")]
    from_client_cert: Option<String>,
    /// File with the private key (PEM) of -from-client-cert.
    #[arg(long, value_name = "FILE")]
    from_client_key: Option<String>,
    /// Namespace of the source to copy.
    #[arg(long, value_name = "NAMESPACE")]
    from_namespace: Option<String>,
    /// Continue an earlier run. Items that exist on both servers are overwritten from the source, and those that only the target has are kept.
    #[arg(long)]
    resume: bool,
}

impl Run for Migrate {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let options = ServerOptions {
            address: Some(self.from),
            ca_cert: self.from_ca_cert,
            client_cert: self.from_client_cert,
            client_key: self.from_client_key,
            namespace: self.from_namespace,
            ..ServerOptions::default()
        };
        let mut source = Api::new(&options, &Environment::empty())?;
        let proxies = Proxies::from_variables(|name| cx.environment.get(name));
        source.set_proxies(proxies.standard_only());
        let token = cx.environment.get("STRONGROOM_FROM_TOKEN");
        let token = cx
            .secret(token, "Token for the source")
            .map_err(|error| Failure::Local(format!("error reading token: {error}")))?;
        if token.trim().is_empty() {
            return Err(Failure::Local(
                "Provide a token for the source, in STRONGROOM_FROM_TOKEN or on standard input."
                    .to_owned(),
            ));
        }
        source.set_token(Zeroizing::new(token.trim().to_owned()));
        let mut migration = Migration {
            source: Source::new(source),
            target: Server::new("target", cx.api()?),
            is_resumed: self.resume,
            auth: BTreeMap::new(),
            ids: Ids::new(),
            role_ids: Ids::new(),
            policies: Policies::default(),
            gate: Gate::default(),
            report: Report::default(),
        };
        let shared = migration
            .shared()
            .map_err(|error| Failure::Remote(format!("Error migrating: {error}")))?;
        if let Some(path) = shared {
            return Err(Failure::Local(format!(
                "{path} exists on both servers. Nothing was changed. Use -resume to overwrite items that exist on both."
            )));
        }
        let outcome = migration.run(cx);
        migration.report.print(cx)?;
        outcome.map_err(|error| {
            Failure::Remote(format!("Stopped: {error}\nLogins on the target can stay blocked until a run completes. Run it again with -resume."))
        })?;
        if migration.report.not_moved.is_empty() {
            Ok(())
        } else {
            Err(Failure::Quiet(INCOMPLETE))
        }
    }
}

struct Migration {
    source: Source,
    target: Server,
    is_resumed: bool,
    /// The source's auth methods that the target has too, by the source's accessor.
    auth: BTreeMap<String, Mount>,
    /// Of auth methods, entities, groups, aliases and MFA methods.
    ids: Ids,
    /// Of `aws` and `gcp` roles.
    role_ids: Ids,
    policies: Policies,
    gate: Gate,
    report: Report,
}

impl Migration {
    /// Something that both servers have and a new one does not, unless the run is resumed.
    fn shared(&mut self) -> Result<Option<String>, Error> {
        let there = mounts::all(|path| self.target.need(path))?;
        let source = mounts::all(|path| self.source.need(path))?;
        if self.is_resumed {
            return Ok(None);
        }
        for mount in source {
            if !mount.is_token_store() && there.iter().any(|other| other.path == mount.path) {
                return Ok(Some(mount.path));
            }
        }
        for folder in [
            policies::ACL,
            policies::PASSWORDS,
            "auth/token/roles/",
            "identity/entity/name/",
            "identity/group/name/",
            mfa::ENFORCEMENTS,
            "sys/quotas/lease-count/",
            "sys/quotas/rate-limit/",
        ] {
            let there: BTreeSet<String> = self
                .target
                .list(folder)?
                .iter()
                .map(|name| name.fold_case())
                .filter(|name| {
                    folder != policies::ACL || !matches!(name.as_str(), "root" | "default")
                })
                .collect();
            if there.is_empty() {
                continue;
            }
            let names = self.source.list(folder)?;
            if let Some(name) = names.iter().find(|name| there.contains(&name.fold_case())) {
                return Ok(Some(format!("{folder}{name}")));
            }
        }
        Ok(None)
    }

    fn run(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        cx.complain("Copying mounts, policies and identity");
        let (methods, engines): (Vec<Mount>, Vec<Mount>) =
            self.mounts()?.into_iter().partition(Mount::is_auth);
        for mount in &methods {
            self.read_role_ids(mount)?;
        }
        let policies = self.policy_names()?;
        // Before the policies, which refer to their IDs.
        let mut directory = self.identity()?;
        self.mfa_methods()?;
        self.copy_policies(policies)?;
        self.mfa_enforcements(&mut directory)?;
        self.check_sentinel()?;
        self.restrict(&directory)?;
        for mount in &methods {
            cx.complain(&format!("Copying {}", mount.path));
            self.auth_method(mount)?;
        }
        self.follow_role_ids(&directory)?;
        self.keep_extra_identities(&directory)?;
        for mount in &engines {
            cx.complain(&format!("Copying {}", mount.path));
            if mount.kind == "kv" {
                self.secrets(mount)?;
            } else {
                self.note(
                    &mount.path,
                    "enabled but empty: keys, roles and settings of this engine are not copied",
                );
            }
        }
        self.report_settings()?;
        // Last, because they apply to the migration's own requests.
        self.quotas()?;
        self.open_gate()
    }

    /// What is refused goes into the report and gives `None`; what is left as an error stops the run.
    fn attempt<T>(
        &mut self,
        path: &str,
        work: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        match work(self) {
            Err(Error::Refused(why)) => {
                self.note(path, &why);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Moves one thing and counts it; whether it is there now.
    fn step(
        &mut self,
        path: &str,
        work: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let before = self.target.writes;
        let is_there = self.attempt(path, work)?.is_some();
        let count = if self.target.writes == before {
            &mut self.report.unchanged
        } else {
            &mut self.report.copied
        };
        *count += u64::from(is_there);
        Ok(is_there)
    }

    /// Names in a folder of the source; `None` if it refuses to list them.
    fn names(&mut self, folder: &str) -> Result<Option<BTreeSet<String>>, Error> {
        self.attempt(folder, |this| this.source.list(folder))
    }

    /// A step for each path in a folder of the source, at any depth; whether all succeeded.
    fn each(
        &mut self,
        folder: &str,
        mut work: impl FnMut(&mut Self, &str) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let listing = walk(folder, |folder| self.source.list(folder))?;
        let mut is_complete = listing.refused.is_empty();
        for (path, why) in listing.refused {
            self.note(&path, &why);
        }
        for path in listing.paths {
            is_complete &= self.step(&path, |this| work(this, &path))?;
        }
        Ok(is_complete)
    }

    fn note(&mut self, path: &str, why: &str) {
        let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
        let reasons = self.report.not_moved.entry(path.to_owned()).or_default();
        if !reasons.contains(&why) {
            reasons.push(why);
        }
    }
}

#[derive(Default, Serialize)]
struct Report {
    copied: u64,
    unchanged: u64,
    /// Reasons by path.
    not_moved: BTreeMap<String, Vec<String>>,
    /// The roles, mappings and identities that a resumed run has found only on the target.
    kept: BTreeSet<String>,
}

impl Report {
    fn print(&self, cx: &mut Context<'_>) -> Result<(), Failure> {
        if cx.format != Format::Table {
            return cx.print(&output::structured(self, cx.format));
        }
        let Self {
            copied,
            unchanged,
            not_moved,
            kept,
        } = self;
        cx.print(&format!(
            "Copied: {copied}. Already present: {unchanged}. Not or partly migrated: {}.\n",
            not_moved.len()
        ))?;
        for (path, reasons) in not_moved {
            cx.print(&format!(
                "  {}: {}\n",
                path.escape_debug(),
                reasons.join("; ")
            ))?;
        }
        for item in kept {
            cx.print(&format!("Only on the target: {}\n", item.escape_debug()))?;
        }
        cx.print("Tokens, leases and cubbyholes are not migrated: clients must log in again.\n")
    }
}

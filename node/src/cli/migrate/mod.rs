//! `migrate`: copies mounts, policies, identity, auth roles and key-value secrets from a running Vault or OpenBao.
//!
//! Invariants
//! - The source is only read, with a token and TLS settings of its own: neither server sees the other's token.
//! - Nothing is kept on this machine. Each step compares both sides and writes what differs, so running it again resumes.
//! - What does not move is in the report, by path and reason; no secret's value is.

mod auth;
mod identity;
mod kv;
mod mounts;
mod server;
mod settings;

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use zeroize::Zeroizing;

use self::server::{Error, Server, Source};
use super::{
    Context, Failure,
    api::Api,
    options::{Run, ServerOptions},
    output::{self, Format},
};
use crate::{client::Proxies, config::Environment};

/// Exit code: it ran to its end, and something has not moved.
const INCOMPLETE: u8 = 3;

/// Lists of what is not copied, and what follows from that.
const LEFT_BEHIND: [(&str, &str); 8] = [
    (
        "identity/mfa/login-enforcement",
        "logins require NO MFA until this is configured again",
    ),
    ("identity/oidc/client", "register the client again"),
    ("identity/oidc/role", "create the role and its key again"),
    (
        "sys/namespaces",
        "migrate it separately, with -from-namespace",
    ),
    ("sys/policies/egp", "Sentinel policies are not enforced"),
    ("sys/policies/rgp", "Sentinel policies are not enforced"),
    ("sys/quotas/lease-count", "set the quota again"),
    ("sys/quotas/rate-limit", "set the quota again"),
];

/// `migrate`.
#[derive(Args)]
pub(crate) struct Migrate {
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
    /// Continue an earlier run. Items that exist on both servers are overwritten from the source.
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
            accessors: BTreeMap::new(),
            report: Report::default(),
        };
        let shared = migration
            .shared()
            .map_err(|error| Failure::Remote(format!("Error migrating: {error}")))?;
        if let Some(path) = shared.filter(|_| !self.resume) {
            return Err(Failure::Local(format!(
                "{path} exists on both servers. Nothing was changed. Use -resume to overwrite items that exist on both."
            )));
        }
        let outcome = migration.run(cx);
        migration.report.print(cx)?;
        outcome.map_err(|error| {
            Failure::Remote(format!("Stopped: {error}\nRun it again with -resume."))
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
    /// Of auth methods: the target's, by the source's.
    accessors: BTreeMap<String, String>,
    report: Report,
}

impl Migration {
    /// Something that both servers have, and a new one has not.
    fn shared(&mut self) -> Result<Option<String>, Error> {
        let there = mounts::all(|path| self.target.need(path))?;
        for mount in mounts::all(|path| self.source.need(path))? {
            if !mount.is_token_store() && there.iter().any(|other| other.path == mount.path) {
                return Ok(Some(mount.path));
            }
        }
        for folder in [
            settings::ACL,
            settings::PASSWORDS,
            "auth/token/roles/",
            identity::ENTITIES,
            identity::GROUPS,
        ] {
            let mut there = self.target.list(folder)?;
            there.retain(|name| {
                folder != settings::ACL || !matches!(name.as_str(), "root" | "default")
            });
            if !there.is_empty()
                && let Some(name) = self.source.list(folder)?.intersection(&there).next()
            {
                return Ok(Some(format!("{folder}{name}")));
            }
        }
        Ok(None)
    }

    fn run(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        cx.complain("Copying mounts, policies and identity");
        let mounts = self.mounts()?;
        // Before the roles: nobody logs in while what denies them something is missing.
        self.policies()?;
        self.identity()?;
        for mount in mounts {
            cx.complain(&format!("Copying {}", mount.path));
            match mount.kind.as_str() {
                _ if mount.is_auth() => self.auth_method(&mount)?,
                "kv" => self.secrets(&mount)?,
                _ => self.note(
                    &mount.path,
                    "enabled but empty: keys, roles and settings of this engine are not copied",
                ),
            }
        }
        for (folder, why) in LEFT_BEHIND {
            let folder = format!("{folder}/");
            for name in self.names(&folder)? {
                self.note(&format!("{folder}{name}"), why);
            }
        }
        let devices = self.attempt("sys/audit", |this| this.source.read("sys/audit"))?;
        for name in devices.flatten().unwrap_or_default().keys() {
            self.note(
                &format!("sys/audit/{name}"),
                "enable the audit device again",
            );
        }
        Ok(())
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

    /// Names in a folder of the source.
    fn names(&mut self, folder: &str) -> Result<Vec<String>, Error> {
        let names = self.attempt(folder, |this| this.source.list(folder))?;
        Ok(names.into_iter().flatten().collect())
    }

    /// A step for each path in a folder of the source, at any depth.
    fn each(
        &mut self,
        folder: &str,
        mut work: impl FnMut(&mut Self, &str) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut folders = vec![folder.to_owned()];
        while let Some(folder) = folders.pop() {
            for name in self.names(&folder)? {
                let path = format!("{folder}{name}");
                if matches!(name.trim_end_matches('/'), "" | "." | "..") {
                    self.note(&path, "this path cannot be addressed in a request");
                } else if name.ends_with('/') {
                    folders.push(path);
                } else {
                    self.step(&path, |this| work(this, &path))?;
                }
            }
        }
        Ok(())
    }

    fn note(&mut self, path: &str, why: &str) {
        let reasons = self.report.not_moved.entry(path.to_owned()).or_default();
        reasons.push(why.split_whitespace().collect::<Vec<_>>().join(" "));
    }
}

#[derive(Default, Serialize)]
struct Report {
    copied: u64,
    unchanged: u64,
    /// Reasons by path.
    not_moved: BTreeMap<String, Vec<String>>,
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
        cx.print("Tokens, leases and cubbyholes are not migrated: clients must log in again.\n")
    }
}

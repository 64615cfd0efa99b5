//! Quotas, which are copied, and the other settings of the server, which are reported.

use serde_json::{Value, json};

use super::{
    Error, Migration,
    mounts::{self, Mount},
    server::{Object, field},
    settings::{body, is_same},
};

const QUOTAS: [&str; 2] = ["sys/quotas/lease-count/", "sys/quotas/rate-limit/"];
const QUOTA_CONFIG: &str = "sys/quotas/config";
const SENTINEL: [&str; 2] = ["sys/policies/egp/", "sys/policies/rgp/"];

/// Lists of what is not copied: the folder, the name that every server has in it, and what to do.
#[rustfmt::skip]
const LEFT_BEHIND: [(&str, &str, &str); 10] = [
    ("identity/oidc/assignment/",              "allow_all", "create the assignment again"),
    ("identity/oidc/client/",                  "",          "register the client again"),
    ("identity/oidc/key/",                     "default",   "create the key again"),
    ("identity/oidc/provider/",                "default",   "create the provider again"),
    ("identity/oidc/role/",                    "",          "create the role and its key again"),
    ("identity/oidc/scope/",                   "",          "create the scope again"),
    ("sys/config/ui/headers/",                 "",          "set the header again"),
    ("sys/managed-keys/pkcs11/",               "",          "configure the managed key again"),
    ("sys/namespaces/",                        "",          "migrate it separately, with -from-namespace"),
    ("sys/storage/raft/snapshot-auto/config/", "",          "configure automatic snapshots again"),
];

/// Request headers that Vault audits without being configured to.
const AUDITED_BY_DEFAULT: [&str; 3] = ["correlation-id", "user-agent", "x-correlation-id"];

/// Settings that are not copied, with the values of a new server.
fn defaults() -> [(&'static str, Value); 5] {
    [
        ("identity/oidc/config", json!({"issuer": ""})),
        (
            "identity/oidc/key/default",
            json!({"algorithm": "RS256", "allowed_client_ids": ["*"], "rotation_period": 86_400, "verification_ttl": 86_400}),
        ),
        (
            "identity/oidc/provider/default",
            json!({"allowed_client_ids": ["*"], "scopes_supported": []}),
        ),
        ("sys/config/cors", json!({"enabled": false})),
        (
            "sys/rotate/config",
            json!({"enabled": true, "interval": 0, "max_operations": 3_865_470_566_u64}),
        ),
    ]
}

impl Migration {
    /// A Sentinel policy can deny any request, and Strongroom enforces none.
    pub(super) fn check_sentinel(&mut self) -> Result<(), Error> {
        for folder in SENTINEL {
            let names = self.names(folder)?;
            if names.is_none() {
                self.hold_all("Sentinel policies could not be listed");
            }
            for name in names.unwrap_or_default() {
                self.note(
                    &format!("{folder}{name}"),
                    "Sentinel policies are not enforced",
                );
                self.hold_all("the source has Sentinel policies");
            }
        }
        Ok(())
    }

    pub(super) fn quotas(&mut self) -> Result<(), Error> {
        let config = self.attempt(QUOTA_CONFIG, |this| this.source.read(QUOTA_CONFIG))?;
        // A namespace has no quotas.
        if let Some(config) = config.flatten()
            && self.target.read(QUOTA_CONFIG)?.is_some()
        {
            self.step(QUOTA_CONFIG, |this| this.put(QUOTA_CONFIG, config))?;
        }
        let there = mounts::all(|path| self.target.need(path))?;
        let absent: Vec<Mount> = mounts::all(|path| self.source.need(path))?
            .into_iter()
            .filter(|mount| !there.iter().any(|other| other.path == mount.path))
            .collect();
        for folder in QUOTAS {
            let names = self.names(folder)?;
            if names.is_none() {
                self.hold_all("quotas could not be listed");
            }
            for name in names.unwrap_or_default() {
                let path = format!("{folder}{name}");
                let mut scope = String::new();
                let is_copied = self.step(&path, |this| {
                    let quota = this.source.need(&path)?;
                    scope = field(&quota, "path")?;
                    this.quota(&path, quota)
                })?;
                if !is_copied {
                    self.hold_for_quota(&path, &scope, &absent)?;
                }
            }
        }
        Ok(())
    }

    fn quota(&mut self, path: &str, mut quota: Object) -> Result<(), Error> {
        for derived in ["counter", "name", "type"] {
            quota.remove(derived);
        }
        let scope: String = field(&quota, "path")?;
        let mut expected = quota.clone();
        // In a namespace, reads put its path in front.
        expected.remove("path");
        let is_copy = |there: &Object| {
            let other = there.get("path").and_then(Value::as_str);
            is_same(&expected, there) && other.unwrap_or_default().ends_with(&scope)
        };
        if self.target.read(path)?.as_ref().is_some_and(is_copy) {
            return Ok(());
        }
        self.write(path, body(&quota, &Object::new()))?;
        if is_copy(&self.target.need(path)?) {
            return Ok(());
        }
        Err(Error::Refused(
            "the target does not support all of its settings".to_owned(),
        ))
    }

    /// Holds back the logins that could exceed a quota that is missing.
    fn hold_for_quota(&mut self, path: &str, scope: &str, absent: &[Mount]) -> Result<(), Error> {
        let why = format!("{path} was not migrated");
        let mut mounts = self.auth.values().map(|mount| mount.path.clone());
        let own = mounts.find(|mount| scope.starts_with(mount.as_str()));
        if let Some(mount) = own {
            self.hold(&mount, &why);
            return Ok(());
        }
        let namespaces = self.names("sys/namespaces/")?.unwrap_or_default();
        let is_elsewhere = absent
            .iter()
            .map(|mount| &mount.path)
            .chain(&namespaces)
            .any(|prefix| scope.starts_with(prefix.as_str()));
        if !is_elsewhere {
            self.hold_all(&why);
        }
        Ok(())
    }

    pub(super) fn report_settings(&mut self) -> Result<(), Error> {
        for (folder, builtin, why) in LEFT_BEHIND {
            for name in self.names(folder)?.unwrap_or_default() {
                if name != builtin {
                    self.note(&format!("{folder}{name}"), why);
                }
            }
        }
        for (path, default) in defaults() {
            let shown = self.shown(path)?;
            let is_default = |default: &Object| shown.is_empty() || is_same(default, &shown);
            if !default.as_object().is_some_and(is_default) {
                self.note(path, "it differs from the default: set it again");
            }
        }
        for name in self.shown("sys/audit")?.keys() {
            self.note(
                &format!("sys/audit/{name}"),
                "enable the audit device again",
            );
        }
        let path = "sys/config/auditing/request-headers";
        let headers: Object = field(&self.shown(path)?, "headers")?;
        for (name, settings) in headers {
            let is_hashed = settings.get("hmac") == Some(&Value::Bool(true));
            if is_hashed || !AUDITED_BY_DEFAULT.contains(&name.as_str()) {
                self.note(path, &format!("configure the header {name} again"));
            }
        }
        Ok(())
    }

    /// What the source has at `path`; empty if it has nothing or refuses.
    fn shown(&mut self, path: &str) -> Result<Object, Error> {
        let shown = self.attempt(path, |this| this.source.read(path))?;
        Ok(shown.flatten().unwrap_or_default())
    }
}

//! Settings and roles of auth methods. What a server never shows (passwords, secret IDs, keys) is reported.
//!
//! A role is copied whole or not at all. Settings and mappings apply to logins with any role, so if one fails, the auth method is held back.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use strongroom_kit::case::Case as _;
use uuid::Uuid;

use super::{
    Error, Migration,
    mounts::Mount,
    policies::attached,
    server::{Object, field, walk},
    settings::is_unset,
};

/// Type, paths of settings, folders of mappings, and folders of roles.
type Method = (&'static str, Paths, Paths, Paths);
type Paths = &'static [&'static str];

#[rustfmt::skip]
const METHODS: [Method; 12] = [
    ("approle",    &[],                                   &[],                           &["role/"]),
    ("aws",        &["config/client", "config/identity"], &["config/sts/"],              &["role/"]),
    ("azure",      &["config"],                           &[],                           &["role/"]),
    ("cert",       &["config"],                           &[],                           &["certs/"]),
    ("gcp",        &["config"],                           &[],                           &["role/"]),
    ("github",     &["config"],                           &["map/teams/", "map/users/"], &[]),
    ("jwt",        &["config"],                           &[],                           &["role/"]),
    ("kubernetes", &["config"],                           &[],                           &["role/"]),
    ("ldap",       &["config"],                           &["groups/", "users/"],        &[]),
    ("oidc",       &["config"],                           &[],                           &["role/"]),
    ("token",      &[],                                   &[],                           &["roles/"]),
    ("userpass",   &[],                                   &[],                           &["users/"]),
];

/// Fields that are shown and not set, or are about the server itself.
const DERIVED: [&str; 6] = [
    "local_secret_ids",
    "name",
    "ocsp_cache_size",
    "role_id",
    "status",
    "token_reviewer_jwt_set",
];
/// A setting, and the secret that belongs to it.
const HIDDEN: [(&str, &str); 7] = [
    ("access_key", "secret_key"),
    ("binddn", "bindpass"),
    ("client_email", "credentials"),
    ("client_id", "client_secret"),
    ("client_tls_cert", "client_tls_key"),
    ("oidc_client_id", "oidc_client_secret"),
    ("token_reviewer_jwt_set", "token_reviewer_jwt"),
];
/// Parts of the `credentials` of `gcp`, which are shown and not set.
const CREDENTIALS: [&str; 4] = ["client_email", "client_id", "private_key_id", "project_id"];
/// Settings that Strongroom does not have and that restrict no login. They are left out and reported.
const DISPENSABLE: [&str; 12] = [
    "disable_automated_rotation",
    "google_certs_endpoint",
    "identity_token_audience",
    "identity_token_ttl",
    "oidc_disable_confirmation",
    "poll_interval",
    "role_arn",
    "rotation_period",
    "rotation_policy",
    "rotation_schedule",
    "rotation_window",
    "service_account_email",
];

fn method(kind: &str) -> Option<Method> {
    METHODS.into_iter().find(|(name, ..)| *name == kind)
}

pub(super) fn is_supported(kind: &str) -> bool {
    method(kind).is_some()
}

impl Migration {
    pub(super) fn auth_method(&mut self, mount: &Mount) -> Result<(), Error> {
        let (base, kind) = (mount.path.as_str(), mount.kind.as_str());
        let Some((_, settings, mappings, roles)) = method(kind) else {
            self.hold(base, "roles of this auth method are not copied");
            return Ok(());
        };
        if kind == "cert" {
            match self.check_revocations(base) {
                Err(Error::Refused(why)) => {
                    self.hold(base, &why);
                    return Ok(());
                }
                other => other?,
            }
        }
        for path in settings {
            let path = format!("{base}{path}");
            let is_copied = self.step(&path, |this| this.auth_settings(mount, &path))?;
            // Without a configuration, these two accept no login. One with a client secret has to be written by an operator.
            let needs_config = matches!(kind, "jwt" | "oidc");
            if !is_copied && (!needs_config || self.target.read(&path)?.is_some()) {
                self.hold(base, &format!("{path} was not fully migrated"));
            }
        }
        for folder in mappings {
            let folder = format!("{base}{folder}");
            self.keep_extra_roles(mount, &folder)?;
            let is_copied = self.each(&folder, |this, path| {
                let mapping = this.writable(path)?;
                this.policies.check(&mapping)?;
                this.put(path, mapping)
            })?;
            if !is_copied {
                self.hold(base, &format!("{folder} was not fully migrated"));
            }
        }
        for folder in roles {
            let folder = format!("{base}{folder}");
            self.keep_extra_roles(mount, &folder)?;
            self.each(&folder, |this, path| this.role(mount, path))?;
        }
        if kind == "aws" {
            self.report_aws(base)?;
        }
        self.read_role_ids(mount)
    }

    /// Reports the roles or mappings that only the target has. They may have been revoked on the source.
    fn keep_extra_roles(&mut self, mount: &Mount, folder: &str) -> Result<(), Error> {
        let base = &mount.path;
        if !self.is_resumed {
            return Ok(());
        }
        let source = walk(folder, |folder| self.source.list(folder))?;
        let target = walk(folder, |folder| self.target.list(folder))?;
        if !source.refused.is_empty() || !target.refused.is_empty() {
            self.hold(base, &format!("{folder} could not be listed"));
            return Ok(());
        }
        // The target may store a name in lowercase.
        let lowercase: BTreeSet<String> =
            source.paths.iter().map(|path| path.fold_case()).collect();
        for path in target.paths {
            if source.paths.contains(&path) || lowercase.contains(&path) {
                continue;
            }
            let create = path.replacen("/roles/", "/create/", 1);
            let mut rules = self.policies.rules.values().flatten();
            if !mount.is_token_store() || rules.any(|rule| rule.may_write(&create)) {
                self.hold(base, &format!("only the target has {path}"));
            }
            self.report.kept.insert(path);
        }
        Ok(())
    }

    /// The source's item, as it can be written to the target.
    fn writable(&mut self, path: &str) -> Result<Object, Error> {
        let shown = self.source.need(path)?;
        Ok(self.adapted(path, &shown))
    }

    fn adapted(&mut self, path: &str, shown: &Object) -> Object {
        let mut fields = shown.clone();
        let is_older = |name: &str| name != "type" && shown.contains_key(&format!("token_{name}"));
        fields.retain(|name, _| !DERIVED.contains(&name.as_str()) && !is_older(name));
        for name in DISPENSABLE {
            if fields.remove(name).is_some_and(|value| !is_unset(&value)) {
                self.note(path, &format!("{name} is not supported, and is left out"));
            }
        }
        self.detach_foreign(path, &mut fields);
        fields
    }

    fn auth_settings(&mut self, mount: &Mount, path: &str) -> Result<(), Error> {
        let Some(shown) = self.source.read(path)? else {
            return Ok(());
        };
        let is_set = |name: &str| shown.get(name).is_some_and(|value| !is_unset(value));
        let mut wanted = self.adapted(path, &shown);
        if mount.kind == "gcp" {
            wanted.retain(|name, _| !CREDENTIALS.contains(&name.as_str()));
        }
        wanted.remove("client_tls_cert");
        for (name, secret) in HIDDEN {
            if is_set(name) && (mount.kind != "gcp" || secret == "credentials") {
                self.note(path, &format!("{secret} cannot be read: set it again"));
            }
        }
        // Without `bindpass`, searches run as the user, who may not see a group that denies access. A `binddn` on the target shows that
        // an operator has set both.
        if is_set("binddn") && (is_set("groupdn") || is_set("use_token_groups")) {
            let there = self.target.read(path)?.unwrap_or_default();
            if field::<String>(&there, "binddn")?.is_empty() {
                wanted.remove("binddn");
                let why = format!("write binddn and bindpass to {path}, then run -resume");
                self.hold(&mount.path, &why);
            }
        }
        self.policies.check(&wanted)?;
        self.put(path, wanted)
    }

    /// Roles without the CRLs would admit revoked certificates.
    fn check_revocations(&mut self, base: &str) -> Result<(), Error> {
        let folder = format!("{base}crls/");
        for name in self.source.list(&folder)? {
            let path = format!("{folder}{name}");
            let revoked: Object = field(&self.source.need(&path)?, "serials")?;
            let is_current = match self.target.read(&path)? {
                Some(there) => {
                    let there: Object = field(&there, "serials")?;
                    revoked.keys().all(|serial| there.contains_key(serial))
                }
                None => false,
            };
            if !is_current {
                return Err(Error::Refused(format!(
                    "CRLs cannot be read: write {path} again, then -resume copies the roles"
                )));
            }
        }
        Ok(())
    }

    fn role(&mut self, mount: &Mount, path: &str) -> Result<(), Error> {
        let is_new = self.target.read(path)?.is_none();
        let outcome = self.copy_role(mount, path);
        if matches!(outcome, Err(Error::Refused(_))) {
            if is_new {
                self.withdraw(path)?;
            } else if mount.kind == "approle" && self.is_replacement(path)? {
                self.note(
                    path,
                    "the target's role of this name has another role ID, and is kept",
                );
            } else {
                let why = format!("the target has {path}, which was not fully migrated");
                self.hold(&mount.path, &why);
            }
        }
        outcome
    }

    /// Whether the target has an AppRole role here that the source's clients cannot log in to, such as one that an operator has created.
    fn is_replacement(&mut self, path: &str) -> Result<bool, Error> {
        let path = format!("{path}/role-id");
        match (self.source.read(&path), self.target.read(&path)) {
            (Err(Error::Away(why)), _) | (_, Err(Error::Away(why))) => Err(Error::Away(why)),
            (Ok(Some(old)), Ok(Some(new))) => Ok(old != new),
            _ => Ok(false),
        }
    }

    fn copy_role(&mut self, mount: &Mount, path: &str) -> Result<(), Error> {
        let role = self.writable(path)?;
        self.policies.check(&role)?;
        match mount.kind.as_str() {
            "approle" => self.app_role(path, role),
            "userpass" => self.user(path, role),
            "aws" if role.get("auth_type").is_some_and(|kind| kind == "ec2") => {
                let folder = format!("{}identity-accesslist/", mount.path);
                if !self.source.list(&folder)?.is_empty() {
                    return Err(Error::Refused(format!(
                        "the nonces in {folder} cannot be copied, so an instance's identity document could be used again"
                    )));
                }
                if role.get("role_tag").is_some_and(|tag| !is_unset(tag)) {
                    self.note(
                        path,
                        "the key of its role tags cannot be read: create new tags",
                    );
                }
                self.put_whole(path, role)
            }
            _ => self.put_whole(path, role),
        }
    }

    fn app_role(&mut self, path: &str, role: Object) -> Result<(), Error> {
        let id_path = format!("{path}/role-id");
        let id = self.source.need(&id_path)?;
        self.put_whole(path, role)?;
        self.put(&id_path, id)?;
        let listed = self.names(&format!("{path}/secret-id"))?;
        if listed.is_some_and(|accessors| !accessors.is_empty()) {
            self.note(path, "secret IDs cannot be read: generate new ones, or register the existing ones with custom-secret-id");
        }
        Ok(())
    }

    fn user(&mut self, path: &str, settings: Object) -> Result<(), Error> {
        self.note(path, "the password cannot be read: set a new one");
        if self.target.read(path)?.is_none() {
            // One that nobody knows.
            self.write(path, json!({"password": Uuid::new_v4().to_string()}))?;
        }
        self.put(path, settings)
    }

    fn report_aws(&mut self, base: &str) -> Result<(), Error> {
        let certificates = self.names(&format!("{base}config/certificates"))?;
        for name in certificates.unwrap_or_default() {
            let path = format!("{base}config/certificate/{name}");
            self.note(&path, "register the certificate again");
        }
        for list in ["identity-accesslist", "roletag-denylist"] {
            let path = format!("{base}config/tidy/{list}");
            let settings = self.attempt(&path, |this| this.source.read(&path))?;
            if let Some(settings) = settings.flatten() {
                self.step(&path, |this| this.put(&path, settings))?;
            }
        }
        Ok(())
    }

    /// Learns the target's IDs of `aws` and `gcp` roles. By default, they are the alias names of those logins.
    pub(super) fn read_role_ids(&mut self, mount: &Mount) -> Result<(), Error> {
        if !mount.is_auth() || !matches!(mount.kind.as_str(), "aws" | "gcp") {
            return Ok(());
        }
        let folder = format!("{}role/", mount.path);
        for name in self.names(&folder)?.unwrap_or_default() {
            let path = format!("{folder}{name}");
            let Some(there) = self.target.read(&path)? else {
                continue;
            };
            let role = self.attempt(&path, |this| this.source.need(&path))?;
            let old = role.as_ref().and_then(|role| role.get("role_id"));
            match old.and_then(Value::as_str) {
                Some(old) => {
                    self.role_ids
                        .insert(old.to_owned(), field(&there, "role_id")?);
                }
                None => self.hold(&mount.path, &format!("the ID of {path} could not be read")),
            }
        }
        Ok(())
    }

    /// The policies that a login can get from the source's auth method with this accessor.
    pub(super) fn policies_of_roles(&mut self, accessor: &str) -> Result<BTreeSet<String>, Error> {
        let mut policies = BTreeSet::new();
        let Some(mount) = self.auth.get(accessor).cloned() else {
            return Ok(policies);
        };
        let Some((_, settings, mappings, roles)) = method(&mount.kind) else {
            return Ok(policies);
        };
        let at = |path: &str| format!("{}{path}", mount.path);
        let mut paths: Vec<String> = settings.iter().copied().map(at).collect();
        for folder in mappings.iter().chain(roles) {
            paths.extend(walk(&at(folder), |folder| self.source.list(folder))?.paths);
        }
        for path in paths {
            // What cannot be read is not copied either.
            let item = self.attempt(&path, |this| this.source.read(&path))?;
            policies.extend(attached(&item.flatten().unwrap_or_default()));
        }
        Ok(policies)
    }
}

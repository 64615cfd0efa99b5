//! Settings and roles of auth methods. What a server never shows (passwords, secret ids, keys) is reported.

use serde_json::json;
use uuid::Uuid;

use super::{
    Error, Migration,
    mounts::Mount,
    server::{Object, field},
};

/// By type: paths of settings, and folders of roles.
#[rustfmt::skip]
const METHODS: [(&str, &[&str], &[&str]); 12] = [
    ("approle",    &[],                                   &["role/"]),
    ("aws",        &["config/client", "config/identity"], &["config/sts/", "role/"]),
    ("azure",      &["config"],                           &["role/"]),
    ("cert",       &["config"],                           &["certs/"]),
    ("gcp",        &["config"],                           &["role/"]),
    ("github",     &["config"],                           &["map/teams/", "map/users/"]),
    ("jwt",        &["config"],                           &["role/"]),
    ("kubernetes", &["config"],                           &["role/"]),
    ("ldap",       &["config"],                           &["groups/", "users/"]),
    ("oidc",       &["config"],                           &["role/"]),
    ("token",      &[],                                   &["roles/"]),
    ("userpass",   &[],                                   &["users/"]),
];

/// Fields that are shown and not set, or are about the server itself.
const DERIVED: [&str; 4] = ["name", "ocsp_cache_size", "role_id", "status"];
/// A setting, and the secret that belongs to it.
const HIDDEN: [(&str, &str); 3] = [
    ("access_key", "secret_key"),
    ("binddn", "bindpass"),
    ("oidc_client_id", "oidc_client_secret"),
];

impl Migration {
    pub(super) fn auth_method(&mut self, mount: &Mount) -> Result<(), Error> {
        let Mount {
            path: base, kind, ..
        } = mount;
        let Some((_, settings, folders)) = METHODS.iter().find(|(name, ..)| name == kind) else {
            self.note(
                base,
                "enabled but empty: roles of this method are not copied",
            );
            return Ok(());
        };
        for path in *settings {
            let path = format!("{base}{path}");
            self.step(&path, |this| this.auth_settings(&path))?;
        }
        if kind == "cert"
            && self
                .attempt(base, |this| this.check_revocations(base))?
                .is_none()
        {
            return Ok(());
        }
        for folder in *folders {
            self.each(&format!("{base}{folder}"), |this, path| {
                let role = writable(&this.source.need(path)?);
                match kind.as_str() {
                    "approle" => this.app_role(path, role),
                    "userpass" => this.user(path, role),
                    "aws" if role.get("auth_type").is_some_and(|kind| kind == "ec2") => {
                        this.note(path, "certificates, the identity access list and role tags are not copied: see docs/auth/aws.md");
                        this.put_whole(path, role)
                    }
                    _ => this.put_whole(path, role),
                }
            })?;
        }
        Ok(())
    }

    fn auth_settings(&mut self, path: &str) -> Result<(), Error> {
        let Some(settings) = self.source.read(path)? else {
            return Ok(());
        };
        for (name, secret) in HIDDEN {
            if !field::<String>(&settings, name)?.is_empty() {
                self.note(path, &format!("{secret} cannot be read: set it again"));
            }
        }
        self.put(path, writable(&settings))
    }

    /// Roles without the lists would let revoked certificates in.
    fn check_revocations(&mut self, base: &str) -> Result<(), Error> {
        let folder = format!("{base}crls/");
        match self
            .source
            .list(&folder)?
            .difference(&self.target.list(&folder)?)
            .next()
        {
            Some(name) => Err(Error::Refused(format!(
                "CRLs cannot be read: write {folder}{name} again, then -resume copies the roles"
            ))),
            None => Ok(()),
        }
    }

    fn app_role(&mut self, path: &str, mut role: Object) -> Result<(), Error> {
        // It is about replication between clusters, and cannot be written twice.
        role.remove("local_secret_ids");
        self.put_whole(path, role)?;
        let id_path = format!("{path}/role-id");
        let id = self.source.need(&id_path)?;
        self.put(&id_path, id)?;
        if !self.source.list(&format!("{path}/secret-id"))?.is_empty() {
            self.note(path, "secret IDs cannot be read: generate new ones, or register the existing ones with custom-secret-id");
        }
        Ok(())
    }

    fn user(&mut self, path: &str, settings: Object) -> Result<(), Error> {
        self.note(path, "the password cannot be read: set a new one");
        if self.target.read(path)?.is_none() {
            // One that nobody knows.
            self.target
                .write(path, json!({"password": Uuid::new_v4().to_string()}))?;
        }
        self.put_whole(path, settings)
    }
}

/// Without what is derived, and without older names of `token_*` fields.
fn writable(shown: &Object) -> Object {
    let mut fields = shown.clone();
    let is_older = |name: &str| name != "type" && shown.contains_key(&format!("token_{name}"));
    fields.retain(|name, _| !DERIVED.contains(&name.as_str()) && !is_older(name));
    fields
}

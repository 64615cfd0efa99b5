//! Secrets engines and auth methods: enabled at the same paths, and tuned alike.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Error, Migration,
    server::{Object, field, pick},
};

/// What is copied of a mount's tuning, besides the lockout of users.
const TUNING: [&str; 9] = [
    "allowed_response_headers",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "default_lease_ttl",
    "description",
    "listing_visibility",
    "max_lease_ttl",
    "passthrough_request_headers",
    "token_type",
];
const LOCKOUT: [&str; 4] = [
    "user_lockout_counter_reset_duration",
    "user_lockout_disable",
    "user_lockout_duration",
    "user_lockout_threshold",
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Mount {
    /// As `kv/` or `auth/approle/`.
    #[serde(skip)]
    pub(super) path: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    accessor: String,
    options: Value,
    local: bool,
    seal_wrap: bool,
}

impl Mount {
    pub(super) fn is_auth(&self) -> bool {
        self.path.starts_with("auth/")
    }

    pub(super) fn is_token_store(&self) -> bool {
        self.path == "auth/token/"
    }

    pub(super) fn is_versioned(&self) -> bool {
        self.options
            .get("version")
            .is_some_and(|version| version == "2")
    }

    /// Where it is enabled.
    fn entry(&self) -> String {
        let table = if self.is_auth() { "sys" } else { "sys/mounts" };
        format!("{table}/{}", self.path.trim_end_matches('/'))
    }
}

/// All auth methods, and the engines that somebody has enabled.
pub(super) fn all(
    mut read: impl FnMut(&str) -> Result<Object, Error>,
) -> Result<Vec<Mount>, Error> {
    let mut all = Vec::new();
    for (table, prefix) in [("sys/auth", "auth/"), ("sys/mounts", "")] {
        let table = read(table)?;
        for path in table.keys() {
            let mount: Mount = field(&table, path)?;
            let kind = match mount.kind.trim_start_matches("ns_") {
                "system" | "cubbyhole" | "identity" | "agent_registry" => continue,
                "generic" => "kv".to_owned(),
                kind => kind.to_owned(),
            };
            all.push(Mount {
                path: format!("{prefix}{path}"),
                kind,
                ..mount
            });
        }
    }
    Ok(all)
}

impl Migration {
    /// Gives the source's mounts that the target has now.
    pub(super) fn mounts(&mut self) -> Result<Vec<Mount>, Error> {
        let there = all(|path| self.target.need(path))?;
        let mut moved = Vec::new();
        for mount in all(|path| self.source.need(path))? {
            let other = there.iter().find(|other| other.path == mount.path);
            if self.step(&mount.path, |this| this.mount(&mount, other))? {
                moved.push(mount);
            }
        }
        for new in all(|path| self.target.need(path))? {
            if let Some(old) = moved
                .iter()
                .find(|old| old.is_auth() && old.path == new.path)
            {
                self.accessors.insert(old.accessor.clone(), new.accessor);
            }
        }
        Ok(moved)
    }

    fn mount(&mut self, mount: &Mount, there: Option<&Mount>) -> Result<(), Error> {
        match there {
            Some(there)
                if there.kind == mount.kind && there.is_versioned() == mount.is_versioned() => {}
            Some(_) => {
                return Err(Error::Refused(
                    "the target has a mount of a different type at this path".to_owned(),
                ));
            }
            None => {
                let Mount {
                    kind,
                    options,
                    local,
                    seal_wrap,
                    ..
                } = mount;
                let body = json!({"type": kind, "options": options, "local": local, "seal_wrap": seal_wrap});
                self.target.write(&mount.entry(), body)?;
            }
        }
        // Here lifetimes are those in force, which may come from the source's configuration file.
        let path = format!("{}/tune", mount.entry());
        let mut tuning = self.source.need(&path)?;
        // The server's default is shown even where the mount's maximum cuts it short.
        if field::<u64>(&tuning, "default_lease_ttl")? > field::<u64>(&tuning, "max_lease_ttl")? {
            tuning.remove("default_lease_ttl");
        }
        self.put(&path, pick(&tuning, &TUNING))?;
        let lockout = pick(&tuning, &LOCKOUT);
        if lockout.is_empty() || super::settings::is_same(&lockout, &self.target.need(&path)?) {
            return Ok(());
        }
        let lockout: Object = lockout
            .into_iter()
            .map(|(name, value)| (name.replace("user_", ""), value))
            .collect();
        self.target
            .write(&path, json!({"user_lockout_config": lockout}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_engines_are_left_out() {
        let engines = json!({"agent-registry/": {"type": "agent_registry"}, "kv/": {"type": "kv"}});
        let engines = engines.as_object().unwrap();
        let read = |table: &str| {
            Ok(if table == "sys/mounts" {
                engines.clone()
            } else {
                Object::new()
            })
        };
        let paths: Vec<_> = all(read)
            .unwrap()
            .into_iter()
            .map(|mount| mount.path)
            .collect();
        assert_eq!(paths, ["kv/"]);
    }
}

//! Secrets engines and auth methods: enabled at the same paths, and tuned alike.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Error, Migration,
    server::{Object, field, pick},
    settings::{is_same, is_unset},
};

pub(super) const TOKEN_STORE: &str = "auth/token/";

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
/// Lists of the tuning that reads omit when they are empty.
const LISTS: [&str; 4] = [
    "allowed_response_headers",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "passthrough_request_headers",
];
/// Tuning that is copied with the mount, or is about the server itself.
const NOT_TUNED: [&str; 3] = ["force_no_cache", "options", "seal_wrap"];
const LOCKOUT: [&str; 4] = [
    "user_lockout_counter_reset_duration",
    "user_lockout_disable",
    "user_lockout_duration",
    "user_lockout_threshold",
];

#[derive(Clone, Default, Deserialize)]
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
        self.path == TOKEN_STORE
    }

    pub(super) fn is_versioned(&self) -> bool {
        self.options
            .get("version")
            .is_some_and(|version| version == "2")
    }

    /// Whether `other`, on the other server, has the same path and type.
    fn matches(&self, other: &Self) -> bool {
        self.path == other.path
            && self.kind == other.kind
            && self.is_versioned() == other.is_versioned()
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
        let source = all(|path| self.source.need(path))?;
        let there = all(|path| self.target.need(path))?;
        let blocked = self.blocked()?;
        for other in there.iter().filter(|other| other.is_auth()) {
            if source.iter().any(|mount| mount.matches(other)) {
                self.gate.cover(&other.path, &other.accessor);
            } else if blocked.contains(&other.accessor) {
                self.gate.cover(&other.path, &other.accessor);
                self.hold(&other.path, "the source no longer has it: disable it");
            } else if self.is_resumed {
                self.note(
                    &other.path,
                    "only the target has it: disable it if it was disabled on the source",
                );
            }
        }
        let mut moved = Vec::new();
        for mount in &source {
            let other = there.iter().find(|other| other.path == mount.path);
            if self.step(&mount.path, |this| this.mount(mount, other))? {
                moved.push(mount.clone());
            }
        }
        let mut untuned = Vec::new();
        for new in all(|path| self.target.need(path))? {
            let Some(old) = source.iter().find(|old| old.is_auth() && old.matches(&new)) else {
                continue;
            };
            self.gate.cover(&new.path, &new.accessor);
            self.ids.insert(old.accessor.clone(), new.accessor);
            self.auth.insert(old.accessor.clone(), old.clone());
            if !moved.iter().any(|mount| mount.path == old.path) {
                untuned.push(&old.path);
            }
        }
        // After the loop: holding back the token store needs all the others.
        for path in untuned {
            let why = format!("the tuning of {path} was not fully migrated");
            self.hold(path, &why);
        }
        Ok(moved)
    }

    /// Keeps encryption from creating a new key under the name of one that is not restored yet.
    fn disable_upsert(&mut self, base: &str, is_new: bool) -> Result<(), Error> {
        let (keys, config) = (format!("{base}keys/"), format!("{base}config/keys"));
        if !is_new {
            let there = self.target.list(&keys)?;
            let has_all = self
                .names(&keys)?
                .is_some_and(|keys| keys.is_subset(&there));
            let shown = self.attempt(&config, |this| this.source.need(&config))?;
            let is_disabled = shown.map_or(Ok(true), |shown| field(&shown, "disable_upsert"))?;
            if has_all && !is_disabled {
                return Ok(());
            }
        }
        let wanted = Object::from_iter([("disable_upsert".to_owned(), Value::Bool(true))]);
        self.put(&config, wanted)?;
        self.note(
            base,
            &format!(
                "disable_upsert is set in {config}, so that encryption creates no new key under an old name"
            ),
        );
        Ok(())
    }

    fn mount(&mut self, mount: &Mount, there: Option<&Mount>) -> Result<(), Error> {
        match there {
            Some(there) if mount.matches(there) => {}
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
                self.write(&mount.entry(), body)?;
            }
        }
        if mount.kind == "transit" {
            // A failure stops the run, so that logins stay blocked.
            self.disable_upsert(&mount.path, there.is_none())
                .map_err(|error| {
                    Error::Away(format!("{}config/keys was not set: {error}", mount.path))
                })?;
        }
        // Here lifetimes are those in force, which may come from the source's configuration file.
        let path = format!("{}/tune", mount.entry());
        let mut tuning = self.source.need(&path)?;
        // The server's default is shown even where the mount's maximum cuts it short.
        if field::<u64>(&tuning, "default_lease_ttl")? > field::<u64>(&tuning, "max_lease_ttl")? {
            tuning.remove("default_lease_ttl");
        }
        // OpenBao shows this for a namespace's token store, and it cannot be written.
        if field::<String>(&tuning, "token_type")? == "default" {
            tuning.insert("token_type".to_owned(), "default-service".into());
        }
        for name in LISTS {
            tuning.entry(name).or_insert(Value::Null);
        }
        for (name, value) in &tuning {
            let name = name.as_str();
            let is_known =
                TUNING.contains(&name) || LOCKOUT.contains(&name) || NOT_TUNED.contains(&name);
            if !is_known && !is_unset(value) {
                self.note(&path, &format!("{name} is not copied"));
            }
        }
        self.put(&path, pick(&tuning, &TUNING))?;
        let lockout = pick(&tuning, &LOCKOUT);
        if lockout.is_empty() || is_same(&lockout, &self.target.need(&path)?) {
            return Ok(());
        }
        let sent: Object = lockout
            .iter()
            .map(|(name, value)| (name.replace("user_", ""), value.clone()))
            .collect();
        self.write(&path, json!({"user_lockout_config": sent}))?;
        if is_same(&lockout, &self.target.need(&path)?) {
            return Ok(());
        }
        Err(Error::Refused(
            "the target does not support its user lockout settings".to_owned(),
        ))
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

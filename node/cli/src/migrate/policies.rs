//! ACL and password policies, and what becomes of references to a policy that differs on the target.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use strongroom_kit::{case::Case as _, glob};

use super::{
    Error, Migration,
    rules::{self, Rule},
    server::{Object, field, pick},
};

pub(super) const ACL: &str = "sys/policies/acl/";
pub(super) const PASSWORDS: &str = "sys/policies/password/";

/// Fields that attach policies to a login or an identity. `value` is that of a GitHub mapping.
const ATTACHING: [&str; 3] = ["policies", "token_policies", "value"];

/// By name, in lowercase.
#[derive(Default)]
pub(super) struct Policies {
    /// The source's rules.
    pub(super) rules: BTreeMap<String, Vec<Rule>>,
    /// Those that are missing on the target, or restrict less there. Nobody may get a token that should have one of them.
    incomplete: BTreeSet<String>,
    /// Those that only the target has. On the source, their names grant nothing.
    foreign: BTreeSet<String>,
}

impl Policies {
    /// Fails if a role, mapping, entity or group attaches an incomplete policy, or a token role allows an incomplete or foreign one.
    pub(super) fn check(&self, item: &Object) -> Result<(), Error> {
        let allowed = names(item, "allowed_policies");
        let patterns = names(item, "allowed_policies_glob");
        let is_allowed =
            |name: &String| allowed.contains(name) || glob::any_matches(&patterns, name);
        let attached = attached(item);
        let mut incomplete = self.incomplete.iter();
        if let Some(name) = incomplete.find(|name| attached.contains(*name) || is_allowed(name)) {
            return Err(Error::Refused(format!(
                "its policy {name:?} was not fully migrated"
            )));
        }
        match self.foreign.iter().find(|name| is_allowed(name)) {
            Some(name) => Err(Error::Refused(format!(
                "it allows the policy {name:?}, which only the target has"
            ))),
            None => Ok(()),
        }
    }
}

/// The policies that a role, mapping, entity or group attaches.
pub(super) fn attached(item: &Object) -> BTreeSet<String> {
    ATTACHING.iter().flat_map(|key| names(item, key)).collect()
}

/// The policy names in a list or a comma-separated string, as servers look them up.
fn names(item: &Object, key: &str) -> Vec<String> {
    let names: Vec<&str> = match item.get(key) {
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(names)) => names.split(',').collect(),
        _ => Vec::new(),
    };
    let names = names.into_iter().map(|name| name.trim().fold_case());
    names.filter(|name| !name.is_empty()).collect()
}

/// Whether it is Vault 2.0's `default-ceiling`, which serves its agent registry. One that an operator has extended is copied.
fn is_builtin_ceiling(name: &str, rules: &[Rule]) -> bool {
    let is_builtin = |rule: &Rule| {
        rule.path.starts_with("agent-registry/")
            || matches!(
                rule.path.as_str(),
                "policy/default" | "policy/default-ceiling"
            )
    };
    name == "default-ceiling" && rules.iter().all(is_builtin)
}

impl Migration {
    /// Lists the source's ACL policies, and finds those that only the target has.
    pub(super) fn policy_names(&mut self) -> Result<BTreeSet<String>, Error> {
        let Some(mut names) = self.names(ACL)? else {
            self.hold_all("policies could not be listed");
            return Ok(BTreeSet::new());
        };
        let mut foreign = self.target.list(ACL)?;
        foreign.retain(|name| name != "root" && !names.contains(name));
        self.policies.foreign = foreign;
        names.remove("root");
        Ok(names)
    }

    /// Removes the names of policies that only the target has from what `item` attaches.
    pub(super) fn detach_foreign(&mut self, path: &str, item: &mut Object) {
        for key in ATTACHING {
            let (foreign, own): (Vec<String>, Vec<String>) = names(item, key)
                .into_iter()
                .partition(|name| self.policies.foreign.contains(name));
            for name in &foreign {
                self.note(
                    path,
                    &format!("the policy {name:?} is not attached, because only the target has it"),
                );
            }
            match item.get_mut(key) {
                Some(Value::Array(list)) => *list = own.into_iter().map(Value::from).collect(),
                Some(Value::String(text)) if !foreign.is_empty() => *text = own.join(","),
                _ => {}
            }
        }
    }

    pub(super) fn copy_policies(&mut self, names: BTreeSet<String>) -> Result<(), Error> {
        self.each(PASSWORDS, |this, path| {
            let policy = this.source.need(path)?;
            this.put(path, pick(&policy, &["policy"]))
        })?;
        for name in names {
            let path = format!("{ACL}{name}");
            if !self.step(&path, |this| this.policy(&path, &name))? {
                if name == "default" {
                    self.hold_all("the default policy was not fully migrated");
                }
                self.policies.incomplete.insert(name.fold_case());
            }
        }
        Ok(())
    }

    fn policy(&mut self, path: &str, name: &str) -> Result<(), Error> {
        let mut policy = self.source.need(path)?;
        let text: String = field(&policy, "policy")?;
        let unreadable = || Error::Refused("its text could not be parsed".to_owned());
        let original = rules::parse(&text).ok_or_else(unreadable)?;
        if is_builtin_ceiling(name, &original) {
            return Ok(());
        }
        let text = rules::translate(&text, &original, &self.ids);
        let rules = rules::parse(&text).ok_or_else(unreadable)?;
        self.policies.rules.insert(name.fold_case(), original);
        for derived in ["name", "modified", "version", "cas_required"] {
            policy.remove(derived);
        }
        policy.insert("policy".to_owned(), text.into());
        self.put_whole(path, policy)?;
        for rule in &rules {
            if !rule.is_displaced(&self.ids) {
                continue;
            }
            let why = format!(
                "the rule for {:?} depends on entity, alias or group IDs, which differ on the target",
                rule.path
            );
            if rule.restricts(&rules) {
                return Err(Error::Refused(format!("{why}, and it restricts access")));
            }
            self.note(path, &why);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_vaults_own_ceiling_is_ignored() {
        let own = r#"path "agent-registry/registration/entity_id/{{identity.entity.id}}" { capabilities = ["read"] }
                     path "policy/default" { capabilities = ["read"] }"#;
        let extended = format!("{own}\npath \"kv/*\" {{ capabilities = [\"deny\"] }}");
        let (own, extended) = (rules::parse(own).unwrap(), rules::parse(&extended).unwrap());
        assert!(is_builtin_ceiling("default-ceiling", &own));
        assert!(!is_builtin_ceiling("default-ceiling", &extended));
        assert!(!is_builtin_ceiling("other", &own));
    }
}

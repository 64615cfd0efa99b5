//! Objects that are copied unchanged: policies, roles, settings.
//!
//! Servers ignore fields that they do not know, and such a field may be a restriction. So what was written is read back, and a role that has
//! lost something is removed again.

use serde_json::{Value, json};
use strongroom_kit::hcl;

use super::{
    Error, Migration,
    server::{Object, field, pick},
};

pub(super) const ACL: &str = "sys/policies/acl/";
pub(super) const PASSWORDS: &str = "sys/policies/password/";

/// Whether it is Vault 2.0's `default-ceiling`, which serves its agent registry. One that an operator has extended is copied.
fn is_builtin_ceiling(path: &str, text: &str) -> bool {
    let is_builtin = |path: &str| {
        path.starts_with("agent-registry/")
            || matches!(path, "policy/default" | "policy/default-ceiling")
    };
    path.strip_prefix(ACL) == Some("default-ceiling")
        && hcl::parse(text).is_ok_and(|items| {
            let rules = hcl::labelled(&items, "path");
            rules.is_ok_and(|rules| rules.iter().all(|(rule, _)| is_builtin(&rule.name)))
        })
}

impl Migration {
    pub(super) fn policies(&mut self) -> Result<(), Error> {
        self.each(PASSWORDS, |this, path| {
            let policy = this.source.need(path)?;
            this.put(path, pick(&policy, &["policy"]))
        })?;
        self.each(ACL, |this, path| {
            if path.strip_prefix(ACL) == Some("root") {
                return Ok(());
            }
            let mut policy = this.source.need(path)?;
            if is_builtin_ceiling(path, &field::<String>(&policy, "policy")?) {
                return Ok(());
            }
            policy.retain(|name, _| {
                !matches!(
                    name.as_str(),
                    "name" | "modified" | "version" | "cas_required"
                )
            });
            let mut text: String = field(&policy, "policy")?;
            for (old, new) in &this.accessors {
                text = text.replace(&format!(".aliases.{old}."), &format!(".aliases.{new}."));
            }
            // The policy `default` names the entity's own id, in paths that change with it.
            let names_id = |line: &str| {
                let is_id = line.contains("identity.groups.ids.")
                    || line.replace(' ', "").contains(".id}}");
                is_id && !line.contains("\"identity/entity/id/")
            };
            if text.lines().any(names_id) {
                this.note(
                    path,
                    "its templates use entity, alias or group IDs, which differ on the target",
                );
            }
            policy.insert("policy".to_owned(), text.into());
            this.put_whole(path, policy)
        })
    }

    /// Makes these fields at `path` as they are `wanted`; fails if the target has not taken them all.
    pub(super) fn put(&mut self, path: &str, wanted: Object) -> Result<(), Error> {
        let there = self.target.read(path)?;
        if there.as_ref().is_some_and(|there| is_same(&wanted, there)) {
            return Ok(());
        }
        self.target
            .write(path, body(&wanted, &there.unwrap_or_default()))?;
        let there = self.target.need(path)?;
        all_kept(&wanted, |name, value| {
            there.get(name).is_some_and(|other| agree(value, other))
        })
    }

    /// The same for what gives rights: whole or not at all. One that an operator has made instead stays as it is.
    pub(super) fn put_whole(&mut self, path: &str, wanted: Object) -> Result<(), Error> {
        let Some(before) = self.target.read(path)? else {
            let outcome = self.put(path, wanted);
            if outcome.is_err() {
                self.target.delete(path)?;
            }
            return outcome;
        };
        all_kept(&wanted, |name, _| before.contains_key(name)).map_err(|why| {
            Error::Refused(format!(
                "{why}, and already has an item of this name without those settings: check or delete it"
            ))
        })?;
        self.put(path, wanted)
    }
}

/// Whether all that is `wanted` is so `there`.
pub(super) fn is_same(wanted: &Object, there: &Object) -> bool {
    wanted
        .iter()
        .all(|(name, value)| agree(value, there.get(name).unwrap_or(&Value::Null)))
}

/// What to send. In version 0.1.0, `null` would leave a list as it is `there`.
pub(super) fn body(wanted: &Object, there: &Object) -> Object {
    let sent = |(name, value): (&String, &Value)| {
        let value = match (value, there.get(name)) {
            (Value::Null, Some(Value::Array(_))) => json!([]),
            (Value::Null, Some(Value::Object(_))) => json!({}),
            (Value::Null, _) => return None,
            _ => value.clone(),
        };
        Some((name.clone(), value))
    };
    wanted.iter().filter_map(sent).collect()
}

fn all_kept(wanted: &Object, is_kept: impl Fn(&str, &Value) -> bool) -> Result<(), Error> {
    let lost = wanted
        .iter()
        .filter(|(name, value)| !is_unset(value) && !is_kept(name, value));
    let lost: Vec<_> = lost.map(|(name, _)| name.as_str()).collect();
    if lost.is_empty() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the target does not support {}",
        lost.join(", ")
    )))
}

/// Lists in settings have no order.
fn agree(one: &Value, other: &Value) -> bool {
    if let (Value::Array(one), Value::Array(other)) = (one, other) {
        return one.iter().all(|item| other.contains(item))
            && other.iter().all(|item| one.contains(item));
    }
    one == other || (is_unset(one) && is_unset(other))
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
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
        assert!(is_builtin_ceiling(&format!("{ACL}default-ceiling"), own));
        assert!(!is_builtin_ceiling(
            &format!("{ACL}default-ceiling"),
            &extended
        ));
        assert!(!is_builtin_ceiling(&format!("{ACL}other"), own));
    }
}

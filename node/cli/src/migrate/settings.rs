//! Writing an item and checking the result.
//!
//! Servers ignore fields that they do not know, and such a field may be a restriction. So what was written is read back.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Error, Migration, server::Object};

impl Migration {
    /// Makes these fields at `path` as they are `wanted`; fails if the target has not taken them all.
    pub(super) fn put(&mut self, path: &str, wanted: Object) -> Result<(), Error> {
        let there = self.target.read(path)?;
        if there.as_ref().is_some_and(|there| is_same(&wanted, there)) {
            return Ok(());
        }
        self.write(path, body(&wanted, &there.unwrap_or_default()))?;
        let there = self.target.need(path)?;
        all_kept(&wanted, |name, value| {
            there.get(name).is_some_and(|other| agree(value, other))
        })?;
        let is_left = |name: &str| {
            let list = there.get(name).and_then(Value::as_array);
            list.is_some_and(|list| !list.is_empty())
        };
        let mut emptied = wanted.iter().filter(|(_, value)| is_unset(value));
        match emptied.find(|(name, _)| is_left(name)) {
            Some((name, _)) => Err(Error::Refused(format!("the target did not clear {name}"))),
            None => Ok(()),
        }
    }

    /// Copies a role or a policy: a new one is copied whole or not at all, and one that an operator has written in its place stays.
    pub(super) fn put_whole(&mut self, path: &str, wanted: Object) -> Result<(), Error> {
        let Some(before) = self.target.read(path)? else {
            let outcome = self.put(path, wanted);
            if matches!(outcome, Err(Error::Refused(_))) {
                self.withdraw(path)?;
            }
            return outcome;
        };
        // Reads omit an empty `alias_metadata`.
        all_kept(&wanted, |name, _| {
            name == "alias_metadata" || before.contains_key(name)
        })?;
        self.put(path, wanted)
    }

    /// Deletes an item that this run could not create whole.
    pub(super) fn withdraw(&mut self, path: &str) -> Result<(), Error> {
        if matches!(self.target.read(path), Ok(None)) {
            return Ok(());
        }
        self.delete(path)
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
            // Of `gcp` roles: read as a map, and written as a list.
            (Value::Object(labels), _) if name == "bound_labels" => labels
                .iter()
                .map(|(key, value)| format!("{key}:{}", value.as_str().unwrap_or_default()))
                .collect(),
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

/// Lists in settings have no order, and a rate of 10 is one of 10.0.
fn agree(one: &Value, other: &Value) -> bool {
    if let (Value::Array(one), Value::Array(other)) = (one, other) {
        // A group can have many thousands of members.
        let set =
            |items: &[Value]| -> BTreeSet<String> { items.iter().map(Value::to_string).collect() };
        return set(one) == set(other);
    }
    one == other
        || (is_unset(one) && is_unset(other))
        || ((one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64())
}

pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

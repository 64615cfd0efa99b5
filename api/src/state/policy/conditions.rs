//! What a rule says about a request besides its path: parameters, and how long its answer is wrapped.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use strongroom_kit::{Fields, Operation, fields::boolean};

/// By a parameter's name, in lower case, the values that are meant; none: all.
pub(super) type Parameters = BTreeMap<String, Vec<Value>>;

/// All must hold. The default always does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub(super) allowed: Parameters,
    pub(super) denied: Parameters,
    /// Names in lower case.
    pub(super) required: BTreeSet<String>,
    /// Seconds; 0: none.
    pub(super) min_wrapping: u64,
    /// Seconds; 0: none.
    pub(super) max_wrapping: u64,
}

/// Adds values; a name without any stands for all.
pub(super) fn add(parameters: &mut Parameters, name: &str, values: &[Value]) {
    match parameters.get_mut(name) {
        Some(old) if old.is_empty() || values.is_empty() => old.clear(),
        Some(old) => old.extend_from_slice(values),
        None => {
            parameters.insert(name.to_owned(), values.to_vec());
        }
    }
}

impl Conditions {
    /// Together with those of another rule for the same path.
    pub(super) fn merge(&mut self, other: &Self) {
        for (name, values) in &other.allowed {
            add(&mut self.allowed, name, values);
        }
        for (name, values) in &other.denied {
            add(&mut self.denied, name, values);
        }
        self.required.extend(other.required.iter().cloned());
        for (mine, theirs) in [
            (&mut self.min_wrapping, other.min_wrapping),
            (&mut self.max_wrapping, other.max_wrapping),
        ] {
            // The shorter one, as in Vault; 0 is none.
            if *mine == 0 || (theirs > 0 && theirs < *mine) {
                *mine = theirs;
            }
        }
    }

    /// Whether a request with these fields, whose answer is wrapped for so many seconds, is as the rules want it.
    pub(super) fn hold(
        &self,
        operation: Operation,
        fields: &Fields,
        wrap_ttl: Option<u64>,
    ) -> bool {
        if self.max_wrapping > 0 && wrap_ttl.is_none_or(|ttl| ttl > self.max_wrapping)
            || self.min_wrapping > 0 && wrap_ttl.is_none_or(|ttl| ttl < self.min_wrapping)
        {
            return false;
        }
        match operation {
            Operation::List | Operation::Delete => true,
            Operation::Read | Operation::Write | Operation::Patch => {
                self.required.iter().all(|name| fields.contains_key(name))
                    && (fields.is_empty() || !self.denies(fields) && self.allows(fields))
            }
        }
    }

    fn denies(&self, fields: &Fields) -> bool {
        self.denied.contains_key("*")
            || !self.denied.is_empty()
                && fields.iter().any(|(name, value)| {
                    let denied = self.denied.get(&name.to_lowercase());
                    denied.is_some_and(|denied| {
                        denied.is_empty() || denied.iter().any(|denied| contains(denied, value))
                    })
                })
    }

    fn allows(&self, fields: &Fields) -> bool {
        let others = self.allowed.contains_key("*");
        self.allowed.is_empty()
            || (others && self.allowed.len() == 1)
            || fields.iter().all(
                |(name, value)| match self.allowed.get(&name.to_lowercase()) {
                    Some(allowed) => {
                        allowed.is_empty() || allowed.iter().any(|allowed| is(allowed, value))
                    }
                    None => others,
                },
            )
    }

    /// As `resultant-acl` shows them.
    pub(super) fn show(&self, to: &mut Map<String, Value>) {
        for (name, parameters) in [
            ("allowed_parameters", &self.allowed),
            ("denied_parameters", &self.denied),
        ] {
            if !parameters.is_empty() {
                let parameters = parameters
                    .iter()
                    .map(|(name, values)| (name.clone(), values.clone().into()));
                to.insert(name.to_owned(), Value::Object(parameters.collect()));
            }
        }
        if !self.required.is_empty() {
            let required = self.required.iter().cloned().collect();
            to.insert("required_parameters".to_owned(), required);
        }
        for (name, seconds) in [
            ("min_wrapping_ttl", self.min_wrapping),
            ("max_wrapping_ttl", self.max_wrapping),
        ] {
            if seconds > 0 {
                to.insert(name.to_owned(), seconds.into());
            }
        }
    }
}

/// Whether a request's value is the one that a rule allows. A text may begin or end with `*`.
fn is(meant: &Value, value: &Value) -> bool {
    match (meant, value) {
        (Value::String(meant), Value::String(value)) => matches(meant, value),
        // In Vault a number is never the same as another.
        (Value::Number(meant), Value::Number(value)) => {
            meant == value || (meant.as_f64() == value.as_f64() && meant.as_f64().is_some())
        }
        _ => meant == value,
    }
}

/// Whether a request's value is, or holds, one that a rule denies. Stricter than Vault, where `"5"` goes past a denied `5`, and
/// `["a", "b"]` or `"a,b"` past a denied `"a"`, although they are taken for the same.
fn contains(denied: &Value, value: &Value) -> bool {
    if is(denied, value) || denied.as_str() == Some("*") {
        return true;
    }
    let text = match value {
        Value::Array(items) => return items.iter().any(|item| contains(denied, item)),
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        Value::Null | Value::Object(_) => return false,
    };
    match denied {
        Value::String(denied) => {
            matches(denied, &text) || text.split(',').any(|part| matches(denied, part.trim()))
        }
        Value::Bool(denied) => boolean(&text) == Some(*denied) && !text.is_empty(),
        Value::Number(denied) => text.trim() == denied.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

/// As Vault has it: a lone `*` is that character.
fn matches(pattern: &str, text: &str) -> bool {
    if pattern.len() < 2 {
        return pattern == text;
    }
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), Some(_)) => text.contains(end.strip_suffix('*').unwrap_or(end)),
        (Some(end), None) => text.ends_with(end),
        (None, Some(start)) => text.starts_with(start),
        (None, None) => pattern == text,
    }
}

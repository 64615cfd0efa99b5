//! What a rule says about a request besides its path: parameters, and how long its answer is wrapped.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use strongroom_kit::{Fields, Operation, case::Case as _};

use super::values;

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
                self.required.iter().all(|name| self.is_given(name, fields))
                    && (fields.is_empty() || !self.denies(fields) && self.allows(operation, fields))
            }
        }
    }

    /// Handlers take `null` for a missing parameter. An empty value passes every list of allowed values, so it counts only if the
    /// list names it.
    fn is_given(&self, name: &str, fields: &Fields) -> bool {
        let Some(value) = fields.get(name).filter(|value| !value.is_null()) else {
            return false;
        };
        let allowed = self.allowed.get(name).filter(|allowed| !allowed.is_empty());
        !values::is_empty(value) || allowed.is_none_or(|allowed| values::is_listed(allowed, value))
    }

    fn denies(&self, fields: &Fields) -> bool {
        self.denied.contains_key("*")
            || !self.denied.is_empty()
                && fields.iter().any(|(name, value)| {
                    let denied = self.denied.get(&name.fold_case());
                    denied.is_some_and(|denied| {
                        denied.is_empty()
                            || denied.iter().any(|denied| values::is_denied(denied, value))
                    })
                })
    }

    fn allows(&self, operation: Operation, fields: &Fields) -> bool {
        let others = self.allowed.contains_key("*");
        let allows = |(name, value): (&String, &Value)| {
            let Some(allowed) = self.allowed.get(&name.fold_case()) else {
                return others;
            };
            // In Vault a repeated query parameter matches no value.
            let is_repeated = operation == Operation::Read && value.is_array();
            allowed.is_empty() || !is_repeated && values::is_allowed(allowed, value)
        };
        self.allowed.is_empty() || (others && self.allowed.len() == 1) || fields.iter().all(allows)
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

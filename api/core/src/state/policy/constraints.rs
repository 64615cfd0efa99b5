//! A rule's constraints besides its path: request parameters and the response-wrapping TTL.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use strongroom_kit::{Operation, RequestFields, case::Case as _};

use super::values;

/// The values that a rule allows or denies, by lowercase parameter name. An empty list stands for
/// all values.
pub(super) type ParameterConstraints = BTreeMap<String, Vec<Value>>;

/// The constraints of a rule, all of which must hold. The default value constrains nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RuleConstraints {
    pub(super) allowed: ParameterConstraints,
    pub(super) denied: ParameterConstraints,
    /// The lowercase names of the required parameters.
    pub(super) required: BTreeSet<String>,
    /// In seconds, or 0 for no minimum.
    pub(super) min_wrapping_ttl: u64,
    /// In seconds, or 0 for no maximum.
    pub(super) max_wrapping_ttl: u64,
}

/// Adds `values` to those of the parameter `name`. An empty list stands for all values, so the
/// result is empty if either list is.
pub(super) fn add_values(parameters: &mut ParameterConstraints, name: &str, values: &[Value]) {
    match parameters.get_mut(name) {
        Some(existing) if existing.is_empty() || values.is_empty() => existing.clear(),
        Some(existing) => existing.extend_from_slice(values),
        None => {
            parameters.insert(name.to_owned(), values.to_vec());
        }
    }
}

impl RuleConstraints {
    /// Merges in the constraints of another rule for the same path.
    pub(super) fn merge(&mut self, other: &Self) {
        for (name, values) in &other.allowed {
            add_values(&mut self.allowed, name, values);
        }
        for (name, values) in &other.denied {
            add_values(&mut self.denied, name, values);
        }
        self.required.extend(other.required.iter().cloned());
        for (own_ttl, other_ttl) in [
            (&mut self.min_wrapping_ttl, other.min_wrapping_ttl),
            (&mut self.max_wrapping_ttl, other.max_wrapping_ttl),
        ] {
            // The shorter TTL wins, as in Vault. 0 means unset.
            if *own_ttl == 0 || (other_ttl > 0 && other_ttl < *own_ttl) {
                *own_ttl = other_ttl;
            }
        }
    }

    /// Whether a request with these `fields` and this response-wrapping TTL in seconds meets the
    /// constraints.
    pub(super) fn are_met(
        &self,
        operation: Operation,
        fields: &RequestFields,
        wrap_ttl: Option<u64>,
    ) -> bool {
        if self.max_wrapping_ttl > 0 && wrap_ttl.is_none_or(|ttl| ttl > self.max_wrapping_ttl)
            || self.min_wrapping_ttl > 0 && wrap_ttl.is_none_or(|ttl| ttl < self.min_wrapping_ttl)
        {
            return false;
        }
        match operation {
            Operation::List | Operation::Delete => true,
            Operation::Read | Operation::Write | Operation::Patch => {
                self.required
                    .iter()
                    .all(|name| self.is_present(name, fields))
                    && (fields.is_empty() || !self.denies(fields) && self.allows(operation, fields))
            }
        }
    }

    /// Whether a required parameter is present. Handlers treat `null` as missing.
    /// `allowed_parameters` never rejects an empty value, so that counts as present only if the
    /// allowed values, if any are listed, include it.
    fn is_present(&self, name: &str, fields: &RequestFields) -> bool {
        let Some(value) = fields.get(name).filter(|value| !value.is_null()) else {
            return false;
        };
        let allowed = self.allowed.get(name).filter(|allowed| !allowed.is_empty());
        !values::is_empty(value) || allowed.is_none_or(|allowed| values::is_listed(allowed, value))
    }

    fn denies(&self, fields: &RequestFields) -> bool {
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

    fn allows(&self, operation: Operation, fields: &RequestFields) -> bool {
        let allows_unlisted = self.allowed.contains_key("*");
        let allows = |(name, value): (&String, &Value)| {
            let Some(allowed) = self.allowed.get(&name.fold_case()) else {
                return allows_unlisted;
            };
            // In Vault a repeated query parameter matches no value.
            let is_repeated = operation == Operation::Read && value.is_array();
            allowed.is_empty() || !is_repeated && values::is_allowed(allowed, value)
        };
        self.allowed.is_empty()
            || (allows_unlisted && self.allowed.len() == 1)
            || fields.iter().all(allows)
    }

    /// Adds the constraints to `object`, in the format of `resultant-acl`.
    pub(super) fn write_json(&self, object: &mut Map<String, Value>) {
        for (name, parameters) in [
            ("allowed_parameters", &self.allowed),
            ("denied_parameters", &self.denied),
        ] {
            if !parameters.is_empty() {
                let parameters = parameters
                    .iter()
                    .map(|(name, values)| (name.clone(), values.clone().into()));
                object.insert(name.to_owned(), Value::Object(parameters.collect()));
            }
        }
        if !self.required.is_empty() {
            let required = self.required.iter().cloned().collect();
            object.insert("required_parameters".to_owned(), required);
        }
        for (name, seconds) in [
            ("min_wrapping_ttl", self.min_wrapping_ttl),
            ("max_wrapping_ttl", self.max_wrapping_ttl),
        ] {
            if seconds > 0 {
                object.insert(name.to_owned(), seconds.into());
            }
        }
    }
}

//! Describes a policy's rules, so that an import can report those that another server evaluates
//! differently.

use serde_json::Value;
use strongroom_kit::Capabilities;

use super::{AclPolicy, constraints::RuleConstraints, rules::PolicyRule, spelling};

/// What one `path` block of a policy grants and constrains.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AclRuleOutline {
    /// The path with its wildcards and templates, without a leading slash.
    pub path: String,
    /// The capabilities, or exactly [`Capabilities::DENY`].
    pub capabilities: Capabilities,
    /// The values that `allowed_parameters` lists, for all parameters.
    pub allowed_values: Vec<Value>,
    /// Whether `denied_parameters` lists a value.
    pub denies_values: bool,
    /// Whether it has `required_parameters`.
    pub requires_parameters: bool,
    /// Whether it limits the response-wrapping TTL.
    pub requires_wrapping: bool,
    /// Whether the path has a name whose case handlers may ignore.
    pub ignores_case: bool,
}

impl AclPolicy {
    /// Describes each rule.
    #[must_use]
    pub fn outline(&self) -> Vec<AclRuleOutline> {
        self.rules.iter().map(outline_rule).collect()
    }
}

fn outline_rule(rule: &PolicyRule) -> AclRuleOutline {
    let unconstrained = RuleConstraints::default();
    let constraints = rule.constraints.as_deref().unwrap_or(&unconstrained);
    let path = rule.path.strip_prefix('/').unwrap_or(&rule.path);
    AclRuleOutline {
        path: path.to_owned(),
        capabilities: rule.capabilities,
        allowed_values: constraints.allowed.values().flatten().cloned().collect(),
        denies_values: constraints.denied.values().any(|values| !values.is_empty()),
        requires_parameters: !constraints.required.is_empty(),
        requires_wrapping: constraints.min_wrapping_ttl > 0 || constraints.max_wrapping_ttl > 0,
        ignores_case: spelling::case_insensitive_suffix(path).contains(char::is_alphabetic),
    }
}

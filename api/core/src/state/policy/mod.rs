//! ACL policies, compatible with Vault's.
//!
//! The input is the policy documents that operators write, and the caller's identity. The output is
//! an [`Acl`], which decides what is allowed for a path and an operation.
//!
//! How a rule is chosen
//! - Only the most specific matching path counts, across all policies of a token. An exact path
//!   comes first; then the one whose first `+` or `*` comes latest; then one without a trailing
//!   `*`; then the one with fewer `+`; then the longer one.
//! - Rules with identical paths are merged: their capabilities add up, and `deny` overrides all
//!   others.
//! - A path that no rule matches is denied.
//! - Listings, other spellings of a path (case, trailing slash), and endpoints that Vault lacks
//!   have further steps: see docs/concepts/policies.md.
//!
//! Invariants
//! - No restriction in a policy is silently ignored: a setting that would not be enforced is
//!   rejected when the policy is written.
//! - A capability that needs a control group's approval counts as missing, except in reports and
//!   for callers that ask what is allowed *if approved*.
//! - A value from the caller's identity never acts as a wildcard in a path.
//! - Nothing is allowed that Vault denies. `api/tests/oracle` checks this against Vault's own
//!   decisions.
//!
//! Source: Vault's documentation ("Policies"), and the responses of Vault 2.0.1.

mod access;
mod acl;
mod constraints;
mod control_group;
mod equivalents;
mod explain;
mod index;
mod outline;
mod pattern;
mod reach;
mod review;
mod rules;
mod settings;
mod spelling;
mod stored;
mod subject;
mod values;

use std::fmt;

pub use strongroom_kit::hcl::HclError as PolicyError;
use strongroom_kit::{Failure, Feature};

pub(crate) use self::control_group::{ControlFactor, unknown_groups_warning};
pub(crate) use self::{
    access::{AccessDecision, AccessQuestion},
    reach::RulePath,
    review::{ReviewedPolicy, ReviewedRule, RuleRestriction},
};
pub use self::{
    acl::Acl,
    explain::{ExplainedRule, Explanation},
    outline::AclRuleOutline,
    spelling::RequestPath,
    stored::{StoredPolicy, clean_name},
    subject::PolicySubject,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::policy::*;

/// A parsed policy.
pub struct AclPolicy {
    name: String,
    text: String,
    /// Whether the value of a `{{…}}` template may contain slashes.
    allows_slashes_in_templates: bool,
    /// Whether the policy cannot be enforced, in which case a token that has it may do nothing.
    is_disabled: bool,
    rules: Vec<rules::PolicyRule>,
}

impl AclPolicy {
    /// Parses HCL or JSON. An error gives the line and the problem, and quotes at most a name or a
    /// path from the text.
    pub fn parse(name: &str, text: &str) -> Result<Self, PolicyError> {
        Ok(Self {
            name: name.to_owned(),
            text: text.to_owned(),
            allows_slashes_in_templates: false,
            is_disabled: false,
            rules: rules::parse(text)?,
        })
    }

    fn disabled(name: &str, text: &str) -> Self {
        Self {
            name: name.to_owned(),
            text: text.to_owned(),
            allows_slashes_in_templates: false,
            is_disabled: true,
            rules: Vec::new(),
        }
    }

    /// Sets whether the value of a `{{…}}` template may contain slashes. If so, users who can
    /// choose their own name also choose the depth of the path.
    #[must_use]
    pub fn with_slashes(mut self, allow_slashes: bool) -> Self {
        self.allows_slashes_in_templates = allow_slashes;
        self
    }

    /// The name of the policy.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The policy document, as it was written.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether a rule has a setting such as `mfa_methods = []`, which version 0.2.0 cannot parse.
    pub(crate) fn has_empty_restriction(&self) -> bool {
        self.rules.iter().any(|rule| rule.has_empty_restriction)
    }

    /// Returns 400 if a node of a cluster at this feature level may be unable to parse the rules.
    pub fn require_level(&self, level: u32) -> Result<(), Failure> {
        Feature::ExtendedSyntax.require_for(
            "mfa_methods or pagination_limit",
            self.has_empty_restriction(),
            level,
        )?;
        Feature::ExtendedControlGroups.require_for(
            "max_ttl, or controlled_capabilities outside a factor",
            self.rules
                .iter()
                .any(|rule| rule.has_extended_control_group),
            level,
        )?;
        Feature::ControlGroups.require_for("control_group", self.has_control_group(), level)
    }

    pub(crate) fn control_factors(&self) -> Vec<&ControlFactor> {
        self.rules.iter().flat_map(|rule| &rule.factors).collect()
    }

    pub(crate) fn has_control_group(&self) -> bool {
        self.rules.iter().any(|rule| !rule.factors.is_empty())
    }

    /// Whether the rules depend on the caller's identity. Tokens with the same policies can share
    /// an [`Acl`] if none is templated.
    #[must_use]
    pub fn is_templated(&self) -> bool {
        self.rules.iter().any(|rule| rule.template.is_templated())
    }
}

/// Prints only the name, because policy documents are long.
impl fmt::Debug for AclPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Policy({})", self.name)
    }
}

#[cfg(test)]
mod tests;

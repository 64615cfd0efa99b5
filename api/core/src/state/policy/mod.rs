//! Policies: what a token may do, as Vault has it.
//!
//! In: the texts that operators write, and who the caller is. Out: an [`Acl`], which says for a path and an operation what is allowed.
//!
//! How a rule is chosen
//! - Only the most specific path that matches counts, over all policies of a token. An exact one goes first; then the one whose first
//!   `+` or `*` comes latest; then one without `*` at its end; then fewer `+`; then the longer one.
//! - Rules with the very same path count together: their capabilities add up, and `deny` wins over all others.
//! - What no rule matches is denied.
//! - Listings, other spellings of a path, and endpoints that Vault lacks have further steps: see docs/concepts/policies.md.
//!
//! Invariants
//! - Nothing that a policy says is passed over in silence: what would not be enforced is refused when the policy is written.
//! - What is known of the caller never acts as a wildcard in a path.
//! - Nothing is allowed that Vault denies. `api/tests/oracle` checks this.
//!
//! Source: Vault's documentation ("Policies"), and the responses of Vault 2.0.1.

mod acl;
mod conditions;
mod equivalents;
mod explain;
mod index;
mod pattern;
mod rules;
mod spelling;
mod stored;
mod subject;
mod values;

use std::fmt;

pub use strongroom_kit::hcl::HclError as PolicyError;

pub use self::{
    acl::Acl,
    explain::{ExplainedRule, Explanation},
    spelling::RequestPath,
    stored::{StoredPolicy, clean_name},
    subject::PolicySubject,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::policy::*;

/// A policy that has been understood.
pub struct AclPolicy {
    name: String,
    text: String,
    /// Whether what stands for `{{…}}` may hold slashes.
    allows_slashes_in_templates: bool,
    /// It cannot be enforced, so a token that has it may do nothing.
    is_disabled: bool,
    rules: Vec<rules::PolicyRule>,
}

impl AclPolicy {
    /// From HCL or JSON. The error says the line and what is wrong, and no more of the text than a name or a path.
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

    /// Lets what stands for `{{…}}` hold slashes: whoever chooses their own name then chooses how deep the path is.
    #[must_use]
    pub fn with_slashes(mut self, allow_slashes: bool) -> Self {
        self.allows_slashes_in_templates = allow_slashes;
        self
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// As it was written.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether it depends on who the caller is. Tokens with the same policies, none of them so, can share an [`Acl`].
    #[must_use]
    pub fn is_templated(&self) -> bool {
        self.rules.iter().any(|rule| rule.template.is_templated())
    }
}

/// The name only: texts are long.
impl fmt::Debug for AclPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Policy({})", self.name)
    }
}

#[cfg(test)]
mod tests;

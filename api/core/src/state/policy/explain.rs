//! Explains why an ACL allows or denies an operation.
//!
//! A *grant* is the merged rules for one path pattern, and may be a `deny`. An ACL has one *index*
//! of its grants, and a second if Vault would expand its templates differently.

use strongroom_kit::{Capabilities, Operation};
use strongroom_responses::access;

use super::{
    RequestPath,
    acl::{Acl, capability_names, permits},
    index::{AclGrant, RuleSource},
};

/// The maximum number of rules that are shown besides the deciding ones.
const MAX_OTHER_RULES: usize = 50;

/// The rules that decide whether an operation is allowed on a path.
pub type Explanation = access::Explanation<&'static str>;
/// A policy rule.
pub type ExplainedRule = access::ExplainedRule<&'static str>;

fn explain_rule(source: &RuleSource, note: String) -> ExplainedRule {
    let policy = source.policy.name().to_owned();
    match source.rule() {
        Some(rule) => ExplainedRule {
            policy,
            line: rule.line,
            path: rule.path.clone(),
            capabilities: capability_names(rule.capabilities),
            note,
        },
        None => ExplainedRule {
            policy,
            note,
            ..ExplainedRule::default()
        },
    }
}

fn explain_grant(grant: &AclGrant) -> impl Iterator<Item = ExplainedRule> {
    grant.sources.iter().map(|source| {
        let rule = source.rule();
        let has_constraints = rule.is_some_and(|rule| rule.constraints.is_some());
        let has_control_group = rule.is_some_and(|rule| !rule.factors.is_empty());
        let note = match (has_control_group, has_constraints) {
            (true, true) => "has a control group, and parameter or wrapping constraints",
            (true, false) => "has a control group",
            (false, true) => "has parameter or wrapping constraints",
            (false, false) => "",
        };
        explain_rule(source, note.to_owned())
    })
}

impl Acl {
    /// Explains which rules decide whether `operation` is allowed on `path`.
    #[must_use]
    pub fn explain<'p>(
        &self,
        path: impl Into<RequestPath<'p>>,
        operation: Operation,
    ) -> Explanation {
        let path = path.into();
        let mut deciding_grants = Vec::<&AclGrant>::new();
        let capabilities = self.decide(&path, operation, |grant| deciding_grants.push(grant));

        // If several grants must all allow the request, report the most restrictive one.
        let strictest = deciding_grants.iter().min_by_key(|grant| {
            let allows = permits(grant.capabilities, operation);
            (
                grant.capabilities != Capabilities::DENY,
                allows,
                grant.constraints.is_none(),
            )
        });
        let deciding_grant = if capabilities.is_some() {
            strictest.copied()
        } else {
            None
        };
        let capabilities = capabilities.unwrap_or_default();

        let mut other_grants = Vec::<&AclGrant>::new();
        let matching = self
            .indexes()
            .flat_map(|index| index.matching_grants(path.text(), operation));
        for grant in matching.take(MAX_OTHER_RULES) {
            // A grant may match a folder with and without its slash, and be in both indexes.
            let mut seen = other_grants.iter().chain(&deciding_grant);
            if !seen.any(|seen| seen.pattern == grant.pattern) {
                other_grants.push(grant);
            }
        }
        let skipped_rules = self.skipped_rules.iter().take(MAX_OTHER_RULES);

        let required = match operation {
            Operation::Read => "read",
            Operation::List => "list",
            Operation::Write => "update or create",
            Operation::Patch => "patch",
            Operation::Delete => "delete",
        };
        let allowed = permits(capabilities, operation);
        let mut factors = self.control_factors(&path, operation).into_iter();
        let needs_approval = factors.any(|factor| permits(factor.capabilities, operation));
        let reason = match deciding_grant {
            _ if self.is_root() => "the root policy allows everything".to_owned(),
            None => "no rule matches this path".to_owned(),
            Some(_) if capabilities.contains(Capabilities::DENY) => {
                "a rule for this path has the deny capability".to_owned()
            }
            Some(_) if !allowed => {
                format!("the most specific matching path does not grant {required}")
            }
            Some(_) if needs_approval => "allowed with the approval of a control group".to_owned(),
            Some(grant) if grant.constraints.is_some() => {
                "allowed if the request meets the parameter and wrapping constraints".to_owned()
            }
            Some(_) => "allowed by the most specific matching path".to_owned(),
        };

        Explanation {
            allowed,
            reason,
            capabilities: if self.is_root() {
                vec!["root"]
            } else {
                capability_names(capabilities)
            },
            decided_by: deciding_grant.into_iter().flat_map(explain_grant).collect(),
            passed_over: other_grants.into_iter().flat_map(explain_grant).collect(),
            left_out: skipped_rules
                .map(|(source, skip_reason)| explain_rule(source, skip_reason.to_string()))
                .collect(),
        }
    }
}

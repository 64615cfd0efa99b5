//! Decides one capability on one path for many sets of policies, for `sys/policies/who-can`. The
//! decision is the [`Acl`]'s. No request is authorized by this.

use std::iter;

use strongroom_kit::{
    Capabilities, Operation, RequestFields, case::case_insensitive_chars,
    equivalent::AddedEndpointRequest, glob,
};
use strongroom_responses::who_can::{AccessCondition, AccessEntry, AccessRule};

use super::{
    Acl, AclPolicy, RequestPath, pattern::PathTemplate, reach::TEMPLATE_VALUE, rules::PolicyRule,
};

/// The maximum number of deciding rules in one decision.
const MAX_RULES: usize = 20;

/// A request, apart from its caller and its parameters.
pub(crate) struct AccessQuestion<'q> {
    pub(crate) path: RequestPath<'q>,
    pub(crate) operation: Operation,
    /// The capability, with `sudo` if the endpoint requires it.
    pub(crate) required: Capabilities,
    pub(crate) added_endpoint: Option<&'q AddedEndpointRequest>,
}

/// Whether an ACL allows a request, at least under conditions.
#[derive(Clone, Default)]
pub(crate) struct AccessDecision {
    pub(crate) is_granted: bool,
    /// The rules and conditions, for a holder that is not named yet.
    pub(crate) entry: AccessEntry,
}

impl Acl {
    /// Whether the ACL has any of the required capabilities on the path, or `None` if it has no
    /// rule for it.
    pub(crate) fn has_any_required(&self, question: &AccessQuestion<'_>) -> Option<bool> {
        let capabilities = self.decide(&question.path, question.operation, drop)?;
        Some(capabilities.0 & question.required.0 != 0)
    }

    /// Decides as the authorize stage does, but reports control groups and constraints as
    /// conditions.
    pub(crate) fn decide_access(&self, question: &AccessQuestion<'_>) -> AccessDecision {
        let (path, operation) = (&question.path, question.operation);
        let mut grants = Vec::new();
        let capabilities = self.decide(path, operation, |grant| grants.push(grant));
        let is_granted = capabilities.is_some_and(|it| it.contains(question.required))
            && question
                .added_endpoint
                .is_none_or(|added| self.has_equivalents(path, operation, added));

        let mut entry = AccessEntry::default();
        for source in grants.iter().flat_map(|grant| &grant.sources) {
            let Some(rule) = source.rule() else { continue };
            let is_deciding = if is_granted {
                rule.grants_any(question.required)
            } else {
                capabilities != Some(Capabilities::DENY) || rule.capabilities == Capabilities::DENY
            };
            if is_deciding && rule.template.is_templated() {
                entry.conditions.insert(AccessCondition::Template);
            }
            if is_deciding && entry.rules.len() < MAX_RULES {
                let rule = AccessRule {
                    policy: source.policy.name.clone(),
                    line: rule.line,
                    path: rule.path.clone(),
                    groups: Vec::new(),
                };
                if !entry.rules.contains(&rule) {
                    entry.rules.push(rule);
                }
            }
        }
        if !is_granted {
            return AccessDecision { is_granted, entry };
        }

        let controlled = question.required.0 & !Capabilities::SUDO.0;
        let mut factors = self.control_factors(path, operation).into_iter();
        if factors.any(|factor| factor.capabilities.0 & controlled != 0)
            || question
                .added_endpoint
                .is_some_and(|added| !self.equivalent_factors(path, operation, added).is_empty())
        {
            entry.conditions.insert(AccessCondition::ControlGroup);
        }
        for constraints in grants.iter().filter_map(|it| it.constraints.as_deref()) {
            let wrap_ttl = constraints
                .min_wrapping_ttl
                .max(constraints.max_wrapping_ttl);
            if wrap_ttl > 0 {
                entry.conditions.insert(AccessCondition::Wrapping);
            }
            let limits_values = !constraints.allowed.is_empty() || !constraints.denied.is_empty();
            if (limits_values && operation.has_body())
                || !constraints.are_met(operation, &RequestFields::default(), Some(wrap_ttl))
            {
                entry.conditions.insert(AccessCondition::Parameters);
            }
        }
        AccessDecision { is_granted, entry }
    }
}

impl PolicyRule {
    fn grants_any(&self, capabilities: Capabilities) -> bool {
        self.capabilities.0 & capabilities.0 != 0
    }
}

impl AclPolicy {
    /// Drops rules that match no spelling of `path` for any identity, so that ACLs compile quickly.
    /// Their decisions on `path` stay the same.
    pub(crate) fn narrow_to(&mut self, path: &str) {
        // Unlike `case_insensitive_key`, this treats a letter the same wherever it stands.
        let fold = |text: &str| -> String {
            let letters = case_insensitive_chars(text);
            letters.filter(|letter| *letter != '\u{307}').collect()
        };
        // A template's empty value can leave a leading slash in a rule.
        let rooted = format!("/{}", fold(path));
        let path = rooted.trim_start_matches('/');
        let spellings = [path, &rooted].map(|it| [it, it.trim_end_matches('/')]);
        self.text = String::new();
        self.rules.retain(|rule| {
            let pattern = fold(&rule.template.to_glob());
            let mut spellings = spellings.as_flattened().iter();
            spellings.any(|path| glob::matches(&pattern, path))
        });
        self.rules.shrink_to_fit();
    }

    /// Whether the policy can change any decision.
    pub(crate) fn has_effect(&self) -> bool {
        self.is_disabled || !self.rules.is_empty()
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Whether a templated rule could take the required capabilities away.
    pub(crate) fn has_restricting_template(&self, question: &AccessQuestion<'_>) -> bool {
        let mut templated = self.rules.iter().filter(|it| it.template.is_templated());
        templated.any(|rule| !rule.capabilities.contains(question.required))
    }

    /// The policy for the most favorable identity: the templates of granting rules have the values
    /// with which they match the path, and the other templated rules are omitted.
    pub(crate) fn with_favorable_identity(&self, question: &AccessQuestion<'_>) -> Self {
        let fit = |rule: &PolicyRule| {
            let mut rule = rule.clone();
            if !rule.template.is_templated() {
                return Some(rule);
            }
            let path = question.path.text();
            rule.template = match fit_by_segment(&rule.template, path) {
                Some(template) => template,
                None if self.allows_slashes_in_templates => {
                    let can_match = glob::matches(&rule.template.to_glob(), path);
                    PathTemplate::parse(path).ok().filter(|_| can_match)?
                }
                None => return None,
            };
            rule.grants_any(question.required).then_some(rule)
        };
        Self {
            name: self.name.clone(),
            text: String::new(),
            rules: self.rules.iter().filter_map(fit).collect(),
            ..*self
        }
    }
}

/// `template` with the segments of `path` in place of its templated segments, if it then matches.
fn fit_by_segment(template: &PathTemplate, path: &str) -> Option<PathTemplate> {
    let pattern = template.expand_for_review().ok()?;
    let rule_path = pattern.as_rule_path();
    let text = [rule_path.text, if rule_path.is_prefix { "*" } else { "" }].concat();
    let names = path.split('/').chain(iter::repeat(""));
    let fitted = text.split('/').zip(names).map(|(segment, name)| {
        if !segment.contains(TEMPLATE_VALUE) {
            return Some(segment.to_owned());
        }
        let fits = !name.is_empty() && glob::matches(&segment.replace(TEMPLATE_VALUE, "*"), name);
        fits.then(|| [name, if segment.ends_with('*') { "*" } else { "" }].concat())
    });
    let fitted = PathTemplate::parse(&fitted.collect::<Option<Vec<_>>>()?.join("/")).ok()?;
    let pattern = fitted.expand_for_review().ok()?;
    (pattern.matches(path) || pattern.matches(path.trim_end_matches('/'))).then_some(fitted)
}

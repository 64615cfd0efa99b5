//! All policies of a token, compiled: consulted for every request.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use strongroom_kit::{Fields, Operation, Rights};

use super::{
    Policy, RequestPath, Subject,
    index::{Grant, Index, Source},
    pattern::LeftOut,
    rules::NAMES,
};

/// What a token may do. Does not change: another policy makes another one.
#[derive(Debug, Default)]
pub struct Acl {
    is_root: bool,
    rules: Index,
    /// The rules as Vault fills in their templates, if that differs. A request must pass both, because leaving a narrow rule out
    /// lets a broader one decide.
    vault_rules: Option<Index>,
    pub(super) left_out: Vec<(Source, LeftOut)>,
}

/// Names of capabilities, sorted; `deny` if there are none.
pub(super) fn names(rights: Rights) -> Vec<&'static str> {
    let mut names: Vec<_> = NAMES
        .iter()
        .filter(|(_, right)| *right != Rights::default() && rights.has(*right))
        .map(|(name, _)| *name)
        .collect();
    if names.is_empty() {
        names.push("deny");
    }
    names
}

impl Acl {
    /// Of all policies of a token. One with the name `root` allows everything; otherwise a disabled one denies everything.
    #[must_use]
    pub fn new(policies: &[Arc<Policy>], subject: &Subject) -> Self {
        if policies.iter().any(|policy| policy.name() == "root") {
            return Self::root();
        }
        if policies.iter().any(|policy| policy.is_disabled) {
            return Self::new(&[], subject);
        }
        let rules = policies.iter().flat_map(|policy| {
            policy.rules.iter().enumerate().map(move |(at, rule)| {
                let policy = Arc::clone(policy);
                (rule, Source { policy, at })
            })
        });
        let (mut filled, mut left_out, mut differs) = (Vec::new(), Vec::new(), false);
        for (rule, source) in rules.clone() {
            let denies = rule.rights == Rights::DENY;
            // Nobody escapes what is denied to them by a name with a slash.
            let ours = rule.target.fill(subject, source.policy.slashes || denies);
            if rule.target.is_templated() {
                let vaults = rule.target.fill_as_vault(subject);
                differs |= ours.as_ref().ok() != vaults.as_ref().ok();
                let why = ours.as_ref().err().cloned();
                let why = why.or(vaults.err().filter(|_| !denies));
                left_out.extend(why.map(|why| (source.clone(), why)));
            }
            filled.extend(ours.ok().map(|pattern| (pattern, rule, source)));
        }
        let as_vault = rules.filter_map(|(rule, source)| {
            Some((rule.target.fill_as_vault(subject).ok()?, rule, source))
        });
        Self {
            is_root: false,
            rules: Index::new(filled),
            vault_rules: differs.then(|| Index::new(as_vault)),
            left_out,
        }
    }

    /// Everything is allowed.
    #[must_use]
    pub fn root() -> Self {
        Self {
            is_root: true,
            ..Self::default()
        }
    }

    /// Whether everything is allowed.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.is_root
    }

    /// What the token may do at `path` (all of it behind `/v1/`; with a slash at the end if it is listed), before parameters are looked
    /// at. [`Rights::DENY`], and nothing else, if a rule denies it.
    #[must_use]
    pub fn rights<'p>(&self, path: impl Into<RequestPath<'p>>, operation: Operation) -> Rights {
        let rights = self.decide(&path.into(), operation, |_| {});
        rights.unwrap_or_default()
    }

    /// The same if the operation is allowed with these fields, and with an answer that is wrapped for so many seconds.
    #[must_use]
    pub fn allows<'p>(
        &self,
        path: impl Into<RequestPath<'p>>,
        operation: Operation,
        fields: &Fields,
        wrap_ttl: Option<u64>,
    ) -> Option<Rights> {
        let mut conditions_hold = true;
        let rights = self.decide(&path.into(), operation, |grant| {
            if let Some(conditions) = &grant.conditions {
                conditions_hold = conditions_hold && conditions.hold(operation, fields, wrap_ttl);
            }
        })?;
        (conditions_hold && can(rights, operation)).then_some(rights)
    }

    /// Sorted names of what the token may do at `path`, as `sys/capabilities` says them.
    #[must_use]
    pub fn capabilities<'p>(&self, path: impl Into<RequestPath<'p>>) -> Vec<&'static str> {
        if self.is_root {
            return vec!["root"];
        }
        names(self.rights(path, Operation::List))
    }

    /// Whether something in the mount at this path (which ends with a slash) may be allowed.
    #[must_use]
    pub fn sees_mount(&self, mount_path: &str) -> bool {
        self.is_root || self.indexes().all(|index| index.sees_mount(mount_path))
    }

    /// The `data` of `sys/internal/ui/resultant-acl`. Paths with `+` are not in it, as in Vault.
    #[must_use]
    pub fn resultant(&self) -> Map<String, Value> {
        let show = |grant: &Grant| {
            let mut rule = Map::new();
            rule.insert("capabilities".to_owned(), json!(names(grant.rights)));
            if let Some(conditions) = &grant.conditions {
                conditions.show(&mut rule);
            }
            (grant.pattern.head.clone(), Value::Object(rule))
        };
        let mut acl = Map::new();
        acl.insert("root".to_owned(), self.is_root.into());
        if !self.is_root {
            let exact = self.rules.grants().filter(|grant| grant.pattern.is_exact());
            acl.insert("exact_paths".to_owned(), exact.map(show).collect());
            let glob = self
                .rules
                .grants()
                .filter(|grant| grant.pattern.is_prefix());
            acl.insert("glob_paths".to_owned(), glob.map(show).collect());
        }
        acl
    }

    pub(super) fn indexes(&self) -> impl Iterator<Item = &Index> {
        std::iter::once(&self.rules).chain(&self.vault_rules)
    }

    /// The rights that all deciding grants have in common; `None` if no rule matches. Calls `visit` with each of these grants.
    pub(super) fn decide<'a>(
        &'a self,
        path: &RequestPath<'_>,
        operation: Operation,
        mut visit: impl FnMut(&'a Grant),
    ) -> Option<Rights> {
        let mut rights = Rights::ROOT;
        if self.is_root {
            return Some(rights);
        }
        for index in self.indexes() {
            let (written, other) = index.deciding(path, operation)?;
            for grant in std::iter::once(written).chain(other) {
                visit(grant);
                if grant.rights == Rights::DENY {
                    return Some(Rights::DENY);
                }
                rights = Rights(rights.0 & grant.rights.0);
            }
        }
        Some(rights)
    }
}

/// Whether `rights` are enough for `operation`; whether a write needs `create` or `update` is known where it is carried out.
pub(super) fn can(rights: Rights, operation: Operation) -> bool {
    rights.has(Rights::for_operation(operation))
        || (operation == Operation::Write && rights.has(Rights::CREATE))
}

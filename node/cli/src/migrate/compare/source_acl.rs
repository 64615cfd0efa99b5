//! Evaluates a policy's text as the source would. It shares no matching code with the server's ACL,
//! which it is compared with.
//!
//! Source: Vault's documentation ("Policies"), and the responses of Vault 2.0.1 and OpenBao 2.7.2.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::migrate::{rules::MigratedPolicyRule, server::MigratedFields};

/// Whose rules apply. For listing `a/`, Vault prefers a wildcard that matches `a`, and OpenBao one
/// that matches `a/`.
#[derive(Clone, Copy)]
pub(super) enum AclDialect {
    Vault,
    OpenBao,
}

impl AclDialect {
    /// Only OpenBao's policies have versions.
    pub(super) fn of(policy: &MigratedFields) -> Self {
        if policy.contains_key("cas_required") {
            Self::OpenBao
        } else {
            Self::Vault
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Vault => "Vault",
            Self::OpenBao => "OpenBao",
        }
    }
}

type CapabilitiesByPattern = BTreeMap<String, BTreeSet<String>>;

/// The merged rules of one policy without templates.
pub(super) struct SourceAcl {
    dialect: AclDialect,
    exact: CapabilitiesByPattern,
    wildcards: CapabilitiesByPattern,
}

impl SourceAcl {
    pub(super) fn new(dialect: AclDialect, rules: Vec<MigratedPolicyRule>) -> Self {
        let mut merged = CapabilitiesByPattern::new();
        for rule in rules {
            let pattern = rule.path.strip_prefix('/').unwrap_or(&rule.path);
            let capabilities = merged.entry(pattern.to_owned()).or_default();
            capabilities.extend(rule.capabilities);
        }
        let (wildcards, exact) = merged
            .into_iter()
            .partition(|(pattern, _)| pattern.ends_with('*') || is_ranked_by_plus(pattern));
        Self {
            dialect,
            exact,
            wildcards,
        }
    }

    /// What `sys/capabilities` would return for a token with only this policy.
    pub(super) fn capabilities(&self, path: &str) -> BTreeSet<String> {
        let without_slash = path.strip_suffix('/').unwrap_or(path);
        let spellings = match self.dialect {
            AclDialect::Vault => [without_slash, path],
            AclDialect::OpenBao => [path, without_slash],
        };
        let exact = self.exact.get(path).or(self.exact.get(without_slash));
        match exact.or_else(|| spellings.iter().find_map(|path| self.best_wildcard(path))) {
            Some(names) if !names.is_empty() && !names.contains("deny") => names.clone(),
            _ => BTreeSet::from(["deny".to_owned()]),
        }
    }

    fn best_wildcard(&self, path: &str) -> Option<&BTreeSet<String>> {
        self.wildcards
            .iter()
            .filter(|&(pattern, _)| pattern_matches(pattern, path))
            .max_by_key(|&(pattern, _)| precedence(pattern))
            .map(|(_, capabilities)| capabilities)
    }
}

/// Also true for `a/+b`, although its `+` matches only itself.
fn is_ranked_by_plus(pattern: &str) -> bool {
    pattern == "+" || pattern.starts_with("+/") || pattern.contains("/+")
}

fn precedence(pattern: &str) -> impl Ord {
    let stem = pattern.strip_suffix('*').unwrap_or(pattern);
    let first_wildcard = match stem.find('+') {
        Some(position) if is_ranked_by_plus(pattern) => position,
        _ => stem.len(),
    };
    let plus_count = stem.split('/').filter(|segment| *segment == "+").count();
    (
        first_wildcard,
        stem == pattern,
        Reverse(plus_count),
        stem.len(),
        stem,
    )
}

fn pattern_matches(pattern: &str, path: &str) -> bool {
    let segment_matches = |expected: &str, actual: &str| expected == "+" || expected == actual;
    let mut expected = pattern.split('/');
    let last = expected.next_back().unwrap_or_default();
    let mut actual = path.split('/');
    expected.all(|expected| {
        actual
            .next()
            .is_some_and(|name| segment_matches(expected, name))
    }) && actual
        .next()
        .is_some_and(|name| match last.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => segment_matches(last, name) && actual.next().is_none(),
        })
}

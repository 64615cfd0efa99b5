//! Finds the rules that decide access to a path.
//!
//! The rules with the same path pattern are merged into one *grant*, which may also be a `deny`.
//! Grants are sorted by their *head*, the text before the first wildcard. Every head links to the
//! longest other head that is a prefix of it. A lookup finds the last head that does not sort after
//! the path by binary search, and follows the links from there. A longer head has precedence, so
//! the first match along these links decides.

use std::{collections::BTreeMap, sync::Arc};

use strongroom_kit::{Capabilities, Operation};

use super::{
    AclPolicy,
    constraints::RuleConstraints,
    control_group::ControlFactor,
    pattern::AclPathPattern,
    rules::PolicyRule,
    spelling::{CaseFoldedPath, RequestPath},
};

/// A searchable set of rules with their templates expanded.
#[derive(Debug, Default)]
pub(super) struct AclIndex {
    /// Sorted by text.
    heads: Vec<AclHeadEntry>,
}

#[derive(Debug)]
struct AclHeadEntry {
    text: String,
    /// The position of the longest other head that is a prefix of this one.
    parent: Option<usize>,
    /// The grant for the exact path that equals the head.
    exact: Option<AclGrant>,
    /// The wildcard grants with this head, in order of precedence.
    wildcards: Vec<AclGrant>,
}

/// The merged rules for one path pattern.
#[derive(Debug)]
pub(super) struct AclGrant {
    pub(super) pattern: AclPathPattern,
    pub(super) capabilities: Capabilities,
    pub(super) constraints: Option<Box<RuleConstraints>>,
    pub(super) sources: Vec<RuleSource>,
}

/// Identifies a rule by its policy and its position in that policy.
#[derive(Clone, Debug)]
pub(super) struct RuleSource {
    pub(super) policy: Arc<AclPolicy>,
    pub(super) rule_index: usize,
}

impl RuleSource {
    pub(super) fn rule(&self) -> Option<&PolicyRule> {
        self.policy.rules.get(self.rule_index)
    }
}

impl AclGrant {
    fn add(&mut self, rule: &PolicyRule, source: RuleSource) {
        self.sources.push(source);
        self.capabilities = self.capabilities.union(rule.capabilities);
        if self.denies() {
            self.capabilities = Capabilities::DENY;
            self.constraints = None;
            return;
        }
        match (&mut self.constraints, &rule.constraints) {
            (_, None) => {}
            (Some(existing), Some(additional)) => existing.merge(additional),
            (existing @ None, Some(additional)) => *existing = Some(additional.clone()),
        }
    }

    /// The control group factors of all merged rules.
    pub(super) fn factors(&self) -> impl Iterator<Item = &ControlFactor> {
        let rules = self.sources.iter().filter_map(RuleSource::rule);
        rules.flat_map(|rule| &rule.factors)
    }

    fn denies(&self) -> bool {
        self.capabilities.contains(Capabilities::DENY)
    }

    fn allows_anything(&self) -> bool {
        !self.denies() && self.capabilities != Capabilities::default()
    }
}

impl AclIndex {
    pub(super) fn new<'r>(
        rules: impl IntoIterator<Item = (AclPathPattern, &'r PolicyRule, RuleSource)>,
    ) -> Self {
        let mut grants = BTreeMap::<AclPathPattern, AclGrant>::new();
        for (pattern, rule, source) in rules {
            let grant = grants
                .entry(pattern)
                .or_insert_with_key(|pattern| AclGrant {
                    pattern: pattern.clone(),
                    capabilities: Capabilities::default(),
                    constraints: None,
                    sources: Vec::new(),
                });
            grant.add(rule, source);
        }
        let mut index = Self::default();
        grants.into_values().for_each(|grant| index.push(grant));
        index
    }

    /// Grants must come in the order of their patterns.
    fn push(&mut self, grant: AclGrant) {
        let heads = &mut self.heads;
        let text = &grant.pattern.head;
        if heads.last().is_none_or(|head| head.text != *text) {
            let mut parent = heads.len().checked_sub(1);
            while let Some(head) = parent.and_then(|position| heads.get(position)) {
                if text.starts_with(&head.text) {
                    break;
                }
                parent = head.parent;
            }
            heads.push(AclHeadEntry {
                text: text.clone(),
                parent,
                exact: None,
                wildcards: Vec::new(),
            });
        }
        if let Some(head) = heads.last_mut() {
            if grant.pattern.is_exact() {
                head.exact = Some(grant);
            } else {
                head.wildcards.push(grant);
            }
        }
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = &AclGrant> {
        let heads = self.heads.iter();
        heads.flat_map(|head| head.exact.iter().chain(&head.wildcards))
    }

    /// The grant for the path as it is written, and the one for another spelling of it
    /// (in another case, or without the trailing slash; see `spelling.rs`) that must allow the
    /// request too.
    pub(super) fn deciding_grants(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
    ) -> Option<(&AclGrant, Option<&AclGrant>)> {
        let literal_grant = match listed_folder(path.text(), operation) {
            Some(_) => self.grant_for_listing(path.text()),
            None => self.best_match(path.text()),
        }?;
        let other_spelling_grant = path.folded(operation).and_then(|folded| {
            self.grant_for_other_spelling(path.text(), &folded, operation, literal_grant)
        });
        Some((literal_grant, other_spelling_grant))
    }

    /// All grants that match the path as it is written, in Vault's order. A grant may appear twice.
    pub(super) fn matching_grants<'a>(
        &'a self,
        path: &str,
        operation: Operation,
    ) -> impl Iterator<Item = &'a AclGrant> {
        let without_slash = listed_folder(path, operation);
        let exact = [Some(path), without_slash].into_iter().flatten();
        let wildcards = [without_slash, Some(path)].into_iter().flatten();
        exact
            .filter_map(|path| self.exact_match(path))
            .chain(wildcards.flat_map(|path| self.wildcard_matches(path)))
    }

    /// Whether anything in the mount at this path, which ends with a slash, may be allowed.
    pub(super) fn can_see_mount(&self, mount_path: &str) -> bool {
        let is_below = |pattern: &AclPathPattern| {
            // A glob such as `a/*` for the mount `a/b/` is not counted here. It counts only as
            // `mount_grant`, if no more specific rule matches the mount's own path.
            if pattern.is_exact() || pattern.is_prefix() {
                pattern.head.starts_with(mount_path)
            } else {
                pattern.can_match_under(mount_path)
            }
        };
        let without_slash = mount_path.trim_end_matches('/');
        let mount_grant = self
            .exact_match(mount_path)
            .or_else(|| self.exact_match(without_slash));
        let mount_grant = mount_grant.or_else(|| self.wildcard_matches(mount_path).next());
        let mut grants = self.grants();
        mount_grant.is_some_and(AclGrant::allows_anything)
            || grants.any(|grant| grant.allows_anything() && is_below(&grant.pattern))
    }

    fn best_match(&self, path: &str) -> Option<&AclGrant> {
        self.exact_match(path)
            .or_else(|| self.wildcard_matches(path).next())
    }

    fn exact_match(&self, path: &str) -> Option<&AclGrant> {
        let position = self
            .heads
            .binary_search_by(|head| head.text.as_str().cmp(path));
        self.heads.get(position.ok()?)?.exact.as_ref()
    }

    /// The wildcard grants that match `path`, in order of precedence.
    fn wildcard_matches<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a AclGrant> {
        // The longest head that is a prefix of `path` is `nearest` or a prefix of `nearest`,
        // because no other head sorts between them.
        let after = self
            .heads
            .partition_point(|head| head.text.as_str() <= path);
        let nearest = after
            .checked_sub(1)
            .and_then(|position| self.heads.get(position));
        std::iter::successors(nearest, |head| self.heads.get(head.parent?))
            .filter_map(move |head| Some((head, path.strip_prefix(head.text.as_str())?)))
            .flat_map(|(head, rest)| {
                let wildcards = head.wildcards.iter();
                wildcards.filter(move |grant| grant.pattern.matches_after_head(rest))
            })
    }

    /// The grant that Vault would choose, unless a more specific rule denies the folder's contents.
    /// Vault ignores that `deny` rule whenever a wildcard matches the folder without its slash.
    fn grant_for_listing(&self, folder: &str) -> Option<&AclGrant> {
        let vault_choice = self.matching_grants(folder, Operation::List).next()?;
        self.grant_for_contents(folder, vault_choice)
            .filter(|grant| grant.denies())
            .or(Some(vault_choice))
    }

    /// The grant that denies or lists the contents of `folder`, if it is more specific than
    /// `chosen`.
    pub(super) fn grant_for_contents(&self, folder: &str, chosen: &AclGrant) -> Option<&AclGrant> {
        self.wildcard_matches(folder)
            .take_while(|grant| grant.pattern.precedence() > chosen.pattern.precedence())
            .find(|grant| grant.denies() || grant.capabilities.contains(Capabilities::LIST))
    }

    /// The most specific grant that matches only another spelling of `path`, if it has precedence
    /// over `literal_grant`. Among equals a `deny` wins, as it does among rules with the same path.
    fn grant_for_other_spelling(
        &self,
        path: &str,
        folded: &CaseFoldedPath,
        operation: Operation,
        literal_grant: &AclGrant,
    ) -> Option<&AclGrant> {
        let rank = |grant: &AclGrant| (grant.pattern.precedence(), grant.denies());
        let without_slash = listed_folder(path, operation);
        let matches_as_written = |pattern: &AclPathPattern| {
            pattern.matches(path)
                || without_slash.is_some_and(|without_slash| pattern.matches(without_slash))
        };
        self.grants()
            .filter(|grant| rank(grant) > rank(literal_grant))
            .filter(|grant| folded.matches(&grant.pattern) && !matches_as_written(&grant.pattern))
            .max_by_key(|grant| rank(grant))
    }
}

/// For a list operation, the folder's path without its trailing slash.
fn listed_folder(path: &str, operation: Operation) -> Option<&str> {
    if operation == Operation::List {
        path.strip_suffix('/')
    } else {
        None
    }
}

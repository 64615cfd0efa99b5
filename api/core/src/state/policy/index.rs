//! Finds the rules that decide about a path.
//!
//! Rules are kept in the order of their head, the text before the first wildcard. The longest head that a path begins with is near the
//! path's own place in that order, and every head knows the next shorter one that it begins with itself. A longer head has
//! precedence, so the first match on this way decides.

use std::{collections::BTreeMap, sync::Arc};

use strongroom_kit::{Operation, Rights};

use super::{
    Policy,
    conditions::Conditions,
    pattern::Pattern,
    rules::Rule,
    spelling::{Folded, RequestPath},
};

/// Rules with their templates filled in.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// In order of their text.
    heads: Vec<Head>,
}

#[derive(Debug)]
struct Head {
    text: String,
    /// Place of the longest other head that this begins with.
    shorter: Option<usize>,
    /// For the path that is the head itself.
    exact: Option<Grant>,
    /// In order of precedence.
    wildcards: Vec<Grant>,
}

/// What all rules of one path say together.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) pattern: Pattern,
    pub(super) rights: Rights,
    pub(super) conditions: Option<Box<Conditions>>,
    pub(super) sources: Vec<Source>,
}

/// A rule: its policy, and its place there.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) policy: Arc<Policy>,
    pub(super) at: usize,
}

impl Source {
    pub(super) fn rule(&self) -> Option<&Rule> {
        self.policy.rules.get(self.at)
    }
}

impl Grant {
    fn add(&mut self, rule: &Rule, source: Source) {
        self.sources.push(source);
        self.rights = self.rights.and(rule.rights);
        if self.denies() {
            (self.rights, self.conditions) = (Rights::DENY, None);
            return;
        }
        match (&mut self.conditions, &rule.conditions) {
            (_, None) => {}
            (Some(mine), Some(more)) => mine.merge(more),
            (mine @ None, Some(more)) => *mine = Some(more.clone()),
        }
    }

    fn denies(&self) -> bool {
        self.rights.has(Rights::DENY)
    }

    /// Whether it allows anything at all.
    fn gives(&self) -> bool {
        !self.denies() && self.rights != Rights::default()
    }
}

impl Index {
    pub(super) fn new<'r>(rules: impl IntoIterator<Item = (Pattern, &'r Rule, Source)>) -> Self {
        let mut grants = BTreeMap::<Pattern, Grant>::new();
        for (pattern, rule, source) in rules {
            let grant = grants.entry(pattern).or_insert_with_key(|pattern| Grant {
                pattern: pattern.clone(),
                rights: Rights::default(),
                conditions: None,
                sources: Vec::new(),
            });
            grant.add(rule, source);
        }
        let mut index = Self::default();
        grants.into_values().for_each(|grant| index.push(grant));
        index
    }

    /// Grants must come in the order of their patterns.
    fn push(&mut self, grant: Grant) {
        let (heads, text) = (&mut self.heads, &grant.pattern.head);
        if heads.last().is_none_or(|head| head.text != *text) {
            let mut shorter = heads.len().checked_sub(1);
            while let Some(head) = shorter.and_then(|at| heads.get(at)) {
                if text.starts_with(&head.text) {
                    break;
                }
                shorter = head.shorter;
            }
            heads.push(Head {
                text: text.clone(),
                shorter,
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

    pub(super) fn grants(&self) -> impl Iterator<Item = &Grant> {
        let heads = self.heads.iter();
        heads.flat_map(|head| head.exact.iter().chain(&head.wildcards))
    }

    /// The grant for the path as it is written, and the one for another spelling that must allow the request too.
    pub(super) fn deciding(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
    ) -> Option<(&Grant, Option<&Grant>)> {
        let written = match listed_folder(path.text(), operation) {
            Some(_) => self.for_listing(path.text()),
            None => self.first(path.text()),
        }?;
        let other = path
            .folded(operation)
            .and_then(|folded| self.for_other_spelling(path.text(), &folded, operation, written));
        Some((written, other))
    }

    /// All grants that match the path as it is written, in Vault's order. One may come twice.
    pub(super) fn matching<'a>(
        &'a self,
        path: &str,
        operation: Operation,
    ) -> impl Iterator<Item = &'a Grant> {
        let bare = listed_folder(path, operation);
        let exact = [Some(path), bare].into_iter().flatten();
        let wildcards = [bare, Some(path)].into_iter().flatten();
        exact
            .filter_map(|path| self.exact(path))
            .chain(wildcards.flat_map(|path| self.wildcards(path)))
    }

    /// Whether something in the mount at this path (which ends with a slash) may be allowed.
    pub(super) fn sees_mount(&self, mount_path: &str) -> bool {
        let is_below = |pattern: &Pattern| {
            // A `*` further up counts only if nothing more specific decides about the mount itself.
            if pattern.is_exact() || pattern.is_prefix() {
                pattern.head.starts_with(mount_path)
            } else {
                pattern.reaches(mount_path)
            }
        };
        let bare = mount_path.trim_end_matches('/');
        let itself = self.exact(mount_path).or_else(|| self.exact(bare));
        let itself = itself.or_else(|| self.wildcards(mount_path).next());
        let mut grants = self.grants();
        itself.is_some_and(Grant::gives) || grants.any(|g| g.gives() && is_below(&g.pattern))
    }

    fn first(&self, path: &str) -> Option<&Grant> {
        self.exact(path).or_else(|| self.wildcards(path).next())
    }

    fn exact(&self, path: &str) -> Option<&Grant> {
        let at = self
            .heads
            .binary_search_by(|head| head.text.as_str().cmp(path));
        self.heads.get(at.ok()?)?.exact.as_ref()
    }

    /// In order of precedence.
    fn wildcards<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Grant> {
        // The longest head that the path begins with is this one, or one that this one begins with: nothing else stands between them.
        let after = self
            .heads
            .partition_point(|head| head.text.as_str() <= path);
        let nearest = after.checked_sub(1).and_then(|at| self.heads.get(at));
        std::iter::successors(nearest, |head| self.heads.get(head.shorter?))
            .filter_map(move |head| Some((head, path.strip_prefix(head.text.as_str())?)))
            .flat_map(|(head, rest)| {
                let wildcards = head.wildcards.iter();
                wildcards.filter(move |grant| grant.pattern.matches_after_head(rest))
            })
    }

    /// Vault's choice, unless a more specific rule denies the folder's contents: Vault overlooks that rule whenever a wildcard matches
    /// the folder without its slash.
    fn for_listing(&self, folder: &str) -> Option<&Grant> {
        let chosen = self.matching(folder, Operation::List).next()?;
        let for_contents = self
            .wildcards(folder)
            .take_while(|grant| grant.pattern.precedence() > chosen.pattern.precedence())
            .find(|grant| grant.denies() || grant.rights.has(Rights::LIST));
        for_contents.filter(|grant| grant.denies()).or(Some(chosen))
    }

    /// The most specific grant that matches only another spelling of `path`, if it has precedence over `written`. Among equals a `deny`
    /// wins, as it does among rules with the same path.
    fn for_other_spelling(
        &self,
        path: &str,
        folded: &Folded,
        operation: Operation,
        written: &Grant,
    ) -> Option<&Grant> {
        let rank = |grant: &Grant| (grant.pattern.precedence(), grant.denies());
        let bare = listed_folder(path, operation);
        let matches_as_written = |pattern: &Pattern| {
            pattern.matches(path) || bare.is_some_and(|bare| pattern.matches(bare))
        };
        self.grants()
            .filter(|grant| rank(grant) > rank(written))
            .filter(|grant| folded.matches(&grant.pattern) && !matches_as_written(&grant.pattern))
            .max_by_key(|grant| rank(grant))
    }
}

/// A folder that is listed, without its slash.
fn listed_folder(path: &str, operation: Operation) -> Option<&str> {
    path.strip_suffix('/')
        .filter(|_| operation == Operation::List)
}

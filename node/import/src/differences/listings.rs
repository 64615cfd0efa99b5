//! Finds the rules with which a list request may be decided differently than in the source.
//!
//! For `LIST kv/d`, Vault 2 prefers a wildcard rule that matches `kv/d`, and OpenBao one that
//! matches `kv/d/`. Strongroom follows Vault, unless a more specific rule denies `kv/d/`. So a
//! difference takes a rule that matches only one of the two forms, and a wildcard rule for the
//! other form that disagrees about `list`. The two may be in different policies.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_api::policy::AclRuleOutline;
use strongroom_kit::Capabilities;

use super::dialect::SourceDialect;

/// The wildcard rules of all policies of a namespace.
pub(super) struct WildcardRules<'a> {
    /// Each rule's path and whether it allows `list`, by the path's [`literal_head`].
    by_head: BTreeMap<&'a str, BTreeSet<(&'a str, bool)>>,
}

impl<'a> WildcardRules<'a> {
    pub(super) fn new(rules: impl Iterator<Item = &'a AclRuleOutline>) -> Self {
        let mut by_head = BTreeMap::<_, BTreeSet<_>>::new();
        for rule in rules.filter(|rule| has_wildcard(&rule.path)) {
            let same_head = by_head.entry(literal_head(&rule.path)).or_default();
            same_head.insert((rule.path.as_str(), allows_list(rule)));
        }
        Self { by_head }
    }

    /// The folder, without its slash, whose listing `rule` may decide on only one of the servers.
    pub(super) fn disputed_folder<'r>(
        &self,
        rule: &'r AclRuleOutline,
        dialect: SourceDialect,
    ) -> Option<&'r str> {
        let path = rule.path.as_str();
        if !has_wildcard(path) {
            return None;
        }
        let denies = rule.capabilities == Capabilities::DENY;
        let contents_of = path.strip_suffix("/*").or(path.strip_suffix('/'));
        let (folder, other_form) = match (contents_of, dialect) {
            (Some(_), SourceDialect::Vault2) if !denies => return None,
            (Some(folder), _) => (folder, folder.to_owned()),
            (None, SourceDialect::Vault2) => return None,
            (None, _) if path.ends_with('*') => return None,
            (None, _) => (path, format!("{path}/")),
        };
        self.has_match(&other_form, !allows_list(rule))
            .then_some(folder)
    }

    /// Whether a rule that does or does not allow `list` may match `path`.
    fn has_match(&self, path: &str, with_list: bool) -> bool {
        let head = literal_head(path);
        let shorter = (0..head.len()).filter_map(|end| self.by_head.get(head.get(..end)?));
        let longer = self.by_head.range::<&str, _>(head..);
        let longer = longer.take_while(|(other, _)| other.starts_with(head));
        shorter
            .chain(longer.map(|(_, rules)| rules))
            .flatten()
            .any(|(pattern, lists)| *lists == with_list && may_match(pattern, path))
    }
}

fn allows_list(rule: &AclRuleOutline) -> bool {
    rule.capabilities.contains(Capabilities::LIST)
}

fn has_wildcard(path: &str) -> bool {
    path.ends_with('*') || path.split('/').any(|segment| segment == "+")
}

/// The text before the first wildcard or template.
fn literal_head(path: &str) -> &str {
    path.split(['*', '+', '{']).next().unwrap_or_default()
}

/// Whether `pattern` matches `path` for some values of the `+` segments and templates of both.
pub(super) fn may_match(pattern: &str, path: &str) -> bool {
    let is_variable = |segment: &str| segment == "+" || segment.contains("{{");
    let mut segments = path.split('/');
    let all_match = pattern.split('/').all(|expected| {
        segments.next().is_some_and(|segment| {
            let prefix = expected.strip_suffix('*');
            is_variable(expected)
                || is_variable(segment) && !expected.is_empty()
                || prefix.map_or(expected == segment, |prefix| segment.starts_with(prefix))
        })
    });
    all_match && (pattern.ends_with('*') || segments.next().is_none())
}

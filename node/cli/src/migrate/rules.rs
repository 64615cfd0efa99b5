//! Analyzes the text of an ACL policy: which rules restrict access, and where they refer to IDs and
//! accessors.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_kit::{case::Case as _, hcl};
use uuid::Uuid;

/// Maps the source's IDs and accessors to the target's.
pub(super) type MigratedIdMap = BTreeMap<String, String>;

/// A `path` block.
pub(super) struct MigratedPolicyRule {
    pub(super) path: String,
    pub(super) capabilities: BTreeSet<String>,
    /// The rule has `deny`, or a setting other than its capabilities, such as a constraint on
    /// parameters or response wrapping.
    pub(super) is_restriction: bool,
}

/// Parses the rules of a policy; `None` if the text is not a valid policy.
pub(super) fn parse(text: &str) -> Option<Vec<MigratedPolicyRule>> {
    let items = hcl::parse(text).ok()?;
    let mut rules = Vec::new();
    for (label, block) in hcl::labelled_blocks(&items, "path").ok()? {
        let mut capabilities = BTreeSet::new();
        let mut is_constrained = false;
        for item in block {
            match item.name.fold_case().as_str() {
                "capabilities" => capabilities.extend(item.strings().ok()?),
                "policy" => {
                    let names = shorthand_capabilities(item.node.to_json().as_str()?);
                    capabilities.extend(names.iter().map(|name| (*name).to_owned()));
                    is_constrained = true;
                }
                "comment" | "subscribe_event_types" => {}
                _ => is_constrained = true,
            }
        }
        rules.push(MigratedPolicyRule {
            path: label.name.clone(),
            is_restriction: is_constrained || capabilities.contains("deny"),
            capabilities,
        });
    }
    Some(rules)
}

/// What the older setting `policy = "…"` stands for.
fn shorthand_capabilities(level: &str) -> &'static [&'static str] {
    match level {
        "deny" => &["deny"],
        "read" => &["read", "list"],
        "write" => &["read", "list", "create", "update", "delete"],
        "sudo" => &["read", "list", "create", "update", "delete", "sudo"],
        _ => &[],
    }
}

impl MigratedPolicyRule {
    /// Whether a token that also has the rules in `others` could do more without this rule. Only
    /// the most specific rule applies, so a grant can restrict too.
    pub(super) fn restricts<'r>(&self, others: impl IntoIterator<Item = &'r Self>) -> bool {
        self.is_restriction
            || others.into_iter().any(|other| {
                other.may_be_wider_than(self)
                    && !other.capabilities.contains("deny")
                    && !other.capabilities.is_subset(&self.capabilities)
            })
    }

    /// Whether this rule can grant a write to `path`, judging by the text before its first wildcard
    /// or template.
    pub(super) fn may_write(&self, path: &str) -> bool {
        let mut capabilities = self.capabilities.iter();
        let writes = capabilities.any(|name| matches!(name.as_str(), "create" | "update"));
        let covers = if self.literal_prefix() == self.normalized_path() {
            path.eq_ignore_ascii_case(self.normalized_path())
        } else {
            path.starts_with(self.literal_prefix())
        };
        writes && covers
    }

    /// Whether this rule's path can be wider than that of `narrow`, judging by the text before its
    /// first wildcard.
    fn may_be_wider_than(&self, narrow: &Self) -> bool {
        let Some((literal, _)) = self.normalized_path().split_once(['*', '+']) else {
            return false;
        };
        // A template can expand to the other rule's literal text.
        let prefix = if narrow.path.contains("{{") {
            literal
        } else {
            self.literal_prefix()
        };
        self.path != narrow.path && narrow.normalized_path().starts_with(prefix)
    }

    fn normalized_path(&self) -> &str {
        self.path.trim_start_matches('/')
    }

    /// The path up to its first wildcard or template.
    fn literal_prefix(&self) -> &str {
        self.normalized_path()
            .split(['*', '+', '{'])
            .next()
            .unwrap_or_default()
    }

    /// Whether this rule can cover endpoints that take IDs. Elsewhere an ID is part of a name, such
    /// as a secret's, and names do not change.
    fn covers_id_endpoints(&self) -> bool {
        let literal_prefix = self.literal_prefix();
        ["identity/", "sys/locked-users/"]
            .iter()
            .any(|prefix| literal_prefix.starts_with(*prefix) || prefix.starts_with(literal_prefix))
    }

    /// Whether a template puts an ID into a name, as in `kv/{{identity.entity.id}}`. Copied items
    /// keep the source's ID in their names, so the rule does not match them on the target.
    pub(super) fn has_id_template_in_name(&self) -> bool {
        !self.normalized_path().starts_with("identity/")
            && self.path.split("{{").skip(1).any(is_id_template)
    }

    /// Whether this rule, after [`translate_ids`], can fail to match a path that it matched on the
    /// source.
    pub(super) fn is_broken_by_new_ids(&self, ids: &MigratedIdMap) -> bool {
        let path = self.normalized_path();
        let is_target_id = |word: &str| ids.values().any(|target_id| target_id == word);
        // If the parsed path still has a source ID, that was written with escape sequences, and
        // `translate_ids` missed it.
        let quoted = format!("\"{}\"", self.path);
        if self.has_id_template_in_name()
            || translate_ids(&quoted, std::slice::from_ref(self), ids) != quoted
        {
            return true;
        }

        // A rule without a literal prefix covers names as well as IDs, and names keep the source's
        // ID.
        if self.literal_prefix().is_empty()
            && id_candidates(path).any(|(_, word)| is_target_id(word))
        {
            return true;
        }

        // The selector is the path segment where an endpoint takes an ID or an accessor.
        let is_identity_path = path.starts_with("identity/");
        let selector = if let Some(rest) = path.strip_prefix("sys/locked-users/") {
            Some(rest)
        } else if is_identity_path
            || self.literal_prefix().is_empty()
            || path.contains("/identity/")
        {
            path.split_once("/id/").map(|(_, rest)| rest)
        } else {
            None
        };
        let selector = selector.and_then(|rest| rest.split('/').next());
        let selector = selector.unwrap_or_default().trim_end_matches('*');

        // Any other selector cannot be translated: it is the prefix of an ID, an ID in metadata, or
        // an ID of another namespace.
        !(matches!(selector, "" | "+")
            || is_target_id(selector)
            || selector.strip_prefix("{{").is_some_and(is_id_template)
            || (is_identity_path && Uuid::try_parse(selector).is_ok()))
    }
}

/// Whether a template expands to an ID. `rest` is the text after its `{{`.
fn is_id_template(rest: &str) -> bool {
    let template = rest.split("}}").next().unwrap_or_default().trim();
    template.ends_with(".id") && !template.contains("metadata.")
}

/// Runs of the characters that IDs and accessors consist of, with their offsets.
fn id_candidates(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_');
    let mut offset = 0;
    text.split_inclusive(is_separator).map(move |piece| {
        let start = offset;
        offset += piece.len();
        (start, piece.trim_end_matches(is_separator))
    })
}

/// Replaces the source's IDs and accessors in a policy with the target's: in templates, and in the
/// paths and parameters of endpoints that take them.
pub(super) fn translate_ids(
    text: &str,
    rules: &[MigratedPolicyRule],
    ids: &MigratedIdMap,
) -> String {
    let occurrences: Vec<_> = id_candidates(text)
        .filter_map(|(start, word)| Some((start, word, ids.get(word)?)))
        .collect();
    if occurrences.is_empty() {
        return text.to_owned();
    }

    // For each `path` block, by the offset of its label: whether it covers endpoints that take IDs.
    let mut blocks = BTreeMap::new();
    for rule in rules {
        let label = format!("\"{}\"", rule.path);
        for (start, _) in text.match_indices(label.as_str()) {
            // A parameter can have the same name or value as a path, but no block follows it.
            let rest = text.get(start + label.len()..).unwrap_or_default();
            let rest = rest.trim_start_matches([' ', '\t', '\r', '\n', '=', ':']);
            let rest = rest.strip_prefix('[').unwrap_or(rest).trim_start();
            if rest.is_empty() || rest.starts_with(['{', '#', '/']) {
                blocks.insert(start, rule.covers_id_endpoints());
            }
        }
    }

    let mut translated = String::new();
    let mut copied_up_to = 0;
    for (start, source_id, target_id) in occurrences {
        let before = text.get(..start).unwrap_or_default();
        let is_template = before.ends_with("identity.groups.ids.")
            || before.ends_with("identity.entity.aliases.");
        let block = blocks.range(..start).next_back();
        let takes_ids = block.is_some_and(|(_, takes_ids)| *takes_ids);
        if is_template || (takes_ids && !before.ends_with("/name/")) {
            translated.push_str(text.get(copied_up_to..start).unwrap_or_default());
            translated.push_str(target_id);
            copied_up_to = start + source_id.len();
        }
    }
    translated.push_str(text.get(copied_up_to..).unwrap_or_default());
    translated
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids() -> MigratedIdMap {
        MigratedIdMap::from([("old-1".to_owned(), "new-1".to_owned())])
    }

    fn translated(text: &str) -> String {
        translate_ids(text, &parse(text).unwrap(), &ids())
    }

    fn rule(path: &str, capability: &str) -> MigratedPolicyRule {
        let text = format!(r#"path "{path}" {{ capabilities = ["{capability}"] }}"#);
        parse(&translated(&text)).unwrap().remove(0)
    }

    #[test]
    fn ids_are_replaced_and_names_are_kept() {
        let policy = r#"
            path "identity/group/id/ID" { capabilities = ["deny"] } # é
            path "kv/old-1/{{identity.groups.ids.ID.name}}" { capabilities = ["deny"] }
            path "identity/group/name/old-1" { capabilities = ["deny"] }
            path "identity/group" { denied_parameters = { "id" = ["ID", "old-12"] } }"#;
        let json = r#"{"path": {"kv/old-1": {"capabilities": ["deny"]}, "identity/entity/id/ID": {"capabilities": ["deny"]}}}"#;
        for text in [policy, json] {
            assert_eq!(
                translated(&text.replace("ID", "old-1")),
                text.replace("ID", "new-1")
            );
        }
    }

    #[test]
    fn rules_that_stop_matching_when_ids_change_are_detected() {
        for (path, expected) in [
            ("kv/{{ identity.entity.id }}/*", true),
            ("identity/group/id/old*", true),
            ("identity/group/id/{{identity.entity.metadata.id}}", true),
            ("team/identity/group/id/old-1", true),
            ("+/data/old-1", true),
            ("identity/group/id/old-1", false),
            ("identity/entity/id/{{identity.entity.id}}", false),
            ("identity/group/id/*", false),
            ("kv/id/old-1", false),
            ("*", false),
        ] {
            assert_eq!(
                rule(path, "deny").is_broken_by_new_ids(&ids()),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn a_narrower_grant_restricts_a_wider_one() {
        let narrow = rule("kv/a", "read");
        assert!(narrow.restricts([&rule("kv/*", "update")]));
        let folder = rule("kv/{{identity.entity.id}}", "list");
        assert!(!folder.restricts([&rule("kv/{{identity.entity.id}}/*", "read")]));
        assert!(!narrow.restricts([&rule("kv/*", "read"), &rule("other/*", "update")]));
    }
}

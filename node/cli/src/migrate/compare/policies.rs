//! Compares the capabilities of each policy on its own, whether or not a token has it.
//!
//! A source evaluates a policy only for a token, and creating one would be a write. So its side is
//! computed from its text. The target evaluates its own text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{
    capabilities::{PATHS_PER_REQUEST, SAMPLE_NAME, request_paths},
    fields::text,
    servers::ComparedServers,
    source_acl::{AclDialect, SourceAcl},
};
use crate::migrate::{
    rules,
    server::{MigrateError, MigratedFields, ReadOnlyLookup},
};

impl ComparedServers {
    /// Returns the paths that each policy mentions on either server.
    pub(super) fn compare_policies(
        &mut self,
        namespace: &str,
    ) -> Result<BTreeMap<String, BTreeSet<String>>, MigrateError> {
        let folder = format!("{namespace}sys/policies/acl/");
        let mut patterns_by_policy = BTreeMap::new();
        for name in self
            .list_all(&folder)?
            .into_iter()
            .filter(|name| name != "root")
        {
            let path = format!("{folder}{name}");
            let [Some(old), Some(new)] = self.read_listed(&path)? else {
                continue;
            };
            match self.compare_policy(namespace, &name, &old, &new) {
                Err(MigrateError::ItemFailed(reason)) => self.report.add_unreadable(&path, &reason),
                patterns => {
                    patterns_by_policy.insert(name, patterns?);
                }
            }
        }
        Ok(patterns_by_policy)
    }

    fn compare_policy(
        &mut self,
        namespace: &str,
        name: &str,
        old: &MigratedFields,
        new: &MigratedFields,
    ) -> Result<BTreeSet<String>, MigrateError> {
        let parse = |document: &str| {
            rules::parse(document)
                .ok_or_else(|| MigrateError::ItemFailed("its rules cannot be parsed".to_owned()))
        };
        let mut rules = parse(text(old, "policy"))?;
        rules.extend(parse(text(new, "policy"))?);
        let patterns: BTreeSet<String> = rules.into_iter().map(|rule| rule.path).collect();
        let templates: BTreeSet<&str> = patterns
            .iter()
            .flat_map(|path| templates_in(path))
            .collect();
        let fill = |original: &str| {
            templates
                .iter()
                .fold(original.to_owned(), |filled, template| {
                    filled.replace(*template, SAMPLE_NAME)
                })
        };

        let dialect = AclDialect::of(old);
        let source_acl = SourceAcl::new(dialect, parse(&fill(text(old, "policy")))?);
        let document = if text(new, "disabled_reason").is_empty() {
            fill(text(new, "policy"))
        } else {
            r#"path "*" { capabilities = ["deny"] }"#.to_owned()
        };
        let basis = format!(
            "computed from the source's text by {}'s rules",
            dialect.name()
        );
        let samples = request_paths(
            patterns
                .iter()
                .map(|pattern| (fill(pattern), pattern.as_str())),
        );
        let (folders, others): (Vec<_>, Vec<_>) = samples
            .into_iter()
            .partition(|(path, _)| path.ends_with('/'));
        for (operation, samples) in [("list", folders), ("read", others)] {
            for chunk in samples.chunks(PATHS_PER_REQUEST) {
                let paths: Vec<_> = chunk.iter().map(|(path, _)| path).collect();
                let body = json!({
                    "policies": { "compared": document },
                    "operation": operation,
                    "paths": paths,
                });
                let response = self
                    .target
                    .look_up(namespace, ReadOnlyLookup::PolicyText, &body)?;
                let response = response.unwrap_or_default();
                for (path, pattern) in chunk {
                    let subject = format!("{namespace}{pattern} in policy {name}");
                    let pair = [
                        Some(source_acl.capabilities(path)),
                        explained_capabilities(&response, path),
                    ];
                    self.record_capabilities(&subject, &format!("{namespace}{path}"), pair, &basis);
                }
            }
        }
        Ok(patterns)
    }
}

/// Each `{{…}}`, with its braces.
fn templates_in(pattern: &str) -> impl Iterator<Item = &str> {
    let pieces = pattern.split_inclusive("}}");
    pieces.filter_map(|piece| piece.get(piece.find("{{")?..))
}

fn explained_capabilities(response: &MigratedFields, path: &str) -> Option<BTreeSet<String>> {
    let names = response.get("paths")?.get(path)?.get("capabilities")?;
    let names = names.as_array()?.iter().filter_map(Value::as_str);
    Some(names.map(str::to_owned).collect())
}

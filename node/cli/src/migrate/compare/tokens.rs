//! Compares the tokens of a namespace, and their capabilities, which both servers evaluate by
//! accessor. This covers combinations of policies, and templates with real identities.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use strongroom_kit::case::Case as _;

use super::{fields::text, servers::ComparedServers};
use crate::migrate::server::{MigrateError, MigratedFields, ReadOnlyLookup};

/// A token's own policies, and those of its entity and groups.
fn policies_of(token: &MigratedFields) -> BTreeSet<String> {
    let lists = ["policies", "identity_policies"]
        .into_iter()
        .filter_map(|name| token.get(name)?.as_array());
    lists
        .flatten()
        .filter_map(Value::as_str)
        .map(|name| name.fold_case())
        .collect()
}

impl ComparedServers {
    pub(super) fn compare_tokens(&mut self, namespace: &str) -> Result<(), MigrateError> {
        let patterns_by_policy = self.compare_policies(namespace)?;
        let mut unchecked: BTreeSet<&String> = patterns_by_policy.keys().collect();
        let mut checked = BTreeSet::new();
        for accessor in self.list(&format!("{namespace}auth/token/accessors/"))? {
            let Some(token) = self.compare_token(namespace, &accessor)? else {
                continue;
            };
            let policies = policies_of(&token);
            let patterns = policies
                .iter()
                .filter_map(|name| patterns_by_policy.get(name));
            let patterns: Vec<&str> = patterns.flatten().map(String::as_str).collect();
            // One token stands for all with the same policies and, for templates, the same entity.
            let is_templated = patterns.iter().any(|pattern| pattern.contains("{{"));
            let entity_id = if is_templated {
                text(&token, "entity_id")
            } else {
                ""
            };
            let combination = (policies, entity_id.to_owned());
            if patterns.is_empty()
                || combination.0.contains("root")
                || checked.contains(&combination)
            {
                continue;
            }
            // A source refuses to evaluate the token of a disabled or deleted entity.
            let owner_id = text(&token, "entity_id");
            let entity = self.read_identity(namespace, "entity/id", owner_id)?;
            if !owner_id.is_empty() && entity.get("disabled") != Some(&Value::Bool(false)) {
                continue;
            }
            let paths = self.sample_paths(namespace, &entity, &patterns)?;
            if self.compare_capabilities(namespace, &accessor, &combination.0, &paths)? {
                for name in &combination.0 {
                    unchecked.remove(name);
                }
                checked.insert(combination);
            }
        }
        let names = unchecked.iter().map(|name| format!("{namespace}{name}"));
        self.report.policies_without_token.extend(names);
        Ok(())
    }

    /// Returns the source's token if both servers have it.
    fn compare_token(
        &mut self,
        namespace: &str,
        accessor: &str,
    ) -> Result<Option<MigratedFields>, MigrateError> {
        let path = format!("{namespace}auth/token/accessors/{accessor}");
        let body = json!({ "accessor": accessor });
        let pair = self.fetch(&path, |server| {
            server.look_up(namespace, ReadOnlyLookup::Token, &body)
        })?;
        let pair = pair.unwrap_or_default();
        let mut ignored = vec!["ttl", "issue_time"];
        match &pair {
            [None, Some(new)] if policies_of(new).contains("root") => {
                self.report.skip(
                    "accessors of root tokens that only the target has",
                    accessor,
                );
                return Ok(None);
            }
            // It is used up, and the source has not removed it yet.
            [Some(old), None] if old.get("num_uses").is_some_and(|uses| *uses == -1) => {
                return Ok(None);
            }
            // The target returns those of the wrapped response.
            [Some(old), _] if policies_of(old).contains("response-wrapping") => {
                ignored.extend(["path", "creation_time"]);
            }
            _ => {}
        }
        Ok(self
            .compare_expiring(&path, pair, &ignored)
            .map(|[old, _]| old))
    }
}

//! Turns the paths of policies into request paths, and compares capabilities on them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::servers::{ComparedServers, ResponsePair};
use crate::migrate::server::{MigrateError, MigratedFields, ReadOnlyLookup, parse_field};

/// Stands in for a wildcard, and for a template without a value.
pub(super) const SAMPLE_NAME: &str = "sample";
pub(super) const PATHS_PER_REQUEST: usize = 500;
/// The folders in which a listing can require `sudo`.
const SUDO_LISTINGS: [&str; 6] = [
    "auth/token/accessors/",
    "sys/config/",
    "sys/leases/",
    "sys/plugins/",
    "sys/raw/",
    "sys/storage/",
];

/// Request paths, each with the policy's path that it is a sample of. The report shows only the
/// latter, because a template can expand to a credential such as a role ID.
type SampledPolicyPaths<'p> = Vec<(String, &'p str)>;

/// Samples each pattern, which is given with its templates filled in, and as it was written.
pub(super) fn request_paths<'p>(
    patterns: impl IntoIterator<Item = (String, &'p str)>,
) -> SampledPolicyPaths<'p> {
    let mut paths = BTreeMap::new();
    for (filled, pattern) in patterns {
        let segments = filled.trim_start_matches('/').split('/');
        let segments: Vec<_> = segments
            .map(|name| if name == "+" { SAMPLE_NAME } else { name })
            .collect();
        let mut path = segments.join("/");
        if let Some(prefix) = path.strip_suffix('*') {
            paths.insert(format!("{prefix}{SAMPLE_NAME}"), pattern);
            path.pop();
        }
        if !path.is_empty() {
            paths.insert(path, pattern);
        }
    }
    paths.into_iter().collect()
}

impl ComparedServers {
    pub(super) fn sample_paths<'p>(
        &mut self,
        namespace: &str,
        entity: &Value,
        patterns: &[&'p str],
    ) -> Result<SampledPolicyPaths<'p>, MigrateError> {
        let mut filled = Vec::new();
        for pattern in patterns {
            let mut pieces = pattern.split("{{");
            let mut path = pieces.next().unwrap_or_default().to_owned();
            for piece in pieces {
                let (selector, rest) = piece.split_once("}}").unwrap_or(("", piece));
                let value = self.template_value(namespace, entity, selector.trim())?;
                path.push_str(value.as_deref().unwrap_or(SAMPLE_NAME));
                path.push_str(rest);
            }
            filled.push((path, *pattern));
        }
        Ok(request_paths(filled))
    }

    /// The source's entity or group; `null` if there is none.
    pub(super) fn read_identity(
        &mut self,
        namespace: &str,
        folder: &str,
        name: &str,
    ) -> Result<Value, MigrateError> {
        // A policy's author must not choose another endpoint.
        if name.is_empty() || name.contains("..") {
            return Ok(Value::Null);
        }
        let path = format!("{namespace}identity/{folder}/{name}");
        let [old, _] = self
            .fetch(&path, |server| server.read(&path))?
            .unwrap_or_default();
        Ok(old.map_or(Value::Null, Value::Object))
    }

    fn template_value(
        &mut self,
        namespace: &str,
        entity: &Value,
        selector: &str,
    ) -> Result<Option<String>, MigrateError> {
        let parts: Vec<_> = selector.splitn(5, '.').collect();
        Ok(match parts.as_slice() {
            ["identity", "entity", "aliases", accessor, field] => {
                let mut aliases = entity
                    .get("aliases")
                    .and_then(Value::as_array)
                    .into_iter()
                    .flatten();
                let alias = aliases
                    .find(|alias| select(alias, "mount_accessor").as_deref() == Some(*accessor));
                alias.and_then(|alias| select(alias, field))
            }
            ["identity", "entity", field @ ..] => select(entity, &field.join(".")),
            ["identity", "groups", "ids", id, field] => {
                select(&self.read_identity(namespace, "group/id", id)?, field)
            }
            ["identity", "groups", "names", name, field] => {
                select(&self.read_identity(namespace, "group/name", name)?, field)
            }
            _ => None,
        })
    }

    /// Returns whether both servers evaluated the token on all paths.
    pub(super) fn compare_capabilities(
        &mut self,
        namespace: &str,
        accessor: &str,
        policies: &BTreeSet<String>,
        paths: &[(String, &str)],
    ) -> Result<bool, MigrateError> {
        let holder = format!("policies {}", join(policies));
        let basis = format!("for accessor {accessor}");
        for chunk in paths.chunks(PATHS_PER_REQUEST) {
            let requested: Vec<_> = chunk.iter().map(|(path, _)| path).collect();
            let body = json!({ "accessor": accessor, "paths": requested });
            let subject = format!("{namespace}sys/capabilities-accessor with {holder}");
            let pair = self.fetch(&subject, |server| {
                server.look_up(namespace, ReadOnlyLookup::Capabilities, &body)
            })?;
            let Some([Some(old), Some(new)]) = pair else {
                return Ok(false);
            };
            for (path, pattern) in chunk {
                let subject = format!("{namespace}{pattern} with {holder}");
                let pair = [&old, &new].map(|response| capabilities_at(response, path));
                self.record_capabilities(&subject, &format!("{namespace}{path}"), pair, &basis);
            }
        }
        Ok(true)
    }

    /// `path` includes its namespace, and `basis` says how the source's side was found.
    pub(super) fn record_capabilities(
        &mut self,
        subject: &str,
        path: &str,
        pair: ResponsePair<BTreeSet<String>>,
        basis: &str,
    ) {
        let [Some(old), Some(new)] = pair else {
            self.report
                .add_unreadable(subject, "a server returned no capabilities");
            return;
        };
        let is_folder = path.ends_with('/');
        if old == new || (is_folder && self.is_listed_alike(path, &old, &new)) {
            self.report.equal_capabilities += 1;
            return;
        }
        let scope = if is_folder {
            "listing the folder: "
        } else {
            ""
        };
        let [old, new] = [&old, &new].map(join);
        let difference = format!("{scope}[{old}] on the source, [{new}] on the target, {basis}");
        self.report.add_difference(subject, &difference);
    }

    /// For a folder, a server returns all capabilities of the rule that decides its listing. The
    /// products may choose different rules, which matters only if the listing's outcome differs.
    fn is_listed_alike(
        &self,
        folder: &str,
        old: &BTreeSet<String>,
        new: &BTreeSet<String>,
    ) -> bool {
        let has_no_listing = folder.ends_with("sys/tools/hash/")
            || self
                .kv_data_folders
                .iter()
                .any(|data| folder.starts_with(data.as_str()));
        let needs_sudo = SUDO_LISTINGS.iter().any(|part| folder.contains(part));
        let agree_on = |name: &str| old.contains(name) == new.contains(name);
        let sudo_matters = needs_sudo && old.contains("list");
        has_no_listing || (agree_on("list") && (!sudo_matters || agree_on("sudo")))
    }
}

/// A field such as `name` or `metadata.KEY`.
fn select(object: &Value, field: &str) -> Option<String> {
    let value = field
        .splitn(2, '.')
        .try_fold(object, |value, name| value.get(name))?;
    value.as_str().map(str::to_owned)
}

fn capabilities_at(response: &MigratedFields, path: &str) -> Option<BTreeSet<String>> {
    let names: BTreeSet<String> = parse_field(response, path).ok()?;
    (!names.is_empty()).then_some(names)
}

fn join(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

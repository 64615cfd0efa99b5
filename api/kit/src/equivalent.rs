//! Vault's equivalents of the endpoints that Vault lacks.
//!
//! A policy written for Vault can cover such an endpoint with a wildcard, but its exceptions name only Vault's paths. So the row declares
//! the operations of Vault that have the same effect, and a caller needs those too, unless a rule names the added endpoint.

use serde_json::{Map, Value};

use crate::{Operation, RequestFields, Row, row::is_generic_name};

/// Occurs in no request path, so only a wildcard matches it.
pub const UNNAMED: char = '\0';

/// What a row declares with [`Endpoint::vault_equivalents`](crate::Endpoint::vault_equivalents).
#[derive(Debug)]
#[non_exhaustive]
pub struct VaultEquivalents {
    /// The start of the row's pattern that a rule for Vault's paths can have too.
    pub shared_prefix: &'static str,
    /// Vault's operations, with templates of their paths.
    pub operations: Vec<(Operation, &'static str)>,
}

/// A request to an endpoint that Vault lacks. Paths are relative to the mount.
#[derive(Debug)]
#[non_exhaustive]
pub struct AddedEndpointRequest {
    /// The request's path.
    pub path: String,
    /// `path` with [`UNNAMED`] where it departs from Vault's paths. A rule that matches this too does not name the endpoint.
    pub unnamed_path: String,
    /// The requests that have the same effect in Vault.
    pub equivalents: Vec<EquivalentRequest>,
}

/// A request to one of Vault's endpoints.
#[derive(Debug)]
#[non_exhaustive]
pub struct EquivalentRequest {
    /// Its operation.
    pub operation: Operation,
    /// Its path, or the folder if `for_each_entry`.
    pub path: String,
    /// It stands for a request to every entry of the folder.
    pub for_each_entry: bool,
    /// Its parameters; `None` if they are those of the original request.
    pub fields: Option<RequestFields>,
    /// Whether the endpoint requires `sudo`.
    pub needs_sudo: bool,
}

impl VaultEquivalents {
    /// Fills in the templates for a request to `row`. Without `fields`, those that depend on a field are left out.
    pub(crate) fn resolve(
        &self,
        row: &Row,
        path: &str,
        fields: Option<&RequestFields>,
        needs_sudo: impl Fn(Operation, &str) -> bool,
    ) -> AddedEndpointRequest {
        let resolve = |&(operation, template): &(Operation, &str)| {
            let (template, flag) = template.split_once('?').unwrap_or((template, ""));
            let (mut path, for_each_entry) = expand_template(template, row.pattern, path, fields)?;
            if for_each_entry || operation == Operation::List {
                path.push('/');
            }
            let entry = if for_each_entry { "entry" } else { "" };
            let flag = (!flag.is_empty()).then(|| (flag.to_owned(), Value::Bool(true)));
            let has_own_fields = flag.is_some() || operation != row.operation;
            Some(EquivalentRequest {
                operation,
                needs_sudo: needs_sudo(operation, &format!("{path}{entry}")),
                path,
                for_each_entry,
                fields: has_own_fields.then(|| flag.into_iter().collect::<Map<_, _>>().into()),
            })
        };
        AddedEndpointRequest {
            path: path.to_owned(),
            unnamed_path: self.unnamed_path(path),
            equivalents: self.operations.iter().filter_map(resolve).collect(),
        }
    }

    fn unnamed_path(&self, path: &str) -> String {
        // Whole segments can be parameters, so their lengths come from the path.
        let whole_segments = path.split_inclusive('/');
        let whole_segments = whole_segments.take(self.shared_prefix.matches('/').count());
        let partial_segment = self.shared_prefix.rsplit('/').next().unwrap_or_default();
        let prefix_len = whole_segments.map(str::len).sum::<usize>() + partial_segment.len();
        let (prefix, suffix) = path.split_at_checked(prefix_len).unwrap_or((path, ""));
        format!("{prefix}{UNNAMED}{suffix}")
    }
}

/// The path for `template`, and whether it is a folder whose every entry is meant.
fn expand_template(
    template: &str,
    pattern: &str,
    path: &str,
    fields: Option<&RequestFields>,
) -> Option<(String, bool)> {
    let mut segments = Vec::new();
    for segment in template.split('/') {
        let value = match parameter_name(segment) {
            Some(name) => match path_parameter(pattern, path, name) {
                Some(value) => Some(value),
                // Handlers convert other values, so those could mean any entry.
                None => fields?
                    .get(name)
                    .and_then(Value::as_str)
                    .filter(|text| is_generic_name(text)),
            },
            None => Some(segment).filter(|segment| *segment != "+"),
        };
        match value {
            Some("") => {}
            Some(value) => segments.push(value),
            None => return Some((segments.join("/"), true)),
        }
    }
    Some((segments.join("/"), false))
}

fn parameter_name(segment: &str) -> Option<&str> {
    let name = segment.strip_prefix('{')?.strip_suffix('}')?;
    Some(name.trim_start_matches(['*', '+']))
}

/// The value that `path` has for the parameter `name` of `pattern`.
fn path_parameter<'p>(pattern: &str, path: &'p str, name: &str) -> Option<&'p str> {
    let mut segments = pattern.split('/').enumerate();
    let (index, segment) = segments.find(|(_, segment)| parameter_name(segment) == Some(name))?;
    let rest = path.splitn(index + 1, '/').nth(index).unwrap_or_default();
    if segment.contains(['*', '+']) {
        return Some(rest.trim_end_matches('/'));
    }
    rest.split('/').next()
}

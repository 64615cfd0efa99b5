//! Maps endpoints that Vault lacks ("added endpoints") to their equivalents in Vault, for
//! authorization.
//!
//! A policy written for Vault can cover an added endpoint with a wildcard, but its exceptions to
//! the wildcard, such as `deny` rules, name only Vault's paths. The endpoint's row therefore
//! declares the Vault operations that have the same effect. The caller must be allowed those too,
//! unless a policy rule *names* the added endpoint: it spells out more of the path than the
//! endpoint shares with Vault's paths. The core enforces this; this module computes the paths.
//!
//! In a path template, `{name}` is a path parameter or request field, a final `+` stands for every
//! entry of the folder, and a final `?name` is a boolean field that the request to Vault would set
//! to true.

use serde_json::{Map, Value};

use crate::{Operation, RequestFields, Row, row::is_generic_name};

/// A character that occurs in no request path, so only a wildcard matches it. It tests whether a
/// rule names an endpoint: see [`AddedEndpointRequest::wildcard_probe_path`].
pub const UNNAMED: char = '\0';

/// The declaration that a row makes with
/// [`Endpoint::vault_equivalents`](crate::Endpoint::vault_equivalents).
#[derive(Debug)]
#[non_exhaustive]
pub struct VaultEquivalents {
    /// The prefix of the row's pattern that a policy rule for Vault's paths can also start with.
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
    /// `path` with [`UNNAMED`] inserted after the shared prefix. A rule that also matches this path
    /// does not name the endpoint.
    pub wildcard_probe_path: String,
    /// The requests that have the same effect in Vault.
    pub equivalents: Vec<EquivalentRequest>,
}

/// A request to one of Vault's endpoints.
#[derive(Debug)]
#[non_exhaustive]
pub struct EquivalentRequest {
    /// The operation in Vault.
    pub operation: Operation,
    /// The path in Vault, or the folder if `for_each_entry` is set.
    pub path: String,
    /// Whether this represents one request for every entry of the folder.
    pub for_each_entry: bool,
    /// The request's parameters, or `None` if they are those of the original request.
    pub fields: Option<RequestFields>,
    /// Whether the endpoint requires `sudo`.
    pub needs_sudo: bool,
}

impl VaultEquivalents {
    /// Expands the path templates for a request to `row`. If `fields` is `None`, templates that
    /// depend on a field are skipped.
    pub(crate) fn resolve(
        &self,
        row: &Row,
        path: &str,
        fields: Option<&RequestFields>,
        needs_sudo: impl Fn(Operation, &str) -> bool,
    ) -> AddedEndpointRequest {
        let resolve = |&(operation, template): &(Operation, &str)| {
            let (template, flag) = template.split_once('?').unwrap_or((template, ""));
            let ExpandedTemplate {
                mut path,
                for_each_entry,
            } = expand_template(template, row.pattern, path, fields)?;
            if for_each_entry || operation == Operation::List {
                path.push('/');
            }

            let sample_entry = if for_each_entry { "entry" } else { "" };
            let flag = match flag {
                "" => None,
                name => Some((name.to_owned(), Value::Bool(true))),
            };
            let own_fields = if flag.is_some() || operation != row.operation {
                Some(flag.into_iter().collect::<Map<_, _>>().into())
            } else {
                None
            };

            Some(EquivalentRequest {
                operation,
                needs_sudo: needs_sudo(operation, &format!("{path}{sample_entry}")),
                path,
                for_each_entry,
                fields: own_fields,
            })
        };

        AddedEndpointRequest {
            path: path.to_owned(),
            wildcard_probe_path: self.wildcard_probe_path(path),
            equivalents: self.operations.iter().filter_map(resolve).collect(),
        }
    }

    fn wildcard_probe_path(&self, path: &str) -> String {
        // Whole segments can be parameters, so their lengths come from the path.
        let segment_count = self.shared_prefix.matches('/').count();
        let whole_segments = path.split_inclusive('/').take(segment_count);
        let partial_segment = self.shared_prefix.rsplit('/').next().unwrap_or_default();
        let prefix_len = whole_segments.map(str::len).sum::<usize>() + partial_segment.len();
        let (prefix, suffix) = path.split_at_checked(prefix_len).unwrap_or((path, ""));
        format!("{prefix}{UNNAMED}{suffix}")
    }
}

/// The path that a template names.
struct ExpandedTemplate {
    path: String,
    /// Whether `path` is a folder that stands for all of its entries.
    for_each_entry: bool,
}

/// Returns `None` if the template needs a field and `fields` is `None`.
fn expand_template(
    template: &str,
    pattern: &str,
    path: &str,
    fields: Option<&RequestFields>,
) -> Option<ExpandedTemplate> {
    let mut segments = Vec::new();
    for segment in template.split('/') {
        let value = match parameter_name(segment) {
            Some(name) => match path_parameter(pattern, path, name) {
                Some(value) => Some(value),
                // A handler may coerce a value that is not a plain name, such as a number, so that
                // value is treated as naming every entry of the folder.
                None => fields?
                    .get(name)
                    .and_then(Value::as_str)
                    .filter(|text| is_generic_name(text)),
            },
            None if segment == "+" => None,
            None => Some(segment),
        };
        match value {
            Some("") => {}
            Some(value) => segments.push(value),
            None => {
                return Some(ExpandedTemplate {
                    path: segments.join("/"),
                    for_each_entry: true,
                });
            }
        }
    }
    Some(ExpandedTemplate {
        path: segments.join("/"),
        for_each_entry: false,
    })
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

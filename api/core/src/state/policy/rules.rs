//! Parses a policy document into its rules.

use std::convert::identity;

use serde_json::Value;
use strongroom_kit::{
    Capabilities,
    case::Case as _,
    hcl::{self, HclItem},
};

use super::{
    PolicyError,
    constraints::{self, ParameterConstraints, RuleConstraints},
    control_group::{self, ControlFactor},
    pattern::PathTemplate,
    settings::{parse_capabilities, parse_seconds, parse_seconds_rounded_up},
};

/// The size limit of a policy document. Storage normally accepts no larger values.
const MAX_POLICY_BYTES: usize = 1024 * 1024;

/// One `path` block of a policy.
#[derive(Clone, Debug)]
pub(super) struct PolicyRule {
    pub(super) line: u32,
    /// The path as it was written.
    pub(super) path: String,
    pub(super) template: PathTemplate,
    pub(super) capabilities: Capabilities,
    pub(super) constraints: Option<Box<RuleConstraints>>,
    pub(super) factors: Vec<ControlFactor>,
    /// See [`control_group::is_extended`].
    pub(super) has_extended_control_group: bool,
    /// Whether a setting [`is_empty_restriction`].
    pub(super) has_empty_restriction: bool,
}

pub(super) fn parse(text: &str) -> Result<Vec<PolicyRule>, PolicyError> {
    if text.len() > MAX_POLICY_BYTES {
        return Err(PolicyError {
            line: 1,
            what: "the policy is larger than 1 MiB".to_owned(),
        });
    }
    let items = hcl::parse(text)?;
    let is_unknown = |item: &&HclItem| !matches!(item.name.as_str(), "path" | "name");
    if let Some(item) = items.iter().find(is_unknown) {
        return Err(item.error(format!("invalid key {:?}", item.name)));
    }

    let is_json = text.trim_start().starts_with('{');
    let paths = hcl::labelled_blocks(&items, "path")?.into_iter();
    paths
        .map(|(path, settings)| {
            parse_rule(path, settings, is_json).map_err(|error| PolicyError {
                line: error.line,
                what: format!("path {:?}: {}", path.name, error.what),
            })
        })
        .collect()
}

fn parse_rule(
    path: &HclItem,
    settings: &[HclItem],
    is_json: bool,
) -> Result<PolicyRule, PolicyError> {
    let template = PathTemplate::parse(&path.name).map_err(|message| path.error(message))?;
    let mut capabilities = Capabilities::default();
    let mut constraints = RuleConstraints::default();
    let mut control_groups = Vec::new();
    let mut has_empty_restriction = false;
    for setting in settings {
        match setting.name.as_str() {
            "capabilities" => capabilities = capabilities.union(parse_capabilities(setting)?),
            "control_group" => control_groups.push(setting),
            "policy" => capabilities = capabilities.union(parse_policy_shorthand(setting)?),
            "allowed_parameters" => {
                let normalize = if is_json { allowed_in_json } else { identity };
                parse_parameters(setting, normalize, &mut constraints.allowed)?;
            }
            "denied_parameters" => {
                let normalize = if is_json { denied_in_json } else { identity };
                parse_parameters(setting, normalize, &mut constraints.denied)?;
            }
            "required_parameters" => {
                let names = setting.strings()?;
                constraints
                    .required
                    .extend(names.iter().map(|name| name.fold_case()));
            }
            "min_wrapping_ttl" => constraints.min_wrapping_ttl = parse_seconds_rounded_up(setting)?,
            "max_wrapping_ttl" => constraints.max_wrapping_ttl = parse_seconds(setting)?,
            // `subscribe_event_types` restricts `subscribe`, which grants nothing here.
            "comment" | "subscribe_event_types" => {}
            _ if is_empty_restriction(setting) => has_empty_restriction = true,
            name @ ("expiration"
            | "list_scan_response_keys_filter_path"
            | "mfa_methods"
            | "pagination_limit") => {
                return Err(setting.error(format!(
                    "{name} is not supported, and would not be enforced"
                )));
            }
            name => return Err(setting.error(format!("invalid key {name:?}"))),
        }
    }

    let RuleConstraints {
        min_wrapping_ttl: min_wrapping,
        max_wrapping_ttl: max_wrapping,
        ..
    } = constraints;
    if max_wrapping > 0 && max_wrapping < min_wrapping {
        return Err(path.error("max_wrapping_ttl cannot be less than min_wrapping_ttl"));
    }

    if capabilities.contains(Capabilities::DENY) {
        capabilities = Capabilities::DENY;
        constraints = RuleConstraints::default();
    }
    let mut factors = Vec::new();
    for setting in &control_groups {
        factors.extend(control_group::parse(setting, capabilities)?);
    }
    Ok(PolicyRule {
        line: path.line,
        path: path.name.clone(),
        template,
        capabilities,
        constraints: (constraints != RuleConstraints::default()).then(|| Box::new(constraints)),
        factors,
        has_extended_control_group: control_groups.into_iter().any(control_group::is_extended),
        has_empty_restriction,
    })
}

/// Whether `setting` is not supported, but has the value with which it restricts nothing.
fn is_empty_restriction(setting: &HclItem) -> bool {
    match setting.name.as_str() {
        "mfa_methods" => setting.list().is_ok_and(|methods| methods.is_empty()),
        "pagination_limit" => setting.node.to_json() == 0,
        _ => false,
    }
}

/// Parses the legacy form `policy = "read"`, which predates `capabilities`.
fn parse_policy_shorthand(setting: &HclItem) -> Result<Capabilities, PolicyError> {
    let read_capabilities = Capabilities::READ.union(Capabilities::LIST);
    let write_capabilities = read_capabilities
        .union(Capabilities::CREATE)
        .union(Capabilities::UPDATE)
        .union(Capabilities::DELETE);
    match setting.node.to_json().as_str() {
        Some("deny") => Ok(Capabilities::DENY),
        Some("read") => Ok(read_capabilities),
        Some("write") => Ok(write_capabilities),
        Some("sudo") => Ok(write_capabilities.union(Capabilities::SUDO)),
        Some(other) => Err(setting.error(format!("invalid policy {other:?}"))),
        None => Err(setting.error("policy must be a string")),
    }
}

fn parse_parameters(
    setting: &HclItem,
    normalize: fn(Vec<Value>) -> Vec<Value>,
    constraints: &mut ParameterConstraints,
) -> Result<(), PolicyError> {
    for parameter in setting.blocks()?.into_iter().flatten() {
        constraints::add_values(
            constraints,
            &parameter.name.fold_case(),
            &normalize(parameter.list()?),
        );
    }
    Ok(())
}

/// Vault's JSON parser drops booleans from a list. Here they are kept if the list has nothing else,
/// because an empty list allows every value.
fn allowed_in_json(values: Vec<Value>) -> Vec<Value> {
    let mut values = flattened(values);
    if !values.iter().all(Value::is_boolean) {
        values.retain(|value| !value.is_boolean());
    }
    values
}

/// Vault's JSON parser drops booleans from a list, and an empty list denies every value.
fn denied_in_json(values: Vec<Value>) -> Vec<Value> {
    let mut values = flattened(values);
    if values
        .iter()
        .all(|value| value.is_boolean() || *value == Value::Array(Vec::new()))
    {
        values.clear();
    }
    values
}

/// Vault's JSON parser reads `[["a", "b"]]` as `["a", "b"]`.
fn flattened(values: Vec<Value>) -> Vec<Value> {
    match values.as_slice() {
        [Value::Array(items)] if !items.is_empty() => flattened(items.clone()),
        _ => values,
    }
}

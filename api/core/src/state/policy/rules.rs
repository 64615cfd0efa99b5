//! From a policy's text to its rules.

use std::convert::identity;

use serde_json::Value;
use strongroom_kit::{
    Rights,
    case::Case as _,
    duration,
    hcl::{self, Item},
};

use super::{
    PolicyError,
    conditions::{self, Conditions, Parameters},
    pattern::Target,
};

/// Storage takes no more, as a rule.
const MAX_LEN: usize = 1024 * 1024;

/// What a policy says of one path.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) line: u32,
    /// As it was written.
    pub(super) path: String,
    pub(super) target: Target,
    pub(super) rights: Rights,
    pub(super) conditions: Option<Box<Conditions>>,
}

pub(super) fn parse(text: &str) -> Result<Vec<Rule>, PolicyError> {
    if text.len() > MAX_LEN {
        return Err(PolicyError {
            line: 1,
            what: "the policy is larger than 1 MiB".to_owned(),
        });
    }
    let items = hcl::parse(text)?;
    let unknown = |item: &&Item| !matches!(item.name.as_str(), "path" | "name");
    if let Some(item) = items.iter().find(unknown) {
        return Err(item.error(format!("invalid key {:?}", item.name)));
    }
    let is_json = text.trim_start().starts_with('{');
    let paths = hcl::labelled(&items, "path")?.into_iter();
    paths
        .map(|(path, settings)| {
            rule(path, settings, is_json).map_err(|PolicyError { line, what }| PolicyError {
                line,
                what: format!("path {:?}: {what}", path.name),
            })
        })
        .collect()
}

fn rule(path: &Item, settings: &[Item], is_json: bool) -> Result<Rule, PolicyError> {
    let target = Target::parse(&path.name).map_err(|what| path.error(what))?;
    let mut rights = Rights::default();
    let mut conditions = Conditions::default();
    for setting in settings {
        match setting.name.as_str() {
            "capabilities" => {
                for name in setting.texts()? {
                    let right = capability(&name)
                        .ok_or_else(|| setting.error(format!("invalid capability {name:?}")))?;
                    rights = rights.and(right);
                }
            }
            "policy" => rights = rights.and(shorthand(setting)?),
            "allowed_parameters" => {
                let read = if is_json { allowed_in_json } else { identity };
                parameters(setting, read, &mut conditions.allowed)?;
            }
            "denied_parameters" => {
                let read = if is_json { denied_in_json } else { identity };
                parameters(setting, read, &mut conditions.denied)?;
            }
            "required_parameters" => {
                let names = setting.texts()?;
                conditions
                    .required
                    .extend(names.iter().map(|name| name.fold_case()));
            }
            "min_wrapping_ttl" => conditions.min_wrapping = seconds_rounded_up(setting)?,
            "max_wrapping_ttl" => conditions.max_wrapping = seconds(setting)?,
            // The latter narrows down a capability that gives nothing here.
            "comment" | "subscribe_event_types" => {}
            name @ ("control_group"
            | "expiration"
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
    let Conditions {
        min_wrapping,
        max_wrapping,
        ..
    } = conditions;
    if max_wrapping > 0 && max_wrapping < min_wrapping {
        return Err(path.error("max_wrapping_ttl cannot be less than min_wrapping_ttl"));
    }
    if rights.has(Rights::DENY) {
        (rights, conditions) = (Rights::DENY, Conditions::default());
    }
    Ok(Rule {
        line: path.line,
        path: path.name.clone(),
        target,
        rights,
        conditions: (conditions != Conditions::default()).then(|| Box::new(conditions)),
    })
}

fn capability(name: &str) -> Option<Rights> {
    let (_, right) = NAMES.iter().find(|(known, _)| *known == name)?;
    Some(*right)
}

/// Capabilities, in order of their names.
pub(super) const NAMES: [(&str, Rights); 11] = [
    ("create", Rights::CREATE),
    ("delete", Rights::DELETE),
    ("deny", Rights::DENY),
    ("list", Rights::LIST),
    ("patch", Rights::PATCH),
    ("read", Rights::READ),
    // OpenBao's, for listing folders in folders: nothing here needs it. So with the other two without rights, which are Vault's.
    ("scan", Rights(0)),
    ("recover", Rights(0)),
    ("subscribe", Rights(0)),
    ("sudo", Rights::SUDO),
    ("update", Rights::UPDATE),
];

/// `policy = "read"`, older than capabilities.
fn shorthand(setting: &Item) -> Result<Rights, PolicyError> {
    let read = Rights::READ.and(Rights::LIST);
    let write = read
        .and(Rights::CREATE)
        .and(Rights::UPDATE)
        .and(Rights::DELETE);
    match setting.node.json().as_str() {
        Some("deny") => Ok(Rights::DENY),
        Some("read") => Ok(read),
        Some("write") => Ok(write),
        Some("sudo") => Ok(write.and(Rights::SUDO)),
        Some(other) => Err(setting.error(format!("invalid policy {other:?}"))),
        None => Err(setting.error("policy must be a string")),
    }
}

fn parameters(
    setting: &Item,
    read: fn(Vec<Value>) -> Vec<Value>,
    to: &mut Parameters,
) -> Result<(), PolicyError> {
    for parameter in setting.blocks()?.into_iter().flatten() {
        conditions::add(to, &parameter.name.fold_case(), &read(parameter.list()?));
    }
    Ok(())
}

/// Vault's JSON parser drops booleans from a list. They stay if nothing else is in it, because an empty list allows every value.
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

fn seconds_rounded_up(setting: &Item) -> Result<u64, PolicyError> {
    let rounded_down = seconds(setting)?;
    let value = setting.node.json();
    let rounded_up = value.as_str().and_then(duration::parse_rounding_up);
    Ok(rounded_up.unwrap_or(rounded_down))
}

fn seconds(setting: &Item) -> Result<u64, PolicyError> {
    let value = setting.node.json();
    let seconds = duration::seconds(&value)
        .ok_or_else(|| setting.error(format!("{} must be a duration", setting.name)))?;
    let is_nothing = match &value {
        Value::String(text) => !text.contains(|digit| matches!(digit, '1'..='9')),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            true
        }
    };
    if seconds == 0 && !is_nothing {
        return Err(setting.error(format!("{} must be at least 1s", setting.name)));
    }
    Ok(seconds)
}

//! Parses the blocks, in the order in which they are written.

use std::{collections::HashSet, fmt};

use serde_json::Value;
use strongroom_base::environment::Environment;
use strongroom_kit::RequestFields;

use super::{
    error::{InvalidPlanError, PlanProblem},
    http_request, sources,
    value_type::{PlanFields, check_keys},
};
use crate::{
    report::ConfigReport,
    section::ConfigSection,
    syntax::{ConfigEntry, ConfigNode, ConfigValue},
};

const OPTIONAL_REQUEST_KEYS: &[&str] = &["allow_failure", "data", "headers", "token", "when"];

/// All `initialize` blocks of a configuration.
pub struct InitializePlan {
    pub(super) blocks: Vec<InitializeBlock>,
    pub(super) environment: Environment,
}

/// Prints nothing of the requests, which may contain secrets.
impl fmt::Debug for InitializePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitializePlan").finish_non_exhaustive()
    }
}

pub(super) struct InitializeBlock {
    pub(super) name: String,
    pub(super) settings: RequestFields,
    pub(super) requests: Vec<RequestBlock>,
}

pub(super) struct RequestBlock {
    pub(super) name: String,
    pub(super) settings: RequestFields,
}

/// `None` if there are no blocks.
pub(crate) fn parse_stanzas(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<Result<InitializePlan, InvalidPlanError>> {
    match parse_blocks(&top.take_all("initialize")) {
        Ok(blocks) if blocks.is_empty() => None,
        Ok(blocks) => Some(Ok(InitializePlan {
            blocks,
            environment: top.environment.clone(),
        })),
        Err(error) => {
            let message = format!(
                "initialize: {}; this node cannot initialize itself",
                error.problem
            );
            report.add_warning(&error.origin, message);
            Some(Err(error))
        }
    }
}

fn parse_blocks(stanzas: &[ConfigEntry]) -> Result<Vec<InitializeBlock>, InvalidPlanError> {
    let mut blocks = Vec::new();
    for block in named_blocks(stanzas.iter().collect())? {
        let (requests, settings) = entries(&block.node)?
            .into_iter()
            .partition(|entry| entry.name == "request");
        let requests = named_blocks(requests)?.into_iter().map(parse_request);
        blocks.push(InitializeBlock {
            name: block.name.clone(),
            settings: parse_settings(block, settings, &[], &["when"])?,
            requests: requests.collect::<Result<_, _>>()?,
        });
    }
    Ok(blocks)
}

fn parse_request(block: &ConfigEntry) -> Result<RequestBlock, InvalidPlanError> {
    let settings = parse_settings(
        block,
        entries(&block.node)?,
        &["operation", "path"],
        OPTIONAL_REQUEST_KEYS,
    )?;
    if let Some(operation) = settings.get("operation").and_then(Value::as_str) {
        http_request::method(operation).map_err(|problem| problem.at(&block.origin))?;
    }
    Ok(RequestBlock {
        name: block.name.clone(),
        settings,
    })
}

fn parse_settings(
    block: &ConfigEntry,
    entries: Vec<&ConfigEntry>,
    required: &[&'static str],
    optional: &[&str],
) -> Result<RequestFields, InvalidPlanError> {
    let mut settings = to_fields(entries)?;
    settings.retain(|_, value| !value.is_null());
    let settings = RequestFields::from(settings);
    check_keys(&settings, required, optional)
        .and_then(|()| settings.values().try_for_each(sources::validate))
        .map_err(|problem| problem.at(&block.origin))?;
    Ok(settings)
}

/// The labels of `stanzas`, each with its block.
fn named_blocks(stanzas: Vec<&ConfigEntry>) -> Result<Vec<&ConfigEntry>, InvalidPlanError> {
    let mut blocks = Vec::new();
    for stanza in stanzas {
        blocks.extend(entries(&stanza.node)?);
    }
    let mut names = HashSet::new();
    for block in &blocks {
        if !names.insert(block.name.as_str()) {
            return Err(PlanProblem::Duplicate(block.name.clone()).at(&block.origin));
        }
    }
    Ok(blocks)
}

/// The entries of a block, or of a list of blocks, as JSON has them.
fn entries(node: &ConfigNode) -> Result<Vec<&ConfigEntry>, InvalidPlanError> {
    match &node.value {
        ConfigValue::Null => Ok(Vec::new()),
        ConfigValue::Block(entries) => Ok(entries.iter().collect()),
        ConfigValue::List(nodes) => Ok(nodes
            .iter()
            .map(entries)
            .collect::<Result<Vec<_>, _>>()?
            .concat()),
        ConfigValue::Bool(_) | ConfigValue::Number(_) | ConfigValue::Text(_) => Err(
            PlanProblem::Expected("initialize and request", "blocks with a name").at(&node.origin),
        ),
    }
}

fn to_fields(entries: Vec<&ConfigEntry>) -> Result<PlanFields, InvalidPlanError> {
    let mut fields = PlanFields::new();
    for entry in entries {
        if fields
            .insert(entry.name.clone(), to_json(&entry.node)?)
            .is_some()
        {
            return Err(PlanProblem::Duplicate(entry.name.clone()).at(&entry.origin));
        }
    }
    Ok(fields)
}

fn to_json(node: &ConfigNode) -> Result<Value, InvalidPlanError> {
    match &node.value {
        ConfigValue::Null => Ok(Value::Null),
        ConfigValue::Bool(value) => Ok((*value).into()),
        // As written: `0600` must not silently become 600.
        ConfigValue::Number(number) => number.literal.parse().map(Value::Number).map_err(|_| {
            PlanProblem::Expected("a number", "decimal and without leading zeros, or quoted")
                .at(&node.origin)
        }),
        ConfigValue::Text(text) => Ok(text.as_str().into()),
        ConfigValue::List(nodes) => nodes.iter().map(to_json).collect(),
        ConfigValue::Block(entries) => to_fields(entries.iter().collect()).map(Value::from),
    }
}

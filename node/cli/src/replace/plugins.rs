//! Checks that a successor can run every plugin that the node it replaces can run.

use serde_json::Value;

use super::error::StepError;
use crate::{
    api::{CliClient, CliRequestError},
    json_fields::items,
};

pub(super) fn check(api: &mut CliClient, old: &str, new: &str) -> Result<(), StepError> {
    let mut lost = unavailable(api, new)?;
    if !lost.is_empty() {
        // An old node that does not report may have had them all.
        let lacking_before = unavailable(api, old).unwrap_or_default();
        lost.retain(|plugin| !lacking_before.contains(plugin));
    }
    if lost.is_empty() {
        return Ok(());
    }
    Err(StepError::LacksPlugins {
        node: new.to_owned(),
        plugins: lost.join(", "),
    })
}

fn unavailable(api: &mut CliClient, node: &str) -> Result<Vec<String>, CliRequestError> {
    let trial = api.get(&format!("sys/nodes/{node}/unseal-trial"))?;
    let trial = trial.unwrap_or_default();
    let plugins = items(&trial, "/data/unavailable_plugins").filter_map(Value::as_str);
    Ok(plugins.map(str::to_owned).collect())
}

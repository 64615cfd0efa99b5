//! The `operator upgrade` commands: show and raise the cluster's feature level.
//!
//! A node's *recorded level* is the feature level that it has saved in its `node.json`.

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
    options::{RunCommand, WithFormat, WithServer},
    output::{OutputFormat, display_value, render_key_values, render_table},
    response,
    wait::{WaitArgs, nodes_upgraded},
};

const FEATURE_LEVEL_PATH: &str = "sys/storage/raft/feature-level";
const DR_STATUS_PATH: &str = "sys/replication/dr/status";

/// `operator upgrade …`.
#[derive(Subcommand)]
pub enum OperatorUpgradeCommand {
    /// Print the cluster's feature level and the levels that each node supports.
    ///
    /// -wait returns when all nodes are reachable and run the same version.
    #[command(after_help = "Example:\n  $ strongroom operator upgrade status")]
    Status(WithServer<WithFormat<UpgradeStatusCommand>>),
    /// Raise the feature level after every node has been upgraded.
    ///
    /// This cannot be undone: afterwards older versions cannot start or join. Save a snapshot
    /// first. Every node, non-voters included, must be running and support the new level.
    ///
    /// Finalize DR secondaries before their primary, or replication stops until you do.
    #[command(after_help = "Example:\n  $ strongroom operator upgrade finalize")]
    Finalize(WithServer<WithFormat<UpgradeFinalizeCommand>>),
}

impl RunCommand for OperatorUpgradeCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Status(command) => command.run(cx),
            Self::Finalize(command) => command.run(cx),
        }
    }
}

/// `operator upgrade status`.
#[derive(Args)]
pub struct UpgradeStatusCommand {
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for UpgradeStatusCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let response = self
            .wait
            .get(cx, &mut api, FEATURE_LEVEL_PATH, nodes_upgraded);
        let can_finalize = matches!(&response, Ok(Some(response))
            if response.pointer("/data/can_finalize") == Some(&Value::Bool(true)));
        print_upgrade_status(cx, response, "Error reading the upgrade status")?;
        if can_finalize {
            warn_of_secondaries(cx, &mut api);
        }
        Ok(())
    }
}

/// `operator upgrade finalize`.
#[derive(Args)]
pub struct UpgradeFinalizeCommand {
    /// The level to raise the cluster to [default: the highest that the leader supports].
    #[arg(long, value_name = "NUMBER")]
    level: Option<u32>,
}

impl RunCommand for UpgradeFinalizeCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let body = json!({ "level": self.level });
        let mut api = cx.api()?;
        let response = api.call(Method::PUT, FEATURE_LEVEL_PATH, Some(&body));
        print_upgrade_status(cx, response, "Error finalizing the upgrade")?;
        warn_of_secondaries(cx, &mut api);
        if cx.format == OutputFormat::Table {
            cx.print("\nSuccess! The upgrade is finalized.\n")?;
        }
        Ok(())
    }
}

/// A primary does not know the feature levels of its secondaries, so it cannot refuse to finalize
/// before them. A listener may disable the DR status, so a failure to read it is ignored.
fn warn_of_secondaries(cx: &mut CommandContext<'_>, api: &mut CliClient) {
    if cx.format != OutputFormat::Table {
        return;
    }
    let Ok(Some(status)) = api.call(Method::GET, DR_STATUS_PATH, None) else {
        return;
    };
    let is_primary = status.pointer("/data/mode").and_then(Value::as_str) == Some("primary");
    if is_primary && status.pointer("/data/known_secondaries/0").is_some() {
        cx.print_stderr(
            "\nWARNING! This cluster is a DR primary. Replication to a secondary stops while that \
             has a lower feature level, so make sure that every secondary is finalized.",
        );
    }
}

fn print_upgrade_status(
    cx: &mut CommandContext<'_>,
    response: Result<Option<Value>, CliRequestError>,
    context: &str,
) -> Result<(), CliError> {
    let response = match response {
        Ok(Some(response)) => response,
        Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => {
            return Err(error.with_context(context));
        }
        Ok(None) | Err(_) => {
            return Err(CliError::Remote(format!(
                "{context}: the node that handled the request has no feature-level endpoint. \
                 Either it runs version 0.1.0, so the cluster is at level 1 \
                 and its upgrade is not complete, or the request was sent to a namespace"
            )));
        }
    };

    response::print_warnings(cx, &response);
    let status = response.get("data").unwrap_or(&Value::Null);
    if cx.format != OutputFormat::Table {
        return response::print_structured(cx, status);
    }

    let field = |object: &Value, name: &str| match object.get(name) {
        None | Some(Value::Null) => "n/a".to_owned(),
        Some(value) => display_value(value),
    };
    let summary = [
        ("Active Feature Level", "active"),
        ("Possible Feature Level", "possible"),
        ("Can Finalize", "can_finalize"),
    ];
    let summary = summary.map(|(heading, name)| (heading.to_owned(), field(status, name)));

    let columns = [
        ("Node", "node_id"),
        ("Version", "version"),
        ("Reachable", "reachable"),
        ("Min Level", "min_level"),
        ("Max Level", "max_level"),
        ("Recorded Level", "recorded_level"),
    ];
    let mut rows = vec![columns.map(|(heading, _)| heading.to_owned()).to_vec()];
    let members = status.get("members").and_then(Value::as_array);
    for member in members.into_iter().flatten() {
        rows.push(columns.map(|(_, name)| field(member, name)).to_vec());
    }
    cx.print(&format!(
        "{}\n{}",
        render_key_values(&summary),
        render_table(&rows)
    ))
}

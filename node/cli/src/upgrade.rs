//! `operator upgrade …`.

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    Context, Failure,
    api::ApiError,
    options::{OnServer, Run, WithFormat},
    output::{Format, key_values, plain, table},
    secret,
};

const PATH: &str = "sys/storage/raft/feature-level";

/// `operator upgrade …`.
#[derive(Subcommand)]
pub enum Upgrade {
    /// Print the cluster's feature level and the levels that each node supports.
    #[command(after_help = "Example:\n  $ strongroom operator upgrade status")]
    Status(OnServer<WithFormat<Status>>),
    /// Raise the feature level after every node has been upgraded.
    ///
    /// This cannot be undone: afterwards older versions cannot start or join. Save a snapshot first. Every node, non-voters included, must
    /// be running and support the new level.
    #[command(after_help = "Example:\n  $ strongroom operator upgrade finalize")]
    Finalize(OnServer<WithFormat<Finalize>>),
}

impl Run for Upgrade {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Status(command) => command.run(cx),
            Self::Finalize(command) => command.run(cx),
        }
    }
}

/// `operator upgrade status`.
#[derive(Args)]
pub struct Status {}

impl Run for Status {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let response = cx.api()?.get(PATH);
        print(cx, response, "Error reading the upgrade status")
    }
}

/// `operator upgrade finalize`.
#[derive(Args)]
pub struct Finalize {
    /// The level to raise the cluster to [default: the highest that the leader supports].
    #[arg(long, value_name = "NUMBER")]
    level: Option<u32>,
}

impl Run for Finalize {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let body = json!({ "level": self.level });
        let response = cx.api()?.call(Method::PUT, PATH, Some(&body));
        print(cx, response, "Error finalizing the upgrade")?;
        if cx.format == Format::Table {
            cx.print("\nSuccess! The upgrade is finalized.\n")?;
        }
        Ok(())
    }
}

fn print(
    cx: &mut Context<'_>,
    response: Result<Option<Value>, ApiError>,
    context: &str,
) -> Result<(), Failure> {
    let response = match response {
        Ok(Some(response)) => response,
        Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => {
            return Err(error.during(context));
        }
        Ok(None) | Err(_) => {
            return Err(Failure::Remote(format!(
                "{context}: the node that handled the request has no feature-level endpoint. Either it runs version 0.1.0, so the \
                 cluster is at level 1 and its upgrade is not complete, or the request was sent to a namespace"
            )));
        }
    };
    secret::print_warnings(cx, &response);
    let status = response.get("data").unwrap_or(&Value::Null);
    if cx.format != Format::Table {
        return secret::print_structured(cx, status);
    }
    let field = |of: &Value, name: &str| match of.get(name) {
        None | Some(Value::Null) => "n/a".to_owned(),
        Some(value) => plain(value),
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
    cx.print(&format!("{}\n{}", key_values(&summary), table(&rows)))
}

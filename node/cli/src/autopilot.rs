//! `operator raft autopilot …`.

use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use serde_json::Value;

use super::{
    Context, Failure,
    options::{DrToken, OnServer, Run, WithFormat, given},
    output::{Format, Ordered, key_values, plain},
    secret,
};

const CONFIGURATION: &str = "sys/storage/raft/autopilot/configuration";

/// `operator raft autopilot …`.
#[derive(Subcommand)]
pub enum Autopilot {
    /// Print the autopilot configuration.
    ///
    /// It controls when nodes are promoted to voters, count as healthy, and are removed as dead.
    GetConfig(OnServer<WithFormat<GetConfig>>),
    /// Change the autopilot configuration.
    ///
    /// Omitted settings are unchanged.
    #[command(
        after_help = "Example:\n  $ strongroom operator raft autopilot set-config -cleanup-dead-servers=true -min-quorum=3"
    )]
    SetConfig(OnServer<SetConfig>),
    /// Print the health of each node and the cluster's failure tolerance.
    ///
    /// The state comes from the leader, whichever node receives the request.
    State(OnServer<WithFormat<State>>),
}

impl Run for Autopilot {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::GetConfig(command) => command.run(cx),
            Self::SetConfig(command) => command.run(cx),
            Self::State(command) => command.run(cx),
        }
    }
}

/// The object under `data`, or the answer itself.
fn data(answer: &Value) -> Value {
    let inner = answer.get("data").filter(|data| data.is_object());
    inner.unwrap_or(answer).clone()
}

/// Vault's order and headings.
const CONFIG_FIELDS: &[(&str, &str)] = &[
    ("cleanup_dead_servers", "Cleanup Dead Servers"),
    ("last_contact_threshold", "Last Contact Threshold"),
    (
        "dead_server_last_contact_threshold",
        "Dead Server Last Contact Threshold",
    ),
    ("server_stabilization_time", "Server Stabilization Time"),
    ("min_quorum", "Min Quorum"),
    ("max_trailing_logs", "Max Trailing Logs"),
    ("disable_upgrade_migration", "Disable Upgrade Migration"),
];

/// `operator raft autopilot get-config`.
#[derive(Args)]
pub struct GetConfig {
    #[command(flatten)]
    dr_token: DrToken,
}

impl Run for GetConfig {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = self
            .dr_token
            .api(cx)?
            .get(CONFIGURATION)
            .map_err(|error| error.during("Error getting the autopilot configuration"))?
            .unwrap_or_default();
        let config = data(&answer);
        if cx.format != Format::Table {
            return secret::print_structured(cx, &config);
        }
        let rows: Vec<(String, String)> = CONFIG_FIELDS
            .iter()
            .filter_map(|(name, heading)| Some(((*heading).to_owned(), plain(config.get(*name)?))))
            .collect();
        cx.print(&key_values(&rows))
    }
}

/// `operator raft autopilot set-config`. Serialised it is the request's body.
#[derive(Args, Serialize)]
pub struct SetConfig {
    /// Remove dead nodes from the cluster automatically.
    #[arg(long, value_name = "BOOL")]
    cleanup_dead_servers: Option<bool>,
    /// Time without contact with the leader after which a node is unhealthy.
    #[arg(long, value_name = "DURATION")]
    last_contact_threshold: Option<String>,
    /// Time without contact with the leader after which a node is dead and can be removed; at least 1m.
    #[arg(long, value_name = "DURATION")]
    dead_server_last_contact_threshold: Option<String>,
    /// Number of log entries that a healthy node can be behind the leader.
    #[arg(long, value_name = "NUMBER")]
    max_trailing_logs: Option<u64>,
    /// Minimum number of voters to keep when dead nodes are removed; at least 3.
    #[arg(long, value_name = "NUMBER")]
    min_quorum: Option<u64>,
    /// How long a node must be healthy before it is promoted to a voter.
    #[arg(long, value_name = "DURATION")]
    server_stabilization_time: Option<String>,
    /// Disable automated upgrades, and treat nodes of a newer version like any other.
    #[arg(long, value_name = "BOOL")]
    disable_upgrade_migration: Option<bool>,
    #[command(flatten)]
    #[serde(skip)]
    dr_token: DrToken,
}

impl Run for SetConfig {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        self.dr_token
            .api(cx)?
            .call(Method::PUT, CONFIGURATION, Some(&given(&self)))
            .map_err(|error| error.during("Error updating the autopilot configuration"))?;
        Ok(())
    }
}

/// Field on the wire, in structured output, and as a heading; Vault's order.
const SERVER_FIELDS: &[(&str, &str, &str)] = &[
    ("id", "ID", ""),
    ("name", "Name", "Name"),
    ("address", "Address", "Address"),
    ("status", "", "Status"),
    ("node_status", "NodeStatus", "Node Status"),
    ("healthy", "", "Healthy"),
    ("last_contact", "LastContact", "Last Contact"),
    ("last_term", "LastTerm", "Last Term"),
    ("last_index", "LastIndex", "Last Index"),
    ("healthy", "Healthy", ""),
    ("stable_since", "StableSince", ""),
    ("status", "Status", ""),
    ("version", "Version", "Version"),
    ("upgrade_version", "UpgradeVersion", "Upgrade Version"),
    ("redundancy_zone", "RedundancyZone", "Redundancy Zone"),
    ("node_type", "NodeType", "Node Type"),
];

/// `operator raft autopilot state`.
#[derive(Args)]
pub struct State {
    #[command(flatten)]
    dr_token: DrToken,
}

impl Run for State {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = self
            .dr_token
            .api(cx)?
            .get("sys/storage/raft/autopilot/state")
            .map_err(|error| error.during("Error checking autopilot state"))?
            .unwrap_or_default();
        let state = data(&answer);
        if cx.format == Format::Table {
            return cx.print(&state_text(&state));
        }
        secret::print_structured(cx, &state_fields(&state))
    }
}

fn state_fields(state: &Value) -> Ordered {
    let field = |name: &str| state.get(name).cloned().unwrap_or_default();
    let mut servers = Ordered::default();
    for (name, server) in state
        .get("servers")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        let mut shown = Ordered::default();
        for (wire, structured, _) in SERVER_FIELDS {
            if let Some(value) = server.get(*wire).filter(|_| !structured.is_empty()) {
                shown.push(structured, value.clone());
            }
        }
        servers.push_ordered(name, shown);
    }
    let mut fields = Ordered::default();
    fields.push("Healthy", field("healthy"));
    fields.push("FailureTolerance", field("failure_tolerance"));
    fields.push_ordered("Servers", servers);
    fields.push("Leader", field("leader"));
    fields.push("Voters", field("voters"));
    fields.push("NonVoters", field("non_voters"));
    fields.push("RedundancyZones", field("redundancy_zones"));
    fields.push("Upgrade", field("upgrade_info"));
    fields.push(
        "OptimisticFailureTolerance",
        field("optimistic_failure_tolerance"),
    );
    fields
}

/// As Vault lays it out: a heading, then what belongs to it three spaces further in.
fn state_text(state: &Value) -> String {
    let mut text = String::new();
    let mut line = |indent: usize, heading: &str, value: &str| {
        let space = " ".repeat(indent);
        if value.is_empty() {
            text.push_str(&format!("{space}{heading}\n"));
            return;
        }
        let width = match indent {
            0 => 33,
            3 => 30,
            _ => 19,
        };
        let heading = format!("{heading}:");
        text.push_str(&format!("{space}{heading:<width$}{value}\n"));
    };
    let field = |name: &str| state.get(name).map_or_else(String::new, plain);
    let list = |name: &str| -> Vec<String> {
        let names = state.get(name).and_then(Value::as_array);
        names.into_iter().flatten().map(plain).collect()
    };
    line(0, "Healthy", &field("healthy"));
    line(0, "Failure Tolerance", &field("failure_tolerance"));
    line(0, "Leader", &field("leader"));
    for (heading, name) in [("Voters:", "voters"), ("Non Voters:", "non_voters")] {
        let names = list(name);
        if !names.is_empty() {
            line(0, heading, "");
        }
        for name in names {
            line(3, &name, "");
        }
    }
    let optimistic = field("optimistic_failure_tolerance");
    if !matches!(optimistic.as_str(), "" | "0") {
        line(0, "Optimistic Failure Tolerance", &optimistic);
    }
    let zones = state.get("redundancy_zones").and_then(Value::as_object);
    if let Some(zones) = zones {
        line(0, "Redundancy Zones:", "");
        for (zone, inside) in zones {
            let joined = |name: &str| -> String {
                let names = inside.get(name).and_then(Value::as_array);
                let names: Vec<String> = names.into_iter().flatten().map(plain).collect();
                names.join(", ")
            };
            line(3, zone, "");
            line(6, "Servers", &joined("servers"));
            line(6, "Voters", &joined("voters"));
            let tolerance = inside.get("failure_tolerance");
            line(
                6,
                "Failure Tolerance",
                &tolerance.map_or_else(String::new, plain),
            );
        }
    }
    if let Some(upgrade) = state.get("upgrade_info").filter(|info| info.is_object()) {
        line(0, "Upgrade Info:", "");
        for (heading, name) in [("Status", "status"), ("Target Version", "target_version")] {
            line(
                3,
                heading,
                &upgrade.get(name).map_or_else(String::new, plain),
            );
        }
        for (heading, name) in [
            ("Target Version Voters", "target_version_voters"),
            ("Target Version Non-Voters", "target_version_non_voters"),
            ("Other Version Voters", "other_version_voters"),
            ("Other Version Non-Voters", "other_version_non_voters"),
        ] {
            let names = upgrade.get(name).and_then(Value::as_array);
            let names: Vec<String> = names.into_iter().flatten().map(plain).collect();
            if !names.is_empty() {
                line(3, heading, &names.join(", "));
            }
        }
    }
    line(0, "Servers:", "");
    let servers = state.get("servers").and_then(Value::as_object);
    for (name, server) in servers.into_iter().flatten() {
        line(3, name, "");
        for (wire, _, heading) in SERVER_FIELDS {
            let value = server.get(*wire).map_or_else(String::new, plain);
            if !heading.is_empty() && !value.is_empty() {
                line(6, heading, &value);
            }
        }
    }
    text
}

//! The `operator raft autopilot` commands: read and change the autopilot configuration, and print
//! the cluster's health.

use std::time::Instant;

use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use serde_json::Value;

use super::{
    CliError, CommandContext,
    options::{DrTokenArgs, RunCommand, WithFormat, WithServer, flags_to_body},
    output::{OrderedObject, OutputFormat, display_value, render_key_values},
    response,
    wait::{WaitArgs, autopilot_settled, has_left},
};

const CONFIGURATION_PATH: &str = "sys/storage/raft/autopilot/configuration";

/// `operator raft autopilot …`.
#[derive(Subcommand)]
pub enum AutopilotCommand {
    /// Print the autopilot configuration.
    ///
    /// It controls when nodes are promoted to voters, count as healthy, and are removed as dead.
    GetConfig(WithServer<WithFormat<AutopilotGetConfigCommand>>),
    /// Change the autopilot configuration.
    ///
    /// Omitted settings are unchanged.
    #[command(
        after_help = "Example:\n  $ strongroom operator raft autopilot set-config -cleanup-dead-servers=true -min-quorum=3"
    )]
    SetConfig(WithServer<WithFormat<AutopilotSetConfigCommand>>),
    /// Print the health of each node and the cluster's failure tolerance.
    ///
    /// The state comes from the leader, whichever node receives the request. -wait returns when all
    /// nodes are healthy, and those that have joined are promoted. It ignores nodes with the status
    /// "left", which have stopped gracefully and have no vote.
    State(WithServer<WithFormat<AutopilotStateCommand>>),
}

impl RunCommand for AutopilotCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::GetConfig(command) => command.run(cx),
            Self::SetConfig(command) => command.run(cx),
            Self::State(command) => command.run(cx),
        }
    }
}

/// Returns the object under `data`, or the whole response if there is none.
fn response_data(response: &Value) -> Value {
    let inner = response.get("data").filter(|data| data.is_object());
    inner.unwrap_or(response).clone()
}

/// The API name and table heading of each setting, in Vault's order.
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
pub struct AutopilotGetConfigCommand {
    #[command(flatten)]
    dr_token: DrTokenArgs,
}

impl RunCommand for AutopilotGetConfigCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let response = self
            .dr_token
            .api(cx)?
            .get(CONFIGURATION_PATH)
            .map_err(|error| error.with_context("Error getting the autopilot configuration"))?
            .unwrap_or_default();
        let config = response_data(&response);
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &config);
        }
        let rows: Vec<(String, String)> = CONFIG_FIELDS
            .iter()
            .filter_map(|(name, heading)| {
                Some(((*heading).to_owned(), display_value(config.get(*name)?)))
            })
            .collect();
        cx.print(&render_key_values(&rows))
    }
}

/// `operator raft autopilot set-config`. The flags are serialized as the request body.
#[derive(Args, Serialize)]
pub struct AutopilotSetConfigCommand {
    /// Remove dead nodes from the cluster automatically.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    cleanup_dead_servers: Option<bool>,
    /// Time without contact with the leader after which a node is unhealthy.
    #[arg(long, value_name = "DURATION")]
    last_contact_threshold: Option<String>,
    /// Time without contact with the leader after which a node is dead and can be removed; at least
    /// 1m.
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
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    disable_upgrade_migration: Option<bool>,
    #[command(flatten)]
    #[serde(skip)]
    dr_token: DrTokenArgs,
}

impl RunCommand for AutopilotSetConfigCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        self.dr_token
            .api(cx)?
            .call(Method::PUT, CONFIGURATION_PATH, Some(&flags_to_body(&self)))
            .map_err(|error| error.with_context("Error updating the autopilot configuration"))?;
        Ok(())
    }
}

/// The names of one field of a server in the autopilot state.
struct ServerField {
    api_name: &'static str,
    /// The key in structured output; empty if the field is omitted there.
    output_name: &'static str,
    /// The heading in table output; empty if the field is omitted there.
    heading: &'static str,
}

impl ServerField {
    const fn new(api_name: &'static str, output_name: &'static str, heading: &'static str) -> Self {
        Self {
            api_name,
            output_name,
            heading,
        }
    }
}

/// In Vault's order. `status` and `healthy` appear twice because their position depends on the
/// output format.
const SERVER_FIELDS: &[ServerField] = &[
    ServerField::new("id", "ID", ""),
    ServerField::new("name", "Name", "Name"),
    ServerField::new("address", "Address", "Address"),
    ServerField::new("status", "", "Status"),
    ServerField::new("node_status", "NodeStatus", "Node Status"),
    ServerField::new("healthy", "", "Healthy"),
    ServerField::new("last_contact", "LastContact", "Last Contact"),
    ServerField::new("last_term", "LastTerm", "Last Term"),
    ServerField::new("last_index", "LastIndex", "Last Index"),
    ServerField::new("healthy", "Healthy", ""),
    ServerField::new("stable_since", "StableSince", ""),
    ServerField::new("status", "Status", ""),
    ServerField::new("version", "Version", "Version"),
    ServerField::new("upgrade_version", "UpgradeVersion", "Upgrade Version"),
    ServerField::new("redundancy_zone", "RedundancyZone", "Redundancy Zone"),
    ServerField::new("node_type", "NodeType", "Node Type"),
];

/// `operator raft autopilot state`.
#[derive(Args)]
pub struct AutopilotStateCommand {
    #[command(flatten)]
    dr_token: DrTokenArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// With -wait, the number of voters to wait for.
    #[arg(long, value_name = "NUMBER", requires = "wait")]
    voters: Option<usize>,
}

impl RunCommand for AutopilotStateCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = self.dr_token.api(cx)?;
        let started_at = Instant::now();
        let check = |state: &Value| {
            autopilot_settled(state, self.voters.unwrap_or(1), started_at.elapsed())
        };
        let response = self
            .wait
            .get(cx, &mut api, "sys/storage/raft/autopilot/state", check)
            .map_err(|error| error.with_context("Error checking autopilot state"))?
            .unwrap_or_default();
        let state = response_data(&response);
        if cx.format == OutputFormat::Table {
            return cx.print(&render_state(&state));
        }
        response::print_structured(cx, &structured_state(&state))
    }
}

/// The keys of a redundancy zone in the API, and in the structured output of Vault's CLI.
const ZONE_KEYS: &[(&str, &str)] = &[
    ("servers", "Servers"),
    ("voters", "Voters"),
    ("failure_tolerance", "FailureTolerance"),
];

/// The keys of the upgrade's state in the API, and in the structured output of Vault's CLI.
const UPGRADE_KEYS: &[(&str, &str)] = &[
    ("status", "Status"),
    ("target_version", "TargetVersion"),
    ("target_version_voters", "TargetVersionVoters"),
    ("target_version_non_voters", "TargetVersionNonVoters"),
    ("target_version_read_replicas", "TargetVersionReadReplicas"),
    ("other_version_voters", "OtherVersionVoters"),
    ("other_version_non_voters", "OtherVersionNonVoters"),
    ("other_version_read_replicas", "OtherVersionReadReplicas"),
    ("redundancy_zones", "RedundancyZones"),
];

/// Copies each field to its key in Vault's CLI. The API's keys stay, because version 0.3.0 printed
/// them.
fn add_vault_keys(object: &mut Value, keys: &[(&str, &str)]) {
    let Some(fields) = object.as_object_mut() else {
        return;
    };
    for (api_key, vault_key) in keys {
        let value = fields.get(*api_key).cloned().unwrap_or_default();
        fields.insert((*vault_key).to_owned(), value);
    }
}

fn structured_state(state: &Value) -> OrderedObject {
    let field = |name: &str| state.get(name).cloned().unwrap_or_default();
    let mut servers = OrderedObject::default();
    for (name, server) in state
        .get("servers")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        let mut server_fields = OrderedObject::default();
        for names in SERVER_FIELDS {
            if !names.output_name.is_empty() {
                // The API omits only empty strings.
                let value = server.get(names.api_name).cloned();
                server_fields.push(names.output_name, value.unwrap_or_else(|| "".into()));
            }
        }
        servers.push_ordered(name, server_fields);
    }

    let mut fields = OrderedObject::default();
    fields.push("Healthy", field("healthy"));
    fields.push("FailureTolerance", field("failure_tolerance"));
    fields.push_ordered("Servers", servers);
    fields.push("Leader", field("leader"));
    fields.push("Voters", field("voters"));
    fields.push("NonVoters", field("non_voters"));
    let mut zones = field("redundancy_zones");
    for (_, zone) in zones.as_object_mut().into_iter().flatten() {
        add_vault_keys(zone, ZONE_KEYS);
    }
    fields.push("RedundancyZones", zones);
    let mut upgrade = field("upgrade_info");
    add_vault_keys(&mut upgrade, UPGRADE_KEYS);
    fields.push("Upgrade", upgrade);
    fields.push(
        "OptimisticFailureTolerance",
        field("optimistic_failure_tolerance"),
    );
    fields
}

/// Renders the state in Vault's layout, which indents the content of each heading by three spaces.
fn render_state(state: &Value) -> String {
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

    let field = |name: &str| state.get(name).map_or_else(String::new, display_value);
    let list = |name: &str| -> Vec<String> {
        let names = state.get(name).and_then(Value::as_array);
        names.into_iter().flatten().map(display_value).collect()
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
            let server = state.get("servers").and_then(|servers| servers.get(&name));
            let suffix = if server.is_some_and(has_left) {
                " (left)"
            } else {
                ""
            };
            line(3, &format!("{name}{suffix}"), "");
        }
    }
    let optimistic = field("optimistic_failure_tolerance");
    if !matches!(optimistic.as_str(), "" | "0") {
        line(0, "Optimistic Failure Tolerance", &optimistic);
    }

    let zones = state.get("redundancy_zones").and_then(Value::as_object);
    if let Some(zones) = zones {
        line(0, "Redundancy Zones:", "");
        for (zone, zone_state) in zones {
            let joined = |name: &str| -> String {
                let names = zone_state.get(name).and_then(Value::as_array);
                let names: Vec<String> = names.into_iter().flatten().map(display_value).collect();
                names.join(", ")
            };
            line(3, zone, "");
            line(6, "Servers", &joined("servers"));
            line(6, "Voters", &joined("voters"));
            let tolerance = zone_state.get("failure_tolerance");
            line(
                6,
                "Failure Tolerance",
                &tolerance.map_or_else(String::new, display_value),
            );
        }
    }

    if let Some(upgrade) = state.get("upgrade_info").filter(|info| info.is_object()) {
        line(0, "Upgrade Info:", "");
        for (heading, name) in [("Status", "status"), ("Target Version", "target_version")] {
            line(
                3,
                heading,
                &upgrade.get(name).map_or_else(String::new, display_value),
            );
        }
        for (heading, name) in [
            ("Target Version Voters", "target_version_voters"),
            ("Target Version Non-Voters", "target_version_non_voters"),
            ("Other Version Voters", "other_version_voters"),
            ("Other Version Non-Voters", "other_version_non_voters"),
        ] {
            let names = upgrade.get(name).and_then(Value::as_array);
            let names: Vec<String> = names.into_iter().flatten().map(display_value).collect();
            if !names.is_empty() {
                line(3, heading, &names.join(", "));
            }
        }
    }

    line(0, "Servers:", "");
    let servers = state.get("servers").and_then(Value::as_object);
    for (name, server) in servers.into_iter().flatten() {
        line(3, name, "");
        for names in SERVER_FIELDS {
            let value = server
                .get(names.api_name)
                .map_or_else(String::new, display_value);
            if !names.heading.is_empty() && !value.is_empty() {
                line(6, names.heading, &value);
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_keys_have_the_spellings_of_vaults_cli_and_of_the_api() {
        let state = json!({
            "servers": { "a": {} },
            "redundancy_zones": { "eu_1": { "failure_tolerance": 1 } },
            "upgrade_info": { "status": "idle", "other_version_non_voters": ["a"] },
        });
        let output = serde_json::to_value(structured_state(&state)).unwrap();
        for (pointer, expected) in [
            ("/Upgrade/Status", json!("idle")),
            ("/Upgrade/status", json!("idle")),
            ("/Upgrade/OtherVersionNonVoters", json!(["a"])),
            ("/RedundancyZones/eu_1/FailureTolerance", json!(1)),
            ("/RedundancyZones/eu_1/failure_tolerance", json!(1)),
            ("/Servers/a/RedundancyZone", json!("")),
        ] {
            assert_eq!(output.pointer(pointer), Some(&expected), "{pointer}");
        }
    }

    #[test]
    fn a_node_that_has_left_is_marked_and_not_waited_for() {
        for (status, is_left) in [("left", true), ("failed", false)] {
            let state =
                json!({ "non_voters": ["a"], "servers": { "a": { "node_status": status } } });
            assert_eq!(render_state(&state).contains("a (left)"), is_left);
            let settled = autopilot_settled(&state, 0, std::time::Duration::ZERO);
            assert_eq!(settled == crate::wait::JobState::Done, is_left);
        }
    }
}

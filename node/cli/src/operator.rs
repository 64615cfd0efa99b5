//! `operator seal`, `members`, `key-status` and `rotate`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    options::{OnServer, Run, WithFormat},
    output::{Format, Ordered, columns, plain, table},
    seal_keys, seal_report, secret,
};

/// `operator seal`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Seal {
    #[command(subcommand)]
    instead: Option<SealKey>,
}

/// `operator seal …`: about the key, and seals nothing.
#[derive(Subcommand)]
pub(crate) enum SealKey {
    /// Rotate the seal key in the HSM.
    ///
    /// The server generates the new key if generate_key is set, and every node must find it in its HSM. Data is then rewrapped in the
    /// background. "strongroom operator seal may-destroy" reports when the old key can be destroyed.
    #[command(after_help = "Example:\n  $ strongroom operator seal rotate")]
    Rotate(OnServer<RotateSeal>),
    /// Cancel a seal key rotation whose new key is not active yet.
    ///
    /// If the nodes' configuration still specifies the new key, the command warns that the rotation will start again.
    #[command(after_help = "Example:\n  $ strongroom operator seal cancel")]
    Cancel(OnServer<seal_keys::Cancel>),
    /// List the seal keys, and whether each may be destroyed.
    #[command(after_help = "Example:\n  $ strongroom operator seal keys")]
    Keys(OnServer<WithFormat<seal_keys::Keys>>),
    /// Check whether a seal key may be destroyed.
    ///
    /// The exit code is 0 if it may, 2 if it must be kept, and 1 for an error or an unknown label. If several keys have the label, all must be
    /// destroyable. Snapshots that were saved manually are not checked: "operator raft snapshot inspect" lists the keys that one needs.
    #[command(after_help = "Example:\n  $ strongroom operator seal may-destroy strongroom-2025")]
    MayDestroy(OnServer<seal_keys::MayDestroy>),
    /// Report which layer, mechanism and key protect the stored data.
    ///
    /// The report covers the cluster's own keys and every mount in every namespace, the attributes of the keys in the HSM, and the algorithms
    /// that run outside it. The exit code is 0 without findings, 3 if a value lacks protection that it should have, and 1 or 2 for an error.
    #[command(after_help = "Example:\n  $ strongroom operator seal report -format=json")]
    Report(OnServer<WithFormat<seal_report::Report>>),
}

impl Run for Seal {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self.instead {
            Some(SealKey::Rotate(command)) => return command.run(cx),
            Some(SealKey::Cancel(command)) => return command.run(cx),
            Some(SealKey::Keys(command)) => return command.run(cx),
            Some(SealKey::MayDestroy(command)) => return command.run(cx),
            Some(SealKey::Report(command)) => return command.run(cx),
            None => {}
        }
        cx.api()?
            .call(Method::PUT, "sys/seal", None)
            .map_err(|error| error.during("Error sealing"))?;
        cx.print("Success! Vault is sealed.\n")
    }
}

/// Vault's order.
const MEMBER_FIELDS: &[&str] = &[
    "hostname",
    "api_address",
    "cluster_address",
    "active_node",
    "last_echo",
    "echo_duration_ms",
    "clock_skew_ms",
    "version",
    "upgrade_version",
    "redundancy_zone",
];

/// `operator members`.
#[derive(Args)]
pub struct Members {}

impl Run for Members {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = cx
            .api()?
            .get("sys/ha-status")
            .map_err(|error| error.during(""))?
            .unwrap_or_default();
        // Vault's name has a capital, OpenBao's wire has none.
        let nodes = ["/Nodes", "/nodes", "/data/Nodes", "/data/nodes"]
            .iter()
            .find_map(|pointer| answer.pointer(pointer).and_then(Value::as_array));
        let empty = Vec::new();
        let nodes = nodes.unwrap_or(&empty);
        if cx.format != Format::Table {
            let nodes: Vec<Ordered> = nodes
                .iter()
                .map(|node| Ordered::pick(node, MEMBER_FIELDS))
                .collect();
            return secret::print_structured(
                cx,
                &std::collections::BTreeMap::from([("Nodes", nodes)]),
            );
        }
        let mut rows = vec![
            [
                "Host Name",
                "API Address",
                "Cluster Address",
                "Active Node",
                "Version",
                "Upgrade Version",
                "Last Echo",
            ]
            .map(str::to_owned)
            .to_vec(),
        ];
        for node in nodes {
            let field = |name: &str| match node.get(name) {
                None | Some(Value::Null) => String::new(),
                Some(value) => plain(value),
            };
            rows.push(vec![
                field("hostname"),
                field("api_address"),
                field("cluster_address"),
                field("active_node"),
                field("version"),
                field("upgrade_version"),
                field("last_echo"),
            ]);
        }
        cx.print(&table(&rows))
    }
}

/// `operator key-status`.
#[derive(Args)]
pub struct KeyStatus {}

impl Run for KeyStatus {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        print_key_status(cx, "")
    }
}

/// `operator rotate`.
#[derive(Args)]
pub struct Rotate {}

impl Run for Rotate {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        cx.api()?
            .call(Method::PUT, "sys/rotate", None)
            .map_err(|error| error.during("Error rotating key"))?;
        print_key_status(cx, "Success! Rotated key\n\n")
    }
}

/// `operator seal rotate`.
#[derive(Args)]
pub(crate) struct RotateSeal {}

impl Run for RotateSeal {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = cx
            .api()?
            .call(Method::PUT, "sys/rotate/seal", None)
            .map_err(|error| error.during("Error rotating the seal key"))?
            .unwrap_or_default();
        secret::print_warnings(cx, &answer);
        let waits = answer.get("warnings").is_some_and(Value::is_array);
        cx.print(if waits {
            "The new seal key is not active yet. See: strongroom read sys/sealwrap/rewrap\n"
        } else {
            "Success! The new seal key is active.\n"
        })
    }
}

/// Prints the facts about the key that encrypts new values, behind `before` if they are for people.
fn print_key_status(cx: &mut Context<'_>, before: &str) -> Result<(), Failure> {
    let answer = cx
        .api()?
        .get("sys/key-status")
        .map_err(|error| error.during("Error reading key status"))?
        .unwrap_or_default();
    secret::print_warnings(cx, &answer);
    let status = answer
        .get("data")
        .filter(|data| data.is_object())
        .unwrap_or(&answer);
    if cx.format != Format::Table {
        let fields = Ordered::pick(status, &["term", "install_time", "encryptions"]);
        return secret::print_structured(cx, &fields);
    }
    let field = |name: &str| status.get(name).map_or_else(String::new, plain);
    let installed = field("install_time");
    // As Vault writes it: "23 Nov 26 21:41 UTC".
    let installed = installed
        .parse::<jiff::Timestamp>()
        .map(|time| time.strftime("%d %b %y %H:%M UTC").to_string())
        .unwrap_or(installed);
    let rows = [
        ("Key Term", field("term")),
        ("Install Time", installed),
        ("Encryption Count", field("encryptions")),
    ]
    .map(|(name, value)| vec![name.to_owned(), value]);
    cx.print(&format!("{before}{}", columns(&rows)))
}

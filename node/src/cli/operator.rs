//! `operator …`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    convert::Convert,
    diagnose::Diagnose,
    generate_root::GenerateRoot,
    init::Init,
    options::{OnServer, Run, WithFormat},
    output::{Format, Ordered, columns, plain, table},
    raft::{Raft, StepDown},
    rekey::{Rekey, RotateKeys},
    replace::Replace,
    seal_keys, secret, serve,
    unseal::Unseal,
    upgrade::Upgrade,
};

/// `operator …`.
#[derive(Subcommand)]
pub(crate) enum Operator {
    /// Convert a data directory or a snapshot of format 0.
    ///
    /// Format 0 is that of the builds that kept the Raft log in RocksDB. The command runs offline, with the node's configuration and its HSM,
    /// and only reads the original. A cluster is converted once, from the directories of a majority of its stopped nodes; the result is a
    /// cluster of one node, which the others join with empty data directories.
    #[command(after_help = "Examples:
  $ strongroom operator convert -config=strongroom.hcl -from=data -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=data -from=node-2 -from=node-3 -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=old.snap -to=new.snap")]
    Convert(Convert),
    /// Check whether a node can start: configuration, TLS, disk, seal and peers.
    ///
    /// Run it on the node's machine, with the server's user and environment. If the server is stopped, it logs in to the HSM under the server's
    /// PIN guard; a running server is asked instead. The exit code is 0 if all checks pass, 2 for warnings, and 1 for a failure.
    #[command(
        after_help = "Example:\n  $ strongroom operator diagnose -config=/etc/strongroom/strongroom.hcl"
    )]
    Diagnose(WithFormat<Diagnose>),
    /// Make a new root token out of recovery shares.
    ///
    /// One share after the other, when enough of their owners agree. Without SHARE it is asked for and not shown; "-" reads it from standard input.
    /// No token is needed if the server's listener lets shares suffice, as those on a loopback address do.
    #[command(after_help = "Example:
  $ strongroom operator generate-root -init
  $ strongroom operator generate-root
  $ strongroom operator generate-root -decode=ENCODED-TOKEN -otp=OTP")]
    GenerateRoot(OnServer<WithFormat<GenerateRoot>>),
    /// Initialize a cluster.
    ///
    /// Makes the cluster's keys, wraps them by the HSM, and prints the recovery key in shares and the root token, once. To be run on one node; the
    /// others join.
    #[command(after_help = "Example:\n  $ strongroom operator init")]
    Init(OnServer<WithFormat<Init>>),
    /// Print term, age and use of the key that encrypts new values.
    KeyStatus(OnServer<WithFormat<KeyStatus>>),
    /// List the nodes of the cluster, their addresses, versions and which one leads.
    Members(OnServer<WithFormat<Members>>),
    /// Interact with the cluster's storage.
    #[command(subcommand)]
    Raft(Raft),
    /// Replace the shares, or the root key: the older form of rotate-keys.
    Rekey(OnServer<WithFormat<Rekey>>),
    /// Replace nodes by new ones while the cluster serves.
    ///
    /// Starts the new ones, and stops and removes each old one when its successor votes and has proved that it can unseal. It stops when anything
    /// is amiss; the same command goes on from there. -address must be a load balancer, or a node that stays.
    #[command(
        after_help = "Example:\n  $ strongroom operator replace -start='./up $NODE' -stop='./down $NODE' a1=b1 a2=b2 a3=b3"
    )]
    Replace(OnServer<Replace>),
    /// Replace the shares of the recovery key, or the root key.
    ///
    /// One share after the other, when enough of their owners agree. Without SHARE it is asked for and not shown; "-" reads it from standard input.
    /// No token is needed if the server's listener lets shares suffice, as those on a loopback address do.
    #[command(after_help = "Example:
  $ strongroom operator rotate-keys -target=recovery -init -verify -key-shares=5 -key-threshold=3
  $ strongroom operator rotate-keys -target=recovery
  $ strongroom operator rotate-keys -target=recovery -verify")]
    RotateKeys(OnServer<WithFormat<RotateKeys>>),
    /// Replace the key that encrypts new values.
    ///
    /// Whichever node the command is sent to, all of them use the new one. What older keys have encrypted stays readable.
    #[command(after_help = "Example:\n  $ strongroom operator rotate")]
    Rotate(OnServer<WithFormat<Rotate>>),
    /// Seal the node at -address.
    ///
    /// It forgets its keys and answers nothing any more until it is unsealed by hand, or, if it unseals itself, is started again. The subcommands
    /// manage the cluster's seal keys and seal nothing.
    Seal(OnServer<Seal>),
    /// Let the HSM's PIN be tried once more.
    ///
    /// A PIN that the HSM refused is not tried again, not even after a restart, since a few wrong ones lock the token; nor is one of which nobody
    /// knows what the HSM said to it. If the PIN in the configuration is right after all, this command on the node's machine lets it be tried once
    /// more.
    SealResetPinGuard(serve::ResetPinGuard),
    /// Hand leadership to another node.
    ///
    /// Whichever node the command is sent to; returns when the other one leads. Requests wait meanwhile; none fails.
    #[command(after_help = "Example:\n  $ strongroom operator step-down -to=node-2")]
    StepDown(OnServer<StepDown>),
    /// Look into stored data.
    #[command(subcommand)]
    Storage(Storage),
    /// Give a node one of the unseal keys.
    ///
    /// For servers that operators unseal: after each start a node is sealed until enough of the keys that "operator init" has printed were given
    /// to it, in any order. Without KEY it is asked for and not shown; "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom operator unseal")]
    Unseal(OnServer<WithFormat<Unseal>>),
    /// Check and finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Check configuration files.
    ///
    /// Reads them as "strongroom server" would, and prints every mistake and every setting that has no effect, each with its place. The exit code is
    /// 0 if a node could start with it, else 1.
    #[command(
        after_help = "Example:\n  $ strongroom operator validate-config -config=/etc/strongroom/strongroom.hcl"
    )]
    ValidateConfig(WithFormat<serve::ValidateConfig>),
}

impl Run for Operator {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Convert(command) => command.run(cx),
            Self::Diagnose(command) => command.run(cx),
            Self::GenerateRoot(command) => command.run(cx),
            Self::Init(command) => command.run(cx),
            Self::KeyStatus(command) => command.run(cx),
            Self::Members(command) => command.run(cx),
            Self::Raft(command) => command.run(cx),
            Self::Rekey(command) => command.run(cx),
            Self::Replace(command) => command.run(cx),
            Self::RotateKeys(command) => command.run(cx),
            Self::Rotate(command) => command.run(cx),
            Self::Seal(command) => command.run(cx),
            Self::SealResetPinGuard(command) => command.run(cx),
            Self::StepDown(command) => command.run(cx),
            Self::Storage(Storage::Inspect(command)) => command.run(cx),
            Self::Storage(Storage::Snapshot(command)) => command.run(cx),
            Self::Unseal(command) => command.run(cx),
            Self::Upgrade(command) => command.run(cx),
            Self::ValidateConfig(command) => command.run(cx),
        }
    }
}

/// `operator storage …`.
#[derive(Subcommand)]
pub(crate) enum Storage {
    /// Show what a stopped node has on its disk.
    ///
    /// Every stored key with its layer (plain, barrier, seal-wrapped), length and a hex view. Decrypts nothing.
    #[command(after_help = "Example:\n  $ strongroom operator storage inspect /var/lib/strongroom")]
    Inspect(WithFormat<serve::Inspect>),
    /// Save a snapshot from the data directory of a stopped node.
    ///
    /// It includes the writes that are only in the Raft log. Needs no server and no seal, decrypts nothing, and does not change the directory.
    /// Restore the file with -force.
    #[command(
        after_help = "Example:\n  $ strongroom operator storage snapshot /var/lib/strongroom node.snap"
    )]
    Snapshot(super::offline_snapshot::OfflineSnapshot),
}

/// `operator seal`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Seal {
    #[command(subcommand)]
    instead: Option<SealKey>,
}

/// `operator seal …`: about the key, and seals nothing.
#[derive(Subcommand)]
pub(crate) enum SealKey {
    /// Have the cluster use another key in the HSM.
    ///
    /// The server makes it, if it may make keys ("generate_key"), and every node must find it in its HSM. What the old key has wrapped is wrapped anew
    /// in the background; "strongroom operator seal may-destroy" says when the old one may be destroyed.
    #[command(after_help = "Example:\n  $ strongroom operator seal rotate")]
    Rotate(OnServer<RotateSeal>),
    /// Cancel a change of the seal key that has not taken over yet.
    ///
    /// If the nodes' configuration still names the new key, the change starts again; a warning says so.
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
}

impl Run for Seal {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self.instead {
            Some(SealKey::Rotate(command)) => return command.run(cx),
            Some(SealKey::Cancel(command)) => return command.run(cx),
            Some(SealKey::Keys(command)) => return command.run(cx),
            Some(SealKey::MayDestroy(command)) => return command.run(cx),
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
pub(crate) struct Members {}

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
pub(crate) struct KeyStatus {}

impl Run for KeyStatus {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        print_key_status(cx, "")
    }
}

/// `operator rotate`.
#[derive(Args)]
pub(crate) struct Rotate {}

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
            "The new seal key has not taken over yet. See: strongroom read sys/sealwrap/rewrap\n"
        } else {
            "Success! A new seal key has taken over.\n"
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

//! `operator …`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    convert::Convert,
    diagnose::Diagnose,
    dr::Dr,
    generate_root::GenerateRoot,
    import::Import,
    init::Init,
    options::{OnServer, Run, WithFormat},
    output::{Format, Ordered, columns, plain, table},
    raft::{Raft, StepDown},
    rekey::{Rekey, RotateKeys},
    replace::Replace,
    seal_keys, seal_report, secret, serve,
    unseal::Unseal,
    upgrade::Upgrade,
};

/// `operator …`.
#[derive(Subcommand)]
pub(crate) enum Operator {
    /// Convert a data directory or a snapshot of format 0.
    ///
    /// Format 0 stores the Raft log in RocksDB. The command runs offline, with the node's configuration and HSM, and does not modify the
    /// original. Convert a cluster once, from the directories of a majority of its stopped nodes. The result is a single-node cluster,
    /// which the other nodes join with empty data directories.
    #[command(after_help = "Examples:
  $ strongroom operator convert -config=strongroom.hcl -from=data -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=data -from=node-2 -from=node-3 -to=data.new
  $ strongroom operator convert -config=strongroom.hcl -from=old.snap -to=new.snap")]
    Convert(Convert),
    /// Check whether a node can start: configuration, TLS, disk, seal and peers.
    ///
    /// Run it on the node's host, with the server's user and environment. If the server is stopped, the command logs in to the HSM under
    /// the server's PIN guard; otherwise it reads the server's seal status. The exit code is 0 if all checks pass, 2 for warnings, and 1
    /// for a failure.
    #[command(
        after_help = "Example:\n  $ strongroom operator diagnose -config=/etc/strongroom/strongroom.hcl"
    )]
    Diagnose(WithFormat<Diagnose>),
    /// Check disaster recovery (DR) replication, and switch to a secondary.
    #[command(subcommand)]
    Dr(Dr),
    /// Generate a root token from recovery or unseal key shares.
    ///
    /// Start with -init, then run the command once for each share until the threshold is reached. Without SHARE, the command prompts for
    /// it; "-" reads it from standard input. A token is also required unless the listener allows unauthenticated root generation, which
    /// loopback listeners do by default.
    #[command(after_help = "Example:
  $ strongroom operator generate-root -init
  $ strongroom operator generate-root
  $ strongroom operator generate-root -decode=ENCODED-TOKEN -otp=OTP")]
    GenerateRoot(OnServer<WithFormat<GenerateRoot>>),
    /// Import a Raft snapshot of Vault or OpenBao into an empty cluster.
    ///
    /// Requires a root token. The command prompts for the source's unseal key shares, or reads one from each line of standard input. The
    /// cluster serves no clients until the import is loaded. It then serves them without revoking leases or rotating credentials in other
    /// systems, until you activate the import. The exit code is 3 if something was not imported or is disabled.
    #[command(after_help = "Examples:
  $ strongroom operator import -dry-run vault.snap
  $ strongroom operator import vault.snap
  $ strongroom operator import -activate")]
    Import(OnServer<WithFormat<Import>>),
    /// Initialize a cluster.
    ///
    /// Generates the cluster's keys, protects them with the seal, and prints the key shares and the initial root token. These cannot be
    /// displayed again. Run it on one node only; the other nodes join that one.
    #[command(after_help = "Example:\n  $ strongroom operator init")]
    Init(OnServer<WithFormat<Init>>),
    /// Print the term, install time and encryption count of the barrier key.
    KeyStatus(OnServer<WithFormat<KeyStatus>>),
    /// List the cluster's nodes with their addresses, versions and active status.
    Members(OnServer<WithFormat<Members>>),
    /// Manage the Raft cluster and its snapshots.
    #[command(subcommand)]
    Raft(Raft),
    /// Replace the key shares or the root key (older form of rotate-keys).
    Rekey(OnServer<WithFormat<Rekey>>),
    /// Replace nodes with new ones without downtime.
    ///
    /// Starts the new nodes, then stops and removes each old node once its successor is a voter and has proved that it can unseal. The
    /// command stops at the first problem; run it again to resume. -address must be a load balancer, or a node that is not being replaced.
    #[command(
        after_help = "Example:\n  $ strongroom operator replace -start='./up $NODE' -stop='./down $NODE' a1=b1 a2=b2 a3=b3"
    )]
    Replace(OnServer<Replace>),
    /// Replace the recovery or unseal key shares, or the root key.
    ///
    /// Start with -init, then run the command once for each current share until the threshold is reached. Without SHARE, the command
    /// prompts for it; "-" reads it from standard input. A token is also required unless the listener allows unauthenticated rekeying,
    /// which loopback listeners do by default.
    #[command(after_help = "Example:
  $ strongroom operator rotate-keys -target=recovery -init -verify -key-shares=5 -key-threshold=3
  $ strongroom operator rotate-keys -target=recovery
  $ strongroom operator rotate-keys -target=recovery -verify")]
    RotateKeys(OnServer<WithFormat<RotateKeys>>),
    /// Rotate the barrier encryption key.
    ///
    /// All nodes encrypt new data with the new key. Data encrypted with older keys remains readable.
    #[command(after_help = "Example:\n  $ strongroom operator rotate")]
    Rotate(OnServer<WithFormat<Rotate>>),
    /// Seal the node at -address, or manage the seal keys with a subcommand.
    ///
    /// The node discards its keys from memory and rejects requests until it is unsealed, or, with auto-unseal, restarted. The subcommands
    /// manage the cluster's seal keys and do not seal the node.
    Seal(OnServer<Seal>),
    /// Allow one more attempt with the HSM's PIN.
    ///
    /// A few wrong PINs lock the token, so the PIN guard blocks a PIN that the HSM rejected, or whose result is unknown, even after a
    /// restart. If the configured PIN is correct, run this command on the node's host.
    SealResetPinGuard(serve::ResetPinGuard),
    /// Transfer leadership to another node.
    ///
    /// Any node accepts the command, which returns when the new leader is elected. Requests wait during the transfer and do not fail.
    #[command(after_help = "Example:\n  $ strongroom operator step-down -to=node-2")]
    StepDown(OnServer<StepDown>),
    /// Inspect or snapshot the data directory of a stopped node.
    #[command(subcommand)]
    Storage(Storage),
    /// Provide an unseal key to a node.
    ///
    /// With a Shamir seal, a node starts sealed and unseals when it has received the threshold of unseal keys, in any order. Without KEY,
    /// the command prompts for it; "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom operator unseal")]
    Unseal(OnServer<WithFormat<Unseal>>),
    /// Check and finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Validate configuration files.
    ///
    /// Reads the files as "strongroom server" does, and prints the location of every error and of every setting that has no effect. The
    /// exit code is 0 if the configuration is valid, and 1 otherwise.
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
            Self::Dr(command) => command.run(cx),
            Self::GenerateRoot(command) => command.run(cx),
            Self::Import(command) => command.run(cx),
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
    /// List the stored entries of a stopped node.
    ///
    /// Prints every storage key with its encryption layer (plain, barrier or seal-wrapped), its length and a hex dump. Nothing is
    /// decrypted.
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

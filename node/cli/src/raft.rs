//! The `operator raft` commands, which manage cluster membership, and `operator step-down`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    autopilot::AutopilotCommand,
    options::{DrTokenArgs, RunCommand, WithFormat, WithServer},
    output::{OutputFormat, display_value, render_key_values, render_table},
    response,
    snapshot::SnapshotCommand,
    text_input::{MAX_KEY_FILE_BYTES, read_text_file},
    verify::RaftVerifyCommand,
    wait::WaitArgs,
};

/// `operator raft …`.
#[derive(Subcommand)]
pub enum OperatorRaftCommand {
    /// Read and configure autopilot.
    #[command(subcommand)]
    Autopilot(AutopilotCommand),
    /// Demote a voter to a non-voter.
    ///
    /// The node keeps its data and continues to serve requests. If it is the leader, leadership is
    /// transferred first. "strongroom operator raft promote" reverses this.
    #[command(after_help = "Example:\n  $ strongroom operator raft demote node-3")]
    Demote(WithServer<RaftDemoteCommand>),
    /// Join a node to a cluster.
    ///
    /// The node at -address joins the cluster of the node at LEADER-API-ADDR. Pass certificates and
    /// keys as PEM text or as "@FILE". -wait returns when the node is unsealed and healthy.
    #[command(after_help = "Example:\n  $ strongroom operator raft join https://10.0.0.1:8200")]
    Join(WithServer<WithFormat<RaftJoinCommand>>),
    /// List the Raft peers with their state and voter status.
    ListPeers(WithServer<WithFormat<RaftListPeersCommand>>),
    /// Promote a non-voter to a voter once it has caught up.
    #[command(after_help = "Example:\n  $ strongroom operator raft promote node-3")]
    Promote(WithServer<RaftPromoteCommand>),
    /// Remove a node from the cluster.
    ///
    /// The node stops serving requests, and can rejoin only with an empty data directory. A removal
    /// that would break quorum is rejected. If the node is the leader, leadership is transferred
    /// first.
    #[command(after_help = "Example:\n  $ strongroom operator raft remove-peer node-3")]
    RemovePeer(WithServer<WithFormat<RaftRemovePeerCommand>>),
    /// Save, restore and inspect snapshots of all data.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Verify the stored data of every node.
    ///
    /// Each node verifies all its checksums, and the digests of their states are compared at one
    /// log index. A damaged node then repairs itself from a healthy one. The exit code is 0 if
    /// every node is healthy, and 2 otherwise. -wait repeats the check until they are.
    #[command(after_help = "Example:\n  $ strongroom operator raft verify")]
    Verify(WithServer<WithFormat<RaftVerifyCommand>>),
}

impl RunCommand for OperatorRaftCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Autopilot(command) => command.run(cx),
            Self::Demote(command) => command.run(cx),
            Self::Join(command) => command.run(cx),
            Self::ListPeers(command) => command.run(cx),
            Self::Promote(command) => command.run(cx),
            Self::RemovePeer(command) => command.run(cx),
            Self::Snapshot(command) => command.run(cx),
            Self::Verify(command) => command.run(cx),
        }
    }
}

/// `operator step-down`.
#[derive(Args)]
pub struct OperatorStepDownCommand {
    /// The node_id of the new leader [default: the most up-to-date voter].
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
}

impl RunCommand for OperatorStepDownCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let successor = self.to.filter(|name| !name.is_empty());
        let body = successor.map(|name| json!({ "to": name }));
        let mut api = cx.api()?;
        // A retry could make the next leader step down as well.
        api.disable_retries();
        api.call(Method::PUT, "sys/step-down", body.as_ref())
            .map_err(|error| error.with_context("Error stepping down"))?;
        cx.print(&format!("Success! Stepped down: {}\n", api.address()))
    }
}

/// The arguments of `remove-peer`, `promote` and `demote`: the target node and `-dr-token`.
#[derive(Args)]
struct RaftPeerArgs {
    /// The node_id of the node.
    #[arg(value_name = "SERVER-ID")]
    id: String,
    #[command(flatten)]
    dr_token: DrTokenArgs,
}

impl RaftPeerArgs {
    fn change_membership(
        &self,
        cx: &mut CommandContext<'_>,
        endpoint: &str,
        error_context: &str,
        success_message: &str,
    ) -> Result<(), CliError> {
        let path = format!("sys/storage/raft/{endpoint}");
        let body = json!({ "server_id": self.id.trim() });
        self.dr_token
            .api(cx)?
            .call(Method::PUT, &path, Some(&body))
            .map_err(|error| error.with_context(error_context))?;
        cx.print(success_message)
    }
}

/// `operator raft remove-peer`.
#[derive(Args)]
pub struct RaftRemovePeerCommand {
    #[command(flatten)]
    peer: RaftPeerArgs,
}

impl RunCommand for RaftRemovePeerCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let error_context = "Error removing the peer from raft cluster";
        let success_message = "Peer removed successfully!\n";
        self.peer
            .change_membership(cx, "remove-peer", error_context, success_message)
    }
}

/// `operator raft promote`.
#[derive(Args)]
pub struct RaftPromoteCommand {
    #[command(flatten)]
    peer: RaftPeerArgs,
}

impl RunCommand for RaftPromoteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let error_context = "Error promoting server";
        let success_message = "Server promoted successfully!\n";
        self.peer
            .change_membership(cx, "promote", error_context, success_message)
    }
}

/// `operator raft demote`.
#[derive(Args)]
pub struct RaftDemoteCommand {
    #[command(flatten)]
    peer: RaftPeerArgs,
}

impl RunCommand for RaftDemoteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let error_context = "Error demoting server";
        let success_message = "Server demoted successfully!\n";
        self.peer
            .change_membership(cx, "demote", error_context, success_message)
    }
}

/// `operator raft list-peers`.
#[derive(Args)]
pub struct RaftListPeersCommand {
    #[command(flatten)]
    dr_token: DrTokenArgs,
}

impl RunCommand for RaftListPeersCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let response = self
            .dr_token
            .api(cx)?
            .get("sys/storage/raft/configuration")
            .map_err(|error| error.with_context("Error reading the raft cluster configuration"))?
            .unwrap_or_default();
        if cx.format != OutputFormat::Table {
            return response::print(cx, &response);
        }

        let mut rows = vec![
            ["Node", "Address", "State", "Voter"]
                .map(str::to_owned)
                .to_vec(),
        ];
        let servers = response
            .pointer("/data/config/servers")
            .and_then(Value::as_array);
        for server in servers.into_iter().flatten() {
            let field = |name: &str| server.get(name).map_or_else(String::new, display_value);
            let state = if server.get("leader") == Some(&Value::Bool(true)) {
                "leader"
            } else {
                "follower"
            };
            rows.push(vec![
                field("node_id"),
                field("address"),
                state.to_owned(),
                field("voter"),
            ]);
        }
        cx.print(&render_table(&rows))
    }
}

/// `operator raft join`.
#[derive(Args)]
pub struct RaftJoinCommand {
    /// CA certificate to verify the remote node's certificate with.
    #[arg(long, value_name = "PEM")]
    leader_ca_cert: Option<String>,
    /// Client certificate to present to the remote node.
    #[arg(long, value_name = "PEM")]
    leader_client_cert: Option<String>,
    /// Private key of -leader-client-cert.
    #[arg(long, value_name = "PEM")]
    leader_client_key: Option<String>,
    /// Name to verify the remote node's certificate against, instead of the host in its address.
    #[arg(long, value_name = "NAME")]
    leader_tls_servername: Option<String>,
    /// Join as a non-voter.
    #[arg(long)]
    non_voter: bool,
    /// Retry in the background until the join succeeds.
    #[arg(long)]
    retry: bool,
    /// URI scheme of discovered nodes. Strongroom discovers nodes only in a retry_join stanza.
    #[arg(long, value_name = "SCHEME", hide = true)]
    auto_join_scheme: Option<String>,
    /// Port of discovered nodes.
    #[arg(long, value_name = "PORT", hide = true)]
    auto_join_port: Option<u16>,
    /// API address of a node of the cluster.
    #[arg(value_name = "LEADER-API-ADDR")]
    leader: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for RaftJoinCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let pem = |text: Option<String>| read_pem_argument(text.unwrap_or_default());
        let leader = self.leader.unwrap_or_default();
        let (auto_join, address) = if leader.contains("provider=") {
            (leader.trim(), "")
        } else {
            ("", leader.trim())
        };
        let body = json!({
            "auto_join": auto_join,
            "auto_join_scheme": self.auto_join_scheme.unwrap_or_default(),
            "auto_join_port": self.auto_join_port.unwrap_or_default(),
            "leader_api_addr": address,
            "leader_ca_cert": pem(self.leader_ca_cert)?,
            "leader_client_cert": pem(self.leader_client_cert)?,
            "leader_client_key": pem(self.leader_client_key)?,
            "leader_tls_servername": self.leader_tls_servername.unwrap_or_default(),
            "retry": self.retry,
            "non_voter": self.non_voter,
        });

        let mut api = cx.api()?;
        let mut response = api
            .call(Method::POST, "sys/storage/raft/join", Some(&body))
            .map_err(|error| error.with_context("Error joining the node to the Raft cluster"))?
            .unwrap_or_default();
        if self.wait.is_set() {
            self.wait
                .until_healthy(cx, &mut api)
                .map_err(|error| error.with_context("Error waiting for the node"))?;
            response = json!({ "joined": true });
        }
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &response);
        }
        let joined = response
            .get("joined")
            .map_or_else(String::new, display_value);
        cx.print(&render_key_values(&[("Joined".to_owned(), joined)]))
    }
}

/// Returns the argument itself, or the content of the file if it has the form `@FILE`.
fn read_pem_argument(text: String) -> Result<String, CliError> {
    let Some(path) = text.strip_prefix('@') else {
        return Ok(text);
    };
    read_text_file(path, MAX_KEY_FILE_BYTES)
        .map(|pem| pem.as_str().to_owned())
        .map_err(|error| CliError::Local(format!("error reading {path}: {error}")))
}

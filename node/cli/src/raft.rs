//! `operator raft …`: who is in the cluster; and `operator step-down`.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};

use super::{
    Context, Failure,
    autopilot::Autopilot,
    options::{DrToken, OnServer, Run, WithFormat},
    output::{Format, key_values, plain, table},
    secret,
    snapshot::Snapshot,
    verify::Verify,
};

/// `operator raft …`.
#[derive(Subcommand)]
pub enum Raft {
    /// Read and configure autopilot.
    #[command(subcommand)]
    Autopilot(Autopilot),
    /// Demote a voter to a non-voter.
    ///
    /// The node keeps its data and continues to serve requests. If it is the leader, leadership is transferred first. "strongroom operator
    /// raft promote" reverses this.
    #[command(after_help = "Example:\n  $ strongroom operator raft demote node-3")]
    Demote(OnServer<Demote>),
    /// Join a node to a cluster.
    ///
    /// The node at -address joins the cluster of the node at LEADER-API-ADDR. Pass certificates and keys as PEM text or as "@FILE".
    #[command(after_help = "Example:\n  $ strongroom operator raft join https://10.0.0.1:8200")]
    Join(OnServer<WithFormat<Join>>),
    /// List the Raft peers with their state and voter status.
    ListPeers(OnServer<WithFormat<ListPeers>>),
    /// Promote a non-voter to a voter once it has caught up.
    #[command(after_help = "Example:\n  $ strongroom operator raft promote node-3")]
    Promote(OnServer<Promote>),
    /// Remove a node from the cluster.
    ///
    /// The node stops serving requests, and can rejoin only with an empty data directory. A removal that would break quorum is rejected. If
    /// the node is the leader, leadership is transferred first.
    #[command(after_help = "Example:\n  $ strongroom operator raft remove-peer node-3")]
    RemovePeer(OnServer<WithFormat<RemovePeer>>),
    /// Save, restore and inspect snapshots of all data.
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Verify the stored data of every node.
    ///
    /// Each node verifies all its checksums, and the digests of their states are compared at one log index. A damaged node then repairs
    /// itself from a healthy one. The exit code is 0 if every node is healthy, and 2 otherwise.
    #[command(after_help = "Example:\n  $ strongroom operator raft verify")]
    Verify(OnServer<WithFormat<Verify>>),
}

impl Run for Raft {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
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
pub struct StepDown {
    /// The node_id of the new leader [default: the most up-to-date voter].
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
}

impl Run for StepDown {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let named = self.to.filter(|name| !name.is_empty());
        let body = named.map(|name| json!({ "to": name }));
        let mut api = cx.api()?;
        // Once is what was asked for: a second one would take leadership from the next leader.
        api.without_retries();
        api.call(Method::PUT, "sys/step-down", body.as_ref())
            .map_err(|error| error.during("Error stepping down"))?;
        cx.print(&format!("Success! Stepped down: {}\n", api.address()))
    }
}

/// A node of the cluster.
#[derive(Args)]
struct Peer {
    /// The node_id of the node.
    #[arg(value_name = "SERVER-ID")]
    id: String,
    #[command(flatten)]
    dr_token: DrToken,
}

impl Peer {
    fn change(
        &self,
        cx: &mut Context<'_>,
        what: &str,
        during: &str,
        done: &str,
    ) -> Result<(), Failure> {
        let path = format!("sys/storage/raft/{what}");
        let body = json!({ "server_id": self.id.trim() });
        self.dr_token
            .api(cx)?
            .call(Method::PUT, &path, Some(&body))
            .map_err(|error| error.during(during))?;
        cx.print(done)
    }
}

/// `operator raft remove-peer`.
#[derive(Args)]
pub struct RemovePeer {
    #[command(flatten)]
    peer: Peer,
}

impl Run for RemovePeer {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let during = "Error removing the peer from raft cluster";
        let done = "Peer removed successfully!\n";
        self.peer.change(cx, "remove-peer", during, done)
    }
}

/// `operator raft promote`.
#[derive(Args)]
pub struct Promote {
    #[command(flatten)]
    peer: Peer,
}

impl Run for Promote {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let during = "Error promoting server";
        let done = "Server promoted successfully!\n";
        self.peer.change(cx, "promote", during, done)
    }
}

/// `operator raft demote`.
#[derive(Args)]
pub struct Demote {
    #[command(flatten)]
    peer: Peer,
}

impl Run for Demote {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let during = "Error demoting server";
        let done = "Server demoted successfully!\n";
        self.peer.change(cx, "demote", during, done)
    }
}

/// `operator raft list-peers`.
#[derive(Args)]
pub struct ListPeers {
    #[command(flatten)]
    dr_token: DrToken,
}

impl Run for ListPeers {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = self
            .dr_token
            .api(cx)?
            .get("sys/storage/raft/configuration")
            .map_err(|error| error.during("Error reading the raft cluster configuration"))?
            .unwrap_or_default();
        if cx.format != Format::Table {
            return secret::print(cx, &answer);
        }
        let mut rows = vec![
            ["Node", "Address", "State", "Voter"]
                .map(str::to_owned)
                .to_vec(),
        ];
        let servers = answer
            .pointer("/data/config/servers")
            .and_then(Value::as_array);
        for server in servers.into_iter().flatten() {
            let field = |name: &str| server.get(name).map_or_else(String::new, plain);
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
        cx.print(&table(&rows))
    }
}

/// `operator raft join`.
#[derive(Args)]
pub struct Join {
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
    /// API address of a node of the cluster.
    #[arg(value_name = "LEADER-API-ADDR")]
    leader: Option<String>,
}

impl Run for Join {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let pem = |text: Option<String>| from_file(text.unwrap_or_default());
        let body = json!({
            "auto_join": "",
            "auto_join_scheme": "",
            "auto_join_port": 0,
            "leader_api_addr": self.leader.unwrap_or_default().trim(),
            "leader_ca_cert": pem(self.leader_ca_cert)?,
            "leader_client_cert": pem(self.leader_client_cert)?,
            "leader_client_key": pem(self.leader_client_key)?,
            "leader_tls_servername": self.leader_tls_servername.unwrap_or_default(),
            "retry": self.retry,
            "non_voter": self.non_voter,
        });
        let answer = cx
            .api()?
            .call(Method::POST, "sys/storage/raft/join", Some(&body))
            .map_err(|error| error.during("Error joining the node to the Raft cluster"))?
            .unwrap_or_default();
        if cx.format != Format::Table {
            return secret::print_structured(cx, &answer);
        }
        let joined = answer.get("joined").map_or_else(String::new, plain);
        cx.print(&key_values(&[("Joined".to_owned(), joined)]))
    }
}

/// PEM text as it is, or the content of the file behind an at sign.
fn from_file(text: String) -> Result<String, Failure> {
    let Some(path) = text.strip_prefix('@') else {
        return Ok(text);
    };
    std::fs::read_to_string(path)
        .map_err(|error| Failure::Local(format!("error reading {path}: {error}")))
}

//! `operator replace`: replaces nodes with new ones while the cluster stays available.
//!
//! The input is pairs of node IDs, and the operator's shell commands that start and stop a node.
//! All new nodes are started first, because autopilot promotes the nodes of a new version to voters
//! only when there are enough of them. The old nodes are then *retired* (stopped and removed from
//! the cluster) one by one.
//!
//! Invariants
//! - A node is stopped only when its successor has just passed `sys/nodes/NODE/restart-check` (with
//!   auto-unseal, that proves that it can unseal), and every node that is not being replaced is
//!   healthy. The successor must also be a voter, unless the old node is a permanent non-voter
//!   (`read-replica` in the autopilot state).
//! - The cluster's membership is the only record of progress, so the same command resumes an
//!   interrupted run.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
    time::Duration,
};

use clap::Args;
use http::Method;
use serde::Deserialize;
use serde_json::json;

use super::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
    options::RunCommand,
    wait::{WaitProgress, poll},
};
use crate::flag_values::parse_key_value;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `operator replace`.
#[derive(Args)]
pub struct OperatorReplaceCommand {
    /// Shell command that starts the node named in $NODE. It must be idempotent.
    #[arg(long, value_name = "COMMAND")]
    start: String,
    /// Shell command that stops the node named in $NODE with SIGTERM and waits for it to exit. It
    /// must succeed if the node is already stopped.
    #[arg(long, value_name = "COMMAND")]
    stop: String,
    /// How long to wait for the cluster at each step.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::flag_values::parse_duration)]
    wait: Duration,
    /// The node_id of a node to replace, and the node_id of its replacement.
    #[arg(value_name = "OLD=NEW", required = true, value_parser = parse_key_value)]
    pairs: Vec<(String, String)>,
}

/// A member's entry in the autopilot state.
#[derive(Deserialize)]
struct ReplacementMemberState {
    healthy: bool,
    status: String,
    node_type: String,
}

type ReplacementMemberMap = BTreeMap<String, ReplacementMemberState>;

/// Why a step cannot be completed yet.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Request(#[from] CliRequestError),
    #[error(transparent)]
    Response(#[from] serde_json::Error),
    /// The cluster is not in the state that the step requires.
    #[error("{0}")]
    NotReady(String),
}

impl RunCommand for OperatorReplaceCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let api = &mut cx.api()?;
        let initial_members =
            read_members(api).map_err(|error| CliError::Remote(error.to_string()))?;
        self.validate_pairs(&initial_members)
            .map_err(CliError::Local)?;

        for (_, new) in &self.pairs {
            if !initial_members
                .get(new)
                .is_some_and(|member| member.healthy)
            {
                cx.print(&format!("Starting {new}\n"))?;
                run_shell_command(&self.start, new)?;
            }
            self.wait_until(cx, || check_restart(api, new))?;
        }

        for (old, new) in self
            .pairs
            .iter()
            .filter(|(old, _)| initial_members.contains_key(old))
        {
            self.wait_until(cx, || {
                self.check_can_retire(&read_members(api)?, old, new)
                    .and_then(|()| check_restart(api, new))
            })?;
            cx.print(&format!(
                "Retiring {old}: {new} has taken over and can unseal\n"
            ))?;
            run_shell_command(&self.stop, old)?;
            self.wait_until(cx, || remove_peer(api, old))?;
        }
        cx.print("Success! All nodes are replaced.\n")
    }
}

impl OperatorReplaceCommand {
    fn validate_pairs(&self, members: &ReplacementMemberMap) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for (old, new) in &self.pairs {
            if new.is_empty() || !seen.insert(old) || !seen.insert(new) {
                return Err(format!(
                    "{old}={new}: both node names are required, and each node can appear only once"
                ));
            }
            if !members.contains_key(old) && !members.contains_key(new) {
                return Err(format!(
                    "neither {old} nor {new} is a member of the cluster"
                ));
            }
        }
        Ok(())
    }

    /// Checks that `old` may be stopped and removed. Whether `new` can unseal is checked
    /// separately.
    fn check_can_retire(
        &self,
        members: &ReplacementMemberMap,
        old: &str,
        new: &str,
    ) -> Result<(), StepError> {
        let is_staying = |name: &String| self.pairs.iter().all(|(old, _)| old != name);
        if let Some((name, _)) = members
            .iter()
            .find(|(name, member)| is_staying(name) && !member.healthy)
        {
            return Err(StepError::NotReady(format!("{name} is not healthy")));
        }

        let successor_is_voter = members
            .get(new)
            .is_some_and(|new| new.status != "non-voter");
        let is_permanent_non_voter = members
            .get(old)
            .is_some_and(|old| old.node_type == "read-replica");
        if successor_is_voter || is_permanent_non_voter {
            return Ok(());
        }
        Err(StepError::NotReady(format!(
            "{new} is not a voter yet; see \"operator raft autopilot state\""
        )))
    }

    /// Retries `step` until it succeeds or `-wait` has elapsed.
    fn wait_until(
        &self,
        cx: &mut CommandContext<'_>,
        mut step: impl FnMut() -> Result<(), StepError>,
    ) -> Result<(), CliError> {
        let mut progress = WaitProgress::default();
        let attempt = || step().inspect_err(|error| progress.report(cx.err, &error.to_string()));
        poll(self.wait, POLL_INTERVAL, |_| false, attempt)
            .map_err(|error| CliError::Remote(stopped_message(&error.to_string())))
    }
}

fn stopped_message(reason: &str) -> String {
    format!(
        "The replacement has stopped: {reason}\n\n\
         Fix the problem, then run the same command to resume."
    )
}

fn run_shell_command(command: &str, node: &str) -> Result<(), CliError> {
    let reason = match Command::new("sh")
        .args(["-c", command])
        .env("NODE", node)
        .status()
    {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(CliError::Local(stopped_message(&format!(
        "the command for {node} failed ({reason})"
    ))))
}

fn read_members(api: &mut CliClient) -> Result<ReplacementMemberMap, StepError> {
    let state = api.get("sys/storage/raft/autopilot/state")?;
    let servers = state
        .as_ref()
        .and_then(|state| state.pointer("/data/servers"));
    let no_members = || StepError::NotReady("the server returned no members".to_owned());
    Ok(ReplacementMemberMap::deserialize(
        servers.ok_or_else(no_members)?,
    )?)
}

/// Fails unless `node` has joined and passes its restart check. A node that is unsealed manually
/// passes without proving that it can unseal.
fn check_restart(api: &mut CliClient, node: &str) -> Result<(), StepError> {
    if !read_members(api)?.contains_key(node) {
        return Err(StepError::NotReady(format!(
            "{node} has not joined; check its log"
        )));
    }
    let checked = api.call(
        Method::GET,
        &format!("sys/nodes/{node}/restart-check"),
        None,
    )?;
    checked
        .map(drop)
        .ok_or_else(|| StepError::NotReady(format!("{node} was not checked")))
}

fn remove_peer(api: &mut CliClient, node: &str) -> Result<(), StepError> {
    // The node may have left by itself, or the response to an earlier removal was lost.
    if !read_members(api)?.contains_key(node) {
        return Ok(());
    }
    api.call(
        Method::PUT,
        "sys/storage/raft/remove-peer",
        Some(&json!({ "server_id": node })),
    )?;
    Ok(())
}

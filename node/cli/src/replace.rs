//! `operator replace`: replaces nodes with new ones while the cluster stays available.
//!
//! The input is pairs of node IDs, and the operator's shell commands that start and stop a node.
//! All new nodes are started first, because autopilot promotes the nodes of a new version to voters
//! only when there are enough of them. The old nodes are then *retired* (stopped and removed from
//! the cluster) one by one.
//!
//! Invariants
//! - No node is stopped with a token that is known to be unable to finish the replacement.
//! - No node is stopped while a successor cannot run a plugin that its predecessor can.
//! - A node is stopped only when its successor has just passed `sys/nodes/NODE/restart-check` (with
//!   auto-unseal, that proves that it can unseal), the cluster will stay reachable ([`routing`]),
//!   and it will lose no vote ([`members`]).
//! - The cluster's membership is the only record of progress, so the same command resumes an
//!   interrupted run.

mod capabilities;
mod error;
mod members;
mod plugins;
mod routing;

use std::{
    collections::BTreeSet,
    process::Command,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use self::{capabilities::REMOVE_PEER_PATH, error::StepError, members::ClusterMembers};
use super::{
    CliError, CommandContext,
    api::{CliClient, KnownServerError},
    options::RunCommand,
    wait::{WaitProgress, poll},
};
use crate::{flag_values::parse_key_value, json_fields::items};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long autopilot gets to move a vote that the replacement can also do without. This is twice
/// the default stabilization time.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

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
    /// Omit a check: "address" (the new nodes respond through -address), "capabilities" (the
    /// token can finish the replacement) or "plugins" (the new nodes can run the old ones'
    /// plugins); can be repeated.
    #[arg(long, value_name = "CHECK", hide_possible_values = true)]
    skip_check: Vec<OptionalCheck>,
    /// The node_id of a node to replace, and the node_id of its replacement.
    #[arg(value_name = "OLD=NEW", required = true, value_parser = parse_key_value)]
    pairs: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OptionalCheck {
    Address,
    Capabilities,
    Plugins,
}

impl RunCommand for OperatorReplaceCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let api = &mut cx.api()?;
        let initial =
            ClusterMembers::read(api).map_err(|error| CliError::Remote(error.to_string()))?;
        self.validate_pairs(&initial).map_err(CliError::Local)?;
        // From here on, each step is retried as a whole.
        api.disable_retries();
        let mut remaining = self.pairs.clone();
        remaining.retain(|(old, _)| initial.contains(old));
        self.check_capabilities(api, &remaining)?;

        for (_, new) in &self.pairs {
            if !initial.is_healthy(new) {
                cx.print(&format!("Starting {new}\n"))?;
                run_shell_command(&self.start, new)?;
            }
            self.wait_until(cx, || check_successor(api, new))?;
        }
        self.check_capabilities(api, &remaining)?;
        if !self.skip_check.contains(&OptionalCheck::Plugins) {
            for (old, new) in &remaining {
                self.wait_until(cx, || plugins::check(api, old, new))?;
            }
        }

        let started_at = Instant::now();
        let mut warnings = BTreeSet::new();
        let checks_address = self.inspect_successors(cx, api, &mut warnings)?;
        let mut probe = api.try_clone()?;
        // A node never forwards a stale read to the leader.
        probe.allow_stale_reads();
        while !remaining.is_empty() {
            let mut routing_warning = None;
            let (old, new, is_voter) = self.wait_until(cx, || {
                if checks_address {
                    routing_warning = routing::check(
                        &mut probe,
                        &ClusterMembers::read(api)?,
                        &remaining,
                        started_at,
                    )?;
                }
                let members = ClusterMembers::read(api)?;
                let awaits_promotion = started_at.elapsed() < self.vote_timeout();
                let (old, new) = members.next_to_retire(&remaining, awaits_promotion)?;
                check_successor(api, new)?;
                Ok((old.clone(), new.clone(), members.is_voter(new)))
            })?;
            if let Some(warning) = routing_warning
                && warnings.insert(warning.clone())
            {
                cx.print_stderr(&format!("WARNING! {warning}"));
            }
            // Nodes up to version 0.3.0 show their warnings only to their own clients.
            for _ in 0..2 * self.pairs.len() {
                let status = api
                    .get("sys/seal-status")
                    .ok()
                    .flatten()
                    .unwrap_or_default();
                for warning in items(&status, "/warnings").filter_map(Value::as_str) {
                    if warnings.insert(warning.to_owned()) {
                        cx.print_stderr(&format!(
                            "WARNING! A node at {}: {warning}",
                            api.address()
                        ));
                    }
                }
            }
            let state = if is_voter {
                "has taken over"
            } else {
                "is ready"
            };
            cx.print(&format!("Retiring {old}: {new} {state} and can unseal\n"))?;
            self.retire(cx, api, &old)?;
            remaining.retain(|(name, _)| *name != old);
        }
        cx.print("Success! All nodes are replaced.\n")
    }
}

impl OperatorReplaceCommand {
    fn validate_pairs(&self, members: &ClusterMembers) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for (old, new) in &self.pairs {
            if new.is_empty() || !seen.insert(old) || !seen.insert(new) {
                return Err(format!(
                    "{old}={new}: both node names are required, and each node can appear only once"
                ));
            }
            if !members.contains(old) && !members.contains(new) {
                return Err(format!(
                    "neither {old} nor {new} is a member of the cluster"
                ));
            }
        }
        Ok(())
    }

    fn check_capabilities(
        &self,
        api: &mut CliClient,
        pairs: &[(String, String)],
    ) -> Result<(), CliError> {
        if self.skip_check.contains(&OptionalCheck::Capabilities) {
            return Ok(());
        }
        capabilities::check(api, pairs)
            .map_err(|error| CliError::Remote(stopped_message(&error.to_string())))
    }

    fn vote_timeout(&self) -> Duration {
        VOTE_TIMEOUT.min(self.wait / 2)
    }

    /// Prints the new nodes' warnings, and adds them to `printed`. Returns whether `-address` is to
    /// be checked, which needs the same capability.
    fn inspect_successors(
        &self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
        printed: &mut BTreeSet<String>,
    ) -> Result<bool, CliError> {
        for (_, new) in &self.pairs {
            let path = format!("sys/nodes/{new}");
            let report = self.wait_until(cx, || match api.get(&path) {
                Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => Ok(None),
                outcome => Ok(outcome?),
            })?;
            let Some(report) = report else {
                cx.print_stderr(&format!(
                    "WARNING! The token may not read {path}, so it is not checked that the new \
                     nodes respond through -address, or that it can remove the old ones."
                ));
                return Ok(false);
            };
            for warning in items(&report, "/data/seal_warnings").filter_map(Value::as_str) {
                if KnownServerError::from_message(warning)
                    == Some(KnownServerError::LacksRequiredAudit)
                {
                    return Err(CliError::Remote(stopped_message(&format!(
                        "{new}: {warning}"
                    ))));
                }
                cx.print_stderr(&format!("WARNING! {new}: {warning}"));
                printed.insert(warning.to_owned());
            }
        }
        Ok(!self.skip_check.contains(&OptionalCheck::Address))
    }

    fn retire(
        &self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
        old: &str,
    ) -> Result<(), CliError> {
        run_shell_command(&self.stop, old)?;
        let stopped_at = Instant::now();
        self.wait_until(cx, || {
            let members = ClusterMembers::read(api)?;
            // The command may have killed the node, or returned before it has exited.
            let can_take_vote = |(_, new): &(String, String)| members.can_transfer_vote(old, new);
            if self.pairs.iter().any(can_take_vote) && stopped_at.elapsed() < self.vote_timeout() {
                return Err(StepError::NotReady(format!("{old} is still a voter")));
            }
            // The node may have removed itself, or the response to an earlier removal was lost.
            if members.contains(old) {
                api.call(
                    Method::PUT,
                    REMOVE_PEER_PATH,
                    Some(&json!({ "server_id": old })),
                )?;
            }
            Ok(())
        })
    }

    /// Retries `step` until it succeeds, is denied, or `-wait` has elapsed.
    fn wait_until<T>(
        &self,
        cx: &mut CommandContext<'_>,
        mut step: impl FnMut() -> Result<T, StepError>,
    ) -> Result<T, CliError> {
        let mut progress = WaitProgress::default();
        let attempt = || {
            step().inspect_err(|error| {
                if !error.is_final() {
                    progress.report(cx.err, &error.to_string());
                }
            })
        };
        poll(self.wait, POLL_INTERVAL, StepError::is_final, attempt)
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

/// Fails unless `node` has joined and passes its restart check. A node that is unsealed manually
/// passes without proving that it can unseal.
fn check_successor(api: &mut CliClient, node: &str) -> Result<(), StepError> {
    let not_ready = |state: &str| Err(StepError::NotReady(format!("{node} {state}")));
    if !ClusterMembers::read(api)?.contains(node) {
        return not_ready("has not joined yet; if that lasts, check its log");
    }
    match api.get(&format!("sys/nodes/{node}/restart-check")) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => not_ready("was not checked"),
        Err(error) if error.status() == Some(StatusCode::BAD_REQUEST) => {
            // That is all the more reason to replace the others.
            if error.known_error() == Some(KnownServerError::IndispensableNode) {
                return Ok(());
            }
            if error.known_error() == Some(KnownServerError::NoUnsealTrial) {
                return not_ready("has joined, but does not serve requests yet");
            }
            // Nobody intends to restart the node.
            let reasons = error
                .summary()
                .replace(&format!("do not restart {node} now: "), "");
            not_ready(&format!("is not ready, because if it restarted, {reasons}"))
        }
        Err(error) => Err(error.into()),
    }
}

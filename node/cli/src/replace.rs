//! `operator replace`: new machines take the place of old ones while the cluster serves.
//!
//! In: pairs of names, and the operator's commands that start and stop a machine. All new nodes are started first, since autopilot gives
//! votes to a new version only when there are enough of it; then the old ones go one by one.
//!
//! Invariants
//! - No node is stopped unless its successor votes and has just proved that it can unseal, and all nodes that stay are healthy.
//! - The cluster's membership is the only record of progress: the same command goes on where it was cut off.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
    time::{Duration, Instant},
};

use clap::Args;
use http::Method;
use serde::Deserialize;
use serde_json::json;

use super::{Context, Failure, api::Api, options::Run};
use crate::flag_values::key_value;

const POLL: Duration = Duration::from_millis(500);

/// `operator replace`.
#[derive(Args)]
pub struct Replace {
    /// Shell command that starts the node named in $NODE. It must be idempotent.
    #[arg(long, value_name = "COMMAND")]
    start: String,
    /// Shell command that stops the node named in $NODE with SIGTERM and waits for it to exit. It must succeed if the node is already
    /// stopped.
    #[arg(long, value_name = "COMMAND")]
    stop: String,
    /// How long to wait for the cluster at each step.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::flag_values::parsed_duration)]
    wait: Duration,
    /// The node_id of a member, and that of its successor.
    #[arg(value_name = "OLD=NEW", required = true, value_parser = key_value)]
    pairs: Vec<(String, String)>,
}

/// A member, as autopilot sees it.
#[derive(Deserialize)]
struct Member {
    healthy: bool,
    status: String,
    node_type: String,
}

type Members = BTreeMap<String, Member>;

impl Run for Replace {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let api = &mut cx.api()?;
        let at_first = members(api).map_err(Failure::Remote)?;
        self.check_names(&at_first).map_err(Failure::Local)?;
        for (_, new) in &self.pairs {
            if !at_first.get(new).is_some_and(|member| member.healthy) {
                cx.print(&format!("Starting {new}\n"))?;
                shell(&self.start, new)?;
            }
            self.wait_until(|| can_unseal(api, new))?;
        }
        for (old, new) in self
            .pairs
            .iter()
            .filter(|(old, _)| at_first.contains_key(old))
        {
            self.wait_until(|| {
                self.may_retire(&members(api)?, old, new)
                    .and_then(|()| can_unseal(api, new))
            })?;
            cx.print(&format!(
                "Retiring {old}: {new} has taken over and can unseal\n"
            ))?;
            shell(&self.stop, old)?;
            self.wait_until(|| remove(api, old))?;
        }
        cx.print("Success! All nodes are replaced.\n")
    }
}

impl Replace {
    fn check_names(&self, members: &Members) -> Result<(), String> {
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

    fn may_retire(&self, members: &Members, old: &str, new: &str) -> Result<(), String> {
        let stays = |name: &String| self.pairs.iter().all(|(old, _)| old != name);
        if let Some((name, _)) = members
            .iter()
            .find(|(name, member)| stays(name) && !member.healthy)
        {
            return Err(format!("{name} is not healthy"));
        }
        let votes = members
            .get(new)
            .is_some_and(|new| new.status != "non-voter");
        let never_voted = members
            .get(old)
            .is_some_and(|old| old.node_type == "read-replica");
        if votes || never_voted {
            return Ok(());
        }
        Err(format!(
            "{new} is not a voter yet; see \"operator raft autopilot state\""
        ))
    }

    /// Tries `step` until it succeeds or the time is over.
    fn wait_until(&self, mut step: impl FnMut() -> Result<(), String>) -> Result<(), Failure> {
        let began = Instant::now();
        while let Err(why) = step() {
            if began.elapsed() >= self.wait {
                return Err(Failure::Remote(stopped(&why)));
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

fn stopped(why: &str) -> String {
    format!(
        "The replacement has stopped: {why}\n\nFix the problem, then run the same command to resume."
    )
}

fn shell(command: &str, node: &str) -> Result<(), Failure> {
    let why = match Command::new("sh")
        .args(["-c", command])
        .env("NODE", node)
        .status()
    {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Failure::Local(stopped(&format!(
        "the command for {node} failed ({why})"
    ))))
}

fn members(api: &mut Api) -> Result<Members, String> {
    let state = api
        .get("sys/storage/raft/autopilot/state")
        .map_err(|error| error.to_string())?;
    let servers = state
        .as_ref()
        .and_then(|state| state.pointer("/data/servers"));
    Members::deserialize(servers.ok_or("the server returned no members")?)
        .map_err(|error| error.to_string())
}

fn can_unseal(api: &mut Api, node: &str) -> Result<(), String> {
    if !members(api)?.contains_key(node) {
        return Err(format!("{node} has not joined; check its log"));
    }
    let checked = api.call(
        Method::GET,
        &format!("sys/nodes/{node}/restart-check"),
        None,
    );
    checked
        .map_err(|error| error.to_string())?
        .map(drop)
        .ok_or_else(|| format!("{node} was not checked"))
}

fn remove(api: &mut Api, node: &str) -> Result<(), String> {
    // It may have left by itself, or an earlier answer was lost.
    if !members(api)?.contains_key(node) {
        return Ok(());
    }
    let removed = api.call(
        Method::PUT,
        "sys/storage/raft/remove-peer",
        Some(&json!({ "server_id": node })),
    );
    removed.map(drop).map_err(|error| error.to_string())
}

//! The DR secondary and the continuous backup of the cluster that is upgraded.
//!
//! Invariant: every phase ends with a write that must reach both, so each mixture of builds has
//! replicated and backed up.

use std::path::PathBuf;

use serde_json::json;

use super::{
    caller::Caller,
    fleet::{Build, Fleet},
    level,
};
use crate::{
    backup,
    cluster::{read, write},
    dr,
};

/// Holds the number of the latest point.
const MARKER: &str = "load-kv1-wrapped/point";
/// The message that a node logs when a full copy has replaced its data.
const FULL_COPY: &str = "a restore has replaced the data";

/// The site that is upgraded, rolled back and finalized before the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum First {
    Primary,
    Secondary,
}

/// The secondary and the backup of a [`Fleet`].
#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) first: First,
    /// The number of the secondary's nodes.
    nodes: usize,
    /// A DR operation token.
    operator: String,
    dir: PathBuf,
    /// Log indexes that the backup has reported. At each, [`MARKER`] holds its position in this
    /// list.
    points: Vec<u64>,
    /// The last of `points` from before the primary was finalized.
    last_unfinalized: usize,
}

impl Recovery {
    /// Starts a backup, and a secondary of `nodes` nodes of the old build.
    pub(super) fn start(fleet: &mut Fleet, first: First, nodes: usize) -> Self {
        let old = fleet.binary(Build::Old).to_owned();
        super::fleet::initialize(&mut fleet.sites.secondary, nodes, &old);
        let dir = fleet.sites.primary.dir().join("backup");
        backup::enable(&fleet.sites.primary, &dir);
        fleet.sites.replicate();
        Self {
            first,
            nodes,
            operator: dr::operation_token(&fleet.sites.secondary),
            dir,
            points: Vec::new(),
            last_unfinalized: 0,
        }
    }

    /// Writes [`MARKER`], and waits until the backup has it, and the secondary has received it
    /// without a full copy.
    pub(super) fn add_point(&mut self, fleet: &Fleet) {
        fleet.sites.wait_caught_up();
        let copies = self.full_copies(fleet);
        write(&fleet.operator(), MARKER, &self.points.len().to_string());
        let status = backup::catch_up(&fleet.sites.primary);
        let index = status["last_index"].as_u64().expect("an index");
        self.points.push(index);
        fleet.sites.wait_caught_up();
        assert_eq!(self.full_copies(fleet), copies, "a write was not streamed");
    }

    /// How often the secondary's nodes have logged a full copy.
    fn full_copies(&self, fleet: &Fleet) -> usize {
        let logs = (1..=self.nodes).map(|node| fleet.sites.secondary.log_text(node));
        let copies = logs.map(|log| log.matches(FULL_COPY).count()).sum();
        assert!(copies > 0, "the logs do not show the first copy");
        copies
    }

    /// Restarts the secondary's nodes with `build`, one at a time.
    pub(super) fn roll_secondary(&self, fleet: &mut Fleet, build: Build) {
        let binary = fleet.binary(build).to_owned();
        let secondary = &mut fleet.sites.secondary;
        for node in 1..=self.nodes {
            let status = secondary.terminate(node);
            assert!(status.success(), "node {node} stopped with {status}");
            secondary.set_binary(node, Some(&binary));
            secondary.start_node(node);
            let path = "sys/health?standbyok=true&drsecondarycode=200";
            dr::poll("the secondary's node to be healthy", || {
                let health = secondary.anonymous(node).get(path);
                (health.status == 200).then_some(()).ok_or(health.text())
            });
        }
    }

    /// Finalizes both sites, and returns the levels before and after. If the primary is first, its
    /// secondary is still of the old build, and must stop replicating until it is upgraded and
    /// finalized too.
    pub(super) fn finalize(&mut self, fleet: &mut Fleet) -> (u64, u64) {
        self.last_unfinalized = self.points.len() - 1;
        if self.first == First::Secondary {
            self.finalize_secondary(fleet);
            fleet.sites.wait_caught_up();
            return level::finalize(fleet);
        }
        let levels = level::finalize(fleet);
        let what = "the secondary to report the primary's feature level";
        dr::wait_status(&fleet.sites.secondary, what, |status| {
            status["last_error"].to_string().contains("feature level")
        });
        self.roll_secondary(fleet, Build::New);
        self.finalize_secondary(fleet);
        levels
    }

    fn finalize_secondary(&self, fleet: &Fleet) {
        let secondary = &fleet.sites.secondary;
        let path = level::FEATURE_LEVEL;
        dr::poll("the secondary to be ready for finalizing", || {
            let client = secondary.anonymous(1).with_token(&self.operator);
            let status = client.get(path).json();
            let is_ready = status["data"]["can_finalize"] == true;
            is_ready.then_some(()).ok_or(status.to_string())
        });
        dr::send(secondary, Some(&self.operator), path, &json!({}));
    }

    /// Restores three points into an empty node. The new build restores the old build's data, the
    /// old build restores the new build's data from before finalizing, and the new build restores
    /// the final point. The load must have stopped. Returns a caller for the last restore.
    pub(super) fn restore(&mut self, fleet: &mut Fleet) -> Caller {
        self.add_point(fleet);
        let node = fleet.add_separate_node();
        for (point, build) in [
            (0, Build::New),
            (self.last_unfinalized, Build::Old),
            (self.points.len() - 1, Build::New),
        ] {
            let binary = fleet.binary(build).to_owned();
            let cluster = &mut fleet.sites.primary;
            cluster.kill9(node);
            cluster.set_binary(node, Some(&binary));
            backup::restore_into_empty(cluster, node, &self.dir, self.points[point]);
            let marker = read(&cluster.client(node), MARKER);
            assert_eq!(marker, Some(point.to_string()), "the {build} build");
        }
        fleet.caller("the restored backup", fleet.sites.primary.anonymous(node))
    }

    /// Stops the primary without demoting it, and promotes the secondary, which must have caught
    /// up. Returns a caller for each node.
    pub(super) fn fail_over(&self, fleet: &mut Fleet) -> Vec<Caller> {
        let lost = &mut fleet.sites.primary;
        (1..=lost.len()).for_each(|node| lost.kill9(node));
        fleet.sites.promote(&self.operator);
        let promoted = &fleet.sites.primary;
        let caller = |node| {
            promoted.wait_unsealed(node);
            let name = format!("node {node} of the promoted secondary");
            fleet.caller(&name, promoted.anonymous(node))
        };
        (1..=self.nodes).map(caller).collect()
    }
}

//! A rolling upgrade between two real builds: forward, back, forward again and finalized, under a
//! checked load.
//!
//! In: the paths of two servers. Out: progress and a summary on standard output, and an exit code.
//!
//! Invariants
//! - The load runs from the first phase to the last, and its clients never retry.
//! - A phase is one mixture of builds under one leader. It lasts until the load has created,
//!   changed and checked a record of every kind, and each node has read what the others wrote.

mod caller;
mod fleet;
mod level;
mod load;
mod records;
mod recovery;
mod registers;

use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, time::Instant};

use clap::Parser;
use serde_json::json;

use self::{
    fleet::{Build, Fleet, MACHINES, TIMEOUT},
    load::Load,
    recovery::{First, Recovery},
};
use crate::{
    machine::wait_for,
    run,
    verdict::{self, Verdict},
};

/// Concurrent clients of HAProxy.
const CLIENTS: usize = 4;
/// The maximum number of attempts at a phase, which is repeated if an election changes its leader.
const PHASE_ATTEMPTS: usize = 5;

/// Upgrades three nodes behind HAProxy from one build to another, rolls back, upgrades again and
/// finalizes, under load.
#[derive(Debug, Parser)]
#[command(name = "upgrade")]
pub struct Plan {
    /// Path of the older server, such as the one that `deploy/baseline` prints.
    #[arg(long, required_unless_present = "old_path")]
    old: Option<PathBuf>,
    /// Same as --old.
    #[arg(value_name = "OLD", conflicts_with = "old")]
    old_path: Option<PathBuf>,
    /// Path of the newer server. The default is `$STRONGROOM_TEST_BIN`, or `strongroom` beside this
    /// program.
    #[arg(long)]
    new: Option<PathBuf>,
    /// Runs fewer mixed phases, and does not replace nodes under new names.
    #[arg(long)]
    short: bool,
    /// Adds a continuous backup and a DR secondary, and names the site that is upgraded, rolled
    /// back and finalized first. The secondary has three nodes, or one with --short. The older
    /// server must be 0.2.0 or later.
    #[arg(long, value_enum, value_name = "SITE")]
    dr_first: Option<First>,
}

/// How a node is switched to the other build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// SIGTERM, and a start on the same disk.
    InPlace,
    /// SIGKILL while it is the leader, and a start on the same disk.
    Kill,
    /// SIGTERM, and a start on an empty disk under the same node ID.
    EmptyDisk,
}

/// Executes `plan`. The exit code is 0 if it passes, 1 if a request failed or a rule is violated,
/// and 2 if the checkers are inconclusive.
///
/// # Panics
/// If the cluster does not reach a state that the plan needs, or the old build is not rejected
/// where it must be.
pub fn run(plan: &Plan) -> ExitCode {
    let old = plan.old.as_ref().or(plan.old_path.as_ref());
    let old = old.expect("required by the parser");
    let new = plan.new.clone().unwrap_or_else(run::server);
    for binary in [old, &new] {
        assert!(binary.is_file(), "{} is not a file", binary.display());
    }
    let mut upgrade = Upgrade::start(Fleet::start(old, &new), plan);
    if plan.short {
        upgrade.short();
    } else {
        upgrade.full();
    }
    upgrade.conclude()
}

struct Upgrade {
    load: Load,
    fleet: Fleet,
    recovery: Option<Recovery>,
    began: Instant,
    phases: usize,
    /// The builds that have sent a Raft snapshot to a node of the other build.
    snapshot_senders: BTreeSet<Build>,
    /// Whether the new build has a higher feature level; known after the first phase that it leads.
    has_higher_level: Option<bool>,
    /// The feature levels before and after finalizing.
    levels: Option<(u64, u64)>,
}

impl Upgrade {
    fn start(mut fleet: Fleet, plan: &Plan) -> Self {
        records::set_up(&mut fleet.balanced_caller()).expect("setting up the load");
        let secondary_nodes = if plan.short { 1 } else { 3 };
        let recovery = plan
            .dr_first
            .map(|first| Recovery::start(&mut fleet, first, secondary_nodes));
        let callers = (0..CLIENTS).map(|_| fleet.balanced_caller()).collect();
        Self {
            load: Load::start(callers),
            fleet,
            recovery,
            began: Instant::now(),
            phases: 0,
            snapshot_senders: BTreeSet::new(),
            has_higher_level: None,
            levels: None,
        }
    }

    fn short(&mut self) {
        use Method::{EmptyDisk, InPlace, Kill};
        self.phase(Build::Old);
        self.roll_sites(Build::New, [InPlace, EmptyDisk, InPlace], 1);
        self.roll_sites(Build::Old, [Kill, EmptyDisk, InPlace], 1);
        self.audit();
        self.roll_secondary_if(First::Secondary, Build::New);
        self.roll(Build::New, [InPlace; 3], 0);
        self.finalize();
    }

    fn full(&mut self) {
        use Method::{EmptyDisk, InPlace, Kill};
        self.phase(Build::Old);
        for methods in [[InPlace, Kill, InPlace], [EmptyDisk; 3]] {
            self.roll_sites(Build::New, methods, 2);
            self.roll_sites(Build::Old, methods, 2);
            self.audit();
        }
        self.roll_secondary_if(First::Secondary, Build::New);
        self.replace_under_new_names();
        self.finalize();
    }

    /// As [`Upgrade::roll`], with the secondary before or after it.
    fn roll_sites(&mut self, to: Build, methods: [Method; 3], mixed: usize) {
        self.roll_secondary_if(First::Secondary, to);
        self.roll(to, methods, mixed);
        self.roll_secondary_if(First::Primary, to);
    }

    /// Switches the secondary to the build `to`, if there is one and the order of the sites is
    /// `first`.
    fn roll_secondary_if(&mut self, first: First, to: Build) {
        if let Some(recovery) = self.recovery.as_ref().filter(|it| it.first == first) {
            self.say(&format!("the secondary gets the {to} build"));
            recovery.roll_secondary(&mut self.fleet, to);
        }
    }

    /// Switches each node to the build `to`. After each of the first `mixed` nodes, runs a phase
    /// under a leader of each build.
    fn roll(&mut self, to: Build, methods: [Method; 3], mixed: usize) {
        for (at, (node, method)) in self.fleet.members().into_iter().zip(methods).enumerate() {
            self.say(&format!("node {node} gets the {to} build: {method:?}"));
            match method {
                Method::InPlace => self.restart(node, to),
                Method::Kill => {
                    self.fleet.make_leader(node);
                    self.fleet.kill(node);
                    self.fleet.start_node(node, to);
                }
                Method::EmptyDisk => self.replace_disk(node, to),
            }
            self.fleet.wait_settled();
            if at < mixed {
                self.phase(to.other());
                self.phase(to);
            }
        }
        self.phase(to);
    }

    fn restart(&mut self, node: usize, build: Build) {
        self.fleet.stop(node);
        self.fleet.start_node(node, build);
    }

    /// Restarts `node` with `build` and an empty disk. A remaining node of the other build becomes
    /// the leader, so that the Raft snapshot crosses versions.
    fn replace_disk(&mut self, node: usize, build: Build) {
        self.fleet.stop(node);
        self.fleet.sites.primary.wipe(node);
        let sender = self.fleet.members_of(build.other()).pop();
        if let Some(sender) = sender {
            self.fleet.make_leader(sender);
        }
        let installed = |fleet: &Fleet| fleet.logged(node, "installed a snapshot");
        let sent = |fleet: &Fleet| sender.map(|sender| fleet.logged(sender, "sent a snapshot"));
        let before = (installed(&self.fleet), sent(&self.fleet));
        self.fleet.start_node(node, build);
        self.fleet.wait_settled();
        if installed(&self.fleet) > before.0 && sent(&self.fleet) > before.1 {
            self.snapshot_senders.insert(build.other());
        }
    }

    /// Replaces the nodes as an autoscaling group does: starts a machine, waits until it is
    /// healthy, and destroys an old one. The leader goes last, so the old build's autopilot decides
    /// for as long as possible.
    fn replace_under_new_names(&mut self) {
        let cleanup = json!({
            "cleanup_dead_servers": true, "min_quorum": 3, "dead_server_last_contact_threshold": "1m",
        });
        let path = "sys/storage/raft/autopilot/configuration";
        let _ = self.fleet.operator().put(path, &cleanup).expect(204);
        self.fleet.make_leader(3);
        for (old, new) in (1..=3).zip(4..=MACHINES) {
            self.say(&format!("node {new} starts with the new build"));
            self.fleet.start_node(new, Build::New);
            self.say(&format!("node {new} is healthy; node {old} is destroyed"));
            self.fleet.stop(old);
            self.fleet.sites.primary.wipe(old);
        }
        self.fleet.wait_settled();
        self.phase(Build::New);
    }

    fn finalize(&mut self) {
        if self.has_higher_level != Some(true) {
            self.roll_secondary_if(First::Primary, Build::New);
            return;
        }
        let before = level::save_snapshot(&self.fleet);
        self.say("finalizing");
        self.levels = Some(match &mut self.recovery {
            Some(recovery) => recovery.finalize(&mut self.fleet),
            None => level::finalize(&self.fleet),
        });
        self.phase(Build::New);
        let after = level::save_snapshot(&self.fleet);

        let members = self.fleet.members();
        for (node, stop) in members.iter().zip([Fleet::stop, Fleet::kill]) {
            stop(&mut self.fleet, *node);
            level::assert_old_build_does_not_start(&mut self.fleet, *node);
            self.fleet.start_node(*node, Build::New);
        }
        let spare = (1..=MACHINES).find(|node| !members.contains(node));
        level::assert_old_build_does_not_join(&mut self.fleet, spare.expect("a spare machine"));
        self.phase(Build::New);
        level::assert_old_build_restores_only_before(&mut self.fleet, &before, &after);
    }

    /// Runs a phase under a leader of the build `leading`.
    fn phase(&mut self, leading: Build) {
        let leader = self.fleet.members_of(leading)[0];
        let is_mixed = !self.fleet.members_of(leading.other()).is_empty();
        let before = self.fleet.tally.counts().total();
        let has_led = (0..PHASE_ATTEMPTS).any(|_| {
            self.fleet.make_leader(leader);
            self.exercise();
            self.fleet.sites.primary.leader() == leader
        });
        assert!(has_led, "node {leader} does not stay the leader");

        if is_mixed {
            self.try_to_finalize(leading);
        }
        if let Some(recovery) = &mut self.recovery {
            recovery.add_point(&self.fleet);
        }

        self.phases += 1;
        let builds = self.fleet.members().into_iter();
        let builds: Vec<_> = builds
            .map(|node| self.fleet.build_of(node).to_string())
            .collect();
        self.say(&format!(
            "phase {}: {}, the {leading} build leads: {} requests",
            self.phases,
            builds.join(" "),
            self.fleet.tally.counts().total() - before
        ));
    }

    fn exercise(&self) {
        self.load.begin_phase();
        let mut balancer = self.fleet.balanced_caller();
        self.load
            .cross_check(&mut balancer, || self.fleet.direct_callers());
        // After a failure the verdict is certain, and a task may never succeed.
        wait_for("the load to complete every task", TIMEOUT, || {
            (self.load.pending().is_empty() || self.fleet.tally.counts().failed > 0).then_some(())
        });
    }

    /// Checks that a mixed cluster refuses to finalize, if the builds have different feature
    /// levels.
    fn try_to_finalize(&mut self, leading: Build) {
        if leading == Build::New && self.has_higher_level.is_none() {
            self.has_higher_level = Some(level::builds_differ(&self.fleet));
        }
        if self.has_higher_level == Some(true) {
            level::assert_finalize_is_refused(&self.fleet, leading);
            if leading == Build::New {
                level::assert_old_member_is_named(&self.fleet);
            }
        }
    }

    fn audit(&self) {
        let intact = self.load.audit(&mut self.fleet.direct_callers());
        self.say(&format!("audit: {intact} records are intact"));
    }

    /// Checks every record in the restored backup and on the promoted secondary. Returns the
    /// corresponding part of the summary.
    fn audit_recovery(&mut self) -> String {
        let Some(mut recovery) = self.recovery.take() else {
            return String::new();
        };
        self.say("restoring the backup");
        let restored = recovery.restore(&mut self.fleet);
        let restored = self.load.final_audit(&mut [restored]);
        self.say("promoting the secondary");
        let mut promoted = recovery.fail_over(&mut self.fleet);
        let promoted = self.load.final_audit(&mut promoted);
        self.say("both copies are checked");
        format!(", {restored} in the restored backup, {promoted} on the promoted secondary")
    }

    fn conclude(mut self) -> ExitCode {
        self.load.stop();
        let records = self.load.final_audit(&mut self.fleet.direct_callers());
        let expiring = format!("sys/leases/lookup/{}", records::EXPIRING_LEASES);
        wait_for("the short leases to expire", TIMEOUT, || {
            self.fleet
                .operator()
                .list(&expiring)
                .is_empty()
                .then_some(())
        });

        let copies = self.audit_recovery();
        if let Err(why) = self.fleet.sites.check_nodes() {
            self.fleet.sites.keep_files();
            println!("VIOLATION: {why}");
            return ExitCode::from(1);
        }
        let senders = &self.snapshot_senders;
        assert_eq!(
            senders.len(),
            2,
            "Raft snapshots crossed versions only from {senders:?}"
        );

        let history = self.load.history();
        println!("history in {}", run::keep("upgrade", &history).display());
        let verdict = verdict::judge(&history);
        verdict.print();

        let counts = self.fleet.tally.counts();
        let kinds = counts
            .sent
            .iter()
            .map(|(kind, sent)| format!("{kind} {sent}"));
        println!("requests by kind: {}", kinds.collect::<Vec<_>>().join(", "));
        let finalized = match self.levels {
            Some((before, after)) => format!("finalized from level {before} to {after}"),
            None => "finalize skipped: both builds have the same feature level".to_owned(),
        };
        println!(
            "{} requests in {} phases, {} failed, {} interrupted by kill -9; {records} records intact{copies}; {finalized}",
            counts.total(),
            self.phases,
            counts.failed,
            counts.interrupted
        );

        match verdict {
            Verdict::Valid | Verdict::Unknown(_) if counts.failed > 0 => ExitCode::from(1),
            Verdict::Valid | Verdict::Unknown(_) | Verdict::Violation(_) => verdict.exit_code(),
        }
    }

    fn say(&self, what: &str) {
        println!("{:6.1} s  {what}", self.began.elapsed().as_secs_f64());
    }
}

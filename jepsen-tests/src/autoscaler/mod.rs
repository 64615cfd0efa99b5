//! `jepsen-tests autoscaler`: replaces the nodes of a DR primary and its secondary as autoscaling
//! groups do, by health checks and signals alone, under load and during a continuous backup.
//!
//! In: a [`Plan`]. Out: a line for each step, and a verdict.
//!
//! Invariants
//! - Raft and autopilot have their default settings, except with `--short-log`.
//! - The slowest request is reported, but is no part of the verdict.

mod faults;
mod group;
pub(crate) mod load;
mod relay;
mod schedule;

use std::{
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use rand::{SeedableRng as _, rngs::StdRng};
use serde_json::json;

use self::{
    faults::Faults,
    group::{Group, Primary, version_setting},
    load::Load,
    schedule::{Change, FIRST_VERSION, MAX_NODES, MIN_NODES},
};
use crate::{
    Cluster, Options, backup,
    cluster::NodeConfig,
    dr::{self, Sites},
    haproxy::Haproxy,
    machine::wait_for,
    run,
};

const MOUNT: &str = "wrapped";
/// For the heavy writes, which the HSM would slow down.
const PLAIN_MOUNT: &str = "plain";
/// The 4 seconds of `slow-balancer.cfg`, and a margin for slow checks.
const SLOW_SHUTDOWN_DELAY: &str = "shutdown_delay = \"7s\"";
const SHORT_LOG: &str =
    "\ntrailing_logs = 1\nsnapshot_threshold = 1\nsnapshot_interval = \"500ms\"";

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The first seed. It decides the changes, batches, versions and pauses, but not the timing
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of runs, each on new clusters with the next seed. Stops at the first that fails
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The changes to the primary, in order, separated by commas [default: two random ones]
    #[arg(long, value_delimiter = ',')]
    changes: Vec<Change>,
    /// The primary's load balancer [default: haproxy for even seeds, slow for odd ones]
    #[arg(long)]
    balancer: Option<Balancer>,
    /// Makes the first nodes purge their log, as in an old cluster, and the backup upload rarely.
    /// New nodes then start from a Raft snapshot that is ahead of the backup
    #[arg(long)]
    short_log: bool,
    /// The round trip to the new nodes of replace-all-far, in milliseconds
    #[arg(long, default_value_t = 300)]
    round_trip: u64,
    /// Number of clients that write without a pause during replace-all-far
    #[arg(long, default_value_t = 200)]
    heavy_writers: usize,
    /// Runs no DR secondary, whose nodes would disturb a measurement of the slowest request
    #[arg(long)]
    no_secondary: bool,
    /// Switches a safeguard off in a debug build of the server, to show that the workload then
    /// fails
    #[arg(long, value_parser = ["vote-transfer"])]
    disable_safeguard: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Balancer {
    /// The shipped HAProxy configuration
    Haproxy,
    /// Needs 4 seconds to remove a node, and never retries. The nodes set shutdown_delay
    Slow,
}

/// The error describes a violation.
type Checked<T = ()> = Result<T, String>;

/// Exit code 0: all runs are valid. 1: a violation. 2: the backup or the secondary could not be
/// checked.
pub fn run(plan: &Plan) -> ExitCode {
    let (mut requests, mut slowest) = (0, Duration::ZERO);
    for seed in plan.seed..plan.seed.saturating_add(plan.seeds) {
        let mut run = Run::set_up(plan, seed);
        let result = panic::catch_unwind(AssertUnwindSafe(|| {
            run.replace_nodes(plan)?;
            run.check_copies()
        }));
        let (verdict, why, code) = match (run.sites.check_nodes(), result) {
            (Err(why), _) | (Ok(()), Ok(Err(why))) => ("VIOLATION", why, 1),
            (Ok(()), Err(_)) => ("UNKNOWN", "a step did not finish".to_owned(), 2),
            (Ok(()), Ok(Ok(()))) => {
                let tally = run.load.tally();
                let summary = summary(tally.requests, tally.slowest);
                run.progress.say(&format!("valid: {summary}"));
                requests += tally.requests;
                slowest = slowest.max(tally.slowest);
                continue;
            }
        };
        run.sites.keep_files();
        println!("{verdict}: seed {seed}: {why}");
        return ExitCode::from(code);
    }
    println!("valid: {} runs, {}", plan.seeds, summary(requests, slowest));
    ExitCode::SUCCESS
}

fn summary(requests: usize, slowest: Duration) -> String {
    let seconds = slowest.as_secs_f64();
    format!("{requests} requests, none failed, the slowest took {seconds:.3} s")
}

#[derive(Clone, Copy)]
struct Progress {
    seed: u64,
    started: Instant,
}

impl Progress {
    fn say(self, what: &str) {
        println!("seed {}, {:.1?}: {what}", self.seed, self.started.elapsed());
    }
}

struct Run {
    load: Load,
    balancer: Haproxy,
    sites: Sites,
    faults: Faults,
    /// Of the secondary, if there is one.
    operation_token: Option<String>,
    backup_dir: PathBuf,
    /// The backup must have every index from this one on.
    first_index: u64,
    progress: Progress,
}

impl Run {
    fn set_up(plan: &Plan, seed: u64) -> Self {
        let by_seed = [Balancer::Haproxy, Balancer::Slow][(seed % 2) as usize];
        let kind = plan.balancer.unwrap_or(by_seed);
        let options = Options {
            binary: run::server(),
            nodes: MIN_NODES,
            key_made_before: true,
        };
        let mut sites = Sites::prepare(&options, |_| None);
        sites.monitor_health();
        let started = Instant::now();
        let progress = Progress { seed, started };
        progress.say(&format!("balancer: {kind:?}"));

        thread::scope(|scope| {
            if !plan.no_secondary {
                scope.spawn(|| bring_up(&mut sites.secondary, plan, ""));
            }
            match kind {
                Balancer::Haproxy => bring_up(&mut sites.primary, plan, ""),
                Balancer::Slow => bring_up(&mut sites.primary, plan, SLOW_SHUTDOWN_DELAY),
            }
        });
        let primary = &sites.primary;
        let balancer = match kind {
            Balancer::Haproxy => Haproxy::start_without_waiting(primary),
            Balancer::Slow => Haproxy::start_custom(primary, include_str!("slow-balancer.cfg")),
        };
        primary.mount_kv(MOUNT, true);
        primary.mount_kv(PLAIN_MOUNT, false);
        let backup_dir = primary.dir().join("backup");
        let interval = if plan.short_log { "30s" } else { "2s" };
        backup::enable_with_interval(primary, &backup_dir, interval);
        let first_index = dr::applied_index(primary);
        let operation_token = (!plan.no_secondary).then(|| {
            sites.replicate();
            dr::operation_token(&sites.secondary)
        });
        wait_for("the balancer to check every slot", dr::TIMEOUT, || {
            let is_known = |slot| balancer.routes_to(slot) == (slot <= MIN_NODES);
            (1..=MAX_NODES).all(is_known).then_some(())
        });
        Self {
            first_index,
            load: Load::start(&balancer.client(&sites.primary), MOUNT, started),
            balancer,
            faults: Faults::new(&sites.primary, Duration::from_millis(plan.round_trip)),
            sites,
            operation_token,
            backup_dir,
            progress,
        }
    }

    /// The groups of the two sites act at the same time, and know nothing of each other.
    fn replace_nodes(&mut self, plan: &Plan) -> Checked {
        let (progress, load) = (self.progress, &self.load);
        let random = &mut StdRng::seed_from_u64(progress.seed);
        let mut changes = plan.changes.clone();
        if changes.is_empty() {
            changes = schedule::draw_changes(1, random);
        }
        progress.say(&format!("changes: {changes:?}"));
        let primary_steps = schedule::steps(&changes, random);
        let secondary_steps = schedule::steps(&schedule::draw_changes(0, random), random);

        let run = |site: &str, mut group: Group<'_>, steps| {
            let result = group.run(steps, |what| progress.say(&format!("{site}: {what}")));
            result.map_err(|why| format!("{site}: {why}"))
        };
        let root_token = self.sites.primary.root_token().unwrap().to_owned();
        let body = json!({"ttl": "8h", "policies": ["default"]});
        let created = dr::as_root(&self.sites.primary, "auth/token/create", &body);
        let primary = Primary {
            balancer: &self.balancer,
            faults: &mut self.faults,
            heavy_writers: plan.heavy_writers,
            valid_token: created["auth"]["client_token"].as_str().expect("a token"),
        };
        let primary = Group::new(&mut self.sites.primary, Some(primary), load, root_token);
        let token = self.operation_token.clone();
        let secondary = token.map(|token| Group::new(&mut self.sites.secondary, None, load, token));
        let result = thread::scope(|scope| {
            let secondary = scope
                .spawn(|| secondary.map_or(Ok(()), |it| run("secondary", it, &secondary_steps)));
            let result = run("primary", primary, &primary_steps);
            result.and(secondary.join().expect("the secondary's group"))
        });
        self.load.stop();
        self.load.check().and(result)
    }

    /// Every acknowledged write must be on the primary, on the secondary and in the backup.
    fn check_copies(&mut self) -> Checked {
        self.progress.say("checking the copies of the data");
        let primary = &self.sites.primary;
        let client = primary.client(primary.leader());
        self.load.check_stored("the primary", client)?;
        let last_index = self.check_backup_range()?;
        if self.operation_token.is_some() {
            self.sites.wait_caught_up();
        }

        let primary = &mut self.sites.primary;
        (1..=MAX_NODES).for_each(|slot| primary.kill9(slot));
        let node = primary.add_node();
        primary.configure(node, |config| config.retry_join.clear());
        backup::restore_into_empty(primary, node, &self.backup_dir, last_index);
        self.load.check_stored("the backup", primary.client(node))?;
        primary.kill9(node);

        let Some(token) = &self.operation_token else {
            return Ok(());
        };
        self.sites.promote(token);
        let promoted = &self.sites.primary;
        let leader = promoted.leader();
        promoted.wait_unsealed(leader);
        let client = promoted.client(leader);
        self.load.check_stored("the promoted secondary", client)
    }

    /// One restorable range must cover the whole run. Returns its end.
    fn check_backup_range(&self) -> Checked<u64> {
        let primary = &self.sites.primary;
        let last_index = backup::catch_up(primary)["last_index"].as_u64();
        let from_index = dr::poll("the end of the backup to be restorable", || {
            let token = primary.root_token();
            let status = dr::get(primary, primary.leader(), token, backup::STATUS)?;
            let ranges = status["data"]["restorable_ranges"].as_array();
            let ranges = ranges.into_iter().flatten();
            let current = ranges.filter(|range| range["until_index"].as_u64() >= last_index);
            let starts = current.filter_map(|range| range["from_index"].as_u64());
            starts.min().ok_or_else(|| status.to_string())
        });
        if from_index > self.first_index {
            return Err(format!("the backup has a gap before index {from_index}"));
        }
        Ok(last_index.expect("an index"))
    }
}

/// Initializes three nodes with the top-level settings `extra`, and prepares the other slots.
fn bring_up(cluster: &mut Cluster, plan: &Plan, extra: &str) {
    let configure = |config: &mut NodeConfig| {
        config.storage_extra = version_setting(FIRST_VERSION);
        if plan.short_log {
            config.storage_extra.push_str(SHORT_LOG);
        }
        config.extra.push_str(extra);
        let variable = |name| ("STRONGROOM_DISABLE_SAFEGUARD".to_owned(), name);
        let disabled = plan.disable_safeguard.clone();
        config.environment.extend(disabled.map(variable));
    };
    (1..=MIN_NODES).for_each(|slot| cluster.configure(slot, configure));
    cluster.bring_up();
    while cluster.len() < MAX_NODES {
        let slot = cluster.add_node();
        cluster.configure(slot, configure);
    }
}

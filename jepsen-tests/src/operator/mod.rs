//! `jepsen-tests operator`: seeded random sequences of the documented procedures, mixed with
//! mistaken commands, clock steps, `kill -9` and bit flips on one node.
//!
//! In: a [`Plan`]. Out: a line for each step, and a verdict.
//!
//! Invariants
//! - Every seal key is destroyed as soon as the server says that it may be.
//! - Each operation is refused without effect, or succeeds.
//! - After each sequence all nodes restart cold, and every secret of the model reads back through
//!   every node. The backups still run, and a second site has equal data and serves no client.

mod backups;
pub mod clocks;
mod counts;
mod destinations;
mod mistakes;
mod model;
mod modes;
mod procedures;
mod replication;
mod restores;
mod saved;
mod seals;
mod site;

use std::{process::ExitCode, time::Instant};

use clap::ValueEnum as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use self::{
    counts::Counts,
    procedures::{Operator, Procedure},
    site::Site,
};
use crate::{Cluster, logs};

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The first seed. It decides the steps; how they meet the server's background work is up to
    /// the machine
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of sequences, each on a new cluster with the next seed. Stops at the first that fails
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps in each sequence
    #[arg(long, default_value_t = 10)]
    steps: usize,
    /// What the steps are drawn from, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    procedures: Vec<Procedure>,
    /// Runs each of the procedures once, in the given order, instead of drawing steps
    #[arg(long, requires = "procedures", conflicts_with = "steps")]
    in_order: bool,
    /// Switches a safeguard off in a debug build of the server, to show that the workload then
    /// fails
    #[arg(long, value_parser = ["restore-proof", "may-destroy", "corruption"])]
    disable_safeguard: Option<String>,
}

impl Plan {
    fn steps(&self) -> usize {
        if self.in_order {
            self.procedures.len()
        } else {
            self.steps
        }
    }
}

enum Failure {
    /// Data is lost, or a response was wrong.
    Violation(String),
    /// Something did not finish in time.
    Stuck(String),
}

type Outcome<T = ()> = Result<T, Failure>;

/// Reports a violation unless `condition` holds.
fn ensure(condition: bool, violation: impl FnOnce() -> String) -> Outcome {
    condition
        .then_some(())
        .ok_or_else(|| Failure::Violation(violation()))
}

/// Runs the sequences. Exit code 0: all are valid. 1: a violation. 2: a procedure did not finish,
/// though nothing was lost.
pub fn run(plan: &Plan) -> ExitCode {
    let mut totals = Counts::default();
    for seed in plan.seed..plan.seed.saturating_add(plan.seeds) {
        let started = Instant::now();
        let mut operator = Operator::new(Site::start(plan.disable_safeguard.as_deref()), seed);
        let outcome = sequence(plan, seed, &mut operator);
        let clusters = [&operator.site.cluster, &operator.site.second];
        let health = clusters
            .into_iter()
            .try_for_each(Cluster::check_health_rule);
        if let Err(failure) = health.map_err(Failure::Violation).and(outcome) {
            return report(seed, &failure, &mut operator.site);
        }
        println!("seed {seed}: valid, {:.0?}", started.elapsed());
        totals.merge(&operator.site.counts);
    }
    println!(
        "valid: {} sequences of {} steps, {totals}",
        plan.seeds,
        plan.steps()
    );
    ExitCode::SUCCESS
}

fn sequence(plan: &Plan, seed: u64, operator: &mut Operator) -> Outcome {
    let mut procedures = plan.procedures.clone();
    if procedures.is_empty() {
        procedures.extend(Procedure::value_variants());
        // Weight these procedures more heavily.
        procedures.extend([Procedure::ChangeKey, Procedure::Restore, Procedure::Restore]);
    }

    let mut random = StdRng::seed_from_u64(seed);
    let started = Instant::now();
    let steps = (0..plan.steps()).try_for_each(|number| {
        let procedure = if plan.in_order {
            procedures[number]
        } else {
            *procedures.choose(&mut random).unwrap()
        };
        let seconds = started.elapsed().as_secs();
        println!("seed {seed}, step {number} at {seconds}s: {procedure:?}");
        operator.step(procedure, random.random())
    });
    let stuck = match &steps {
        Ok(()) => String::new(),
        // It is unknown which site should serve.
        Err(Failure::Stuck(_)) if operator.is_changing_roles => return steps,
        Err(Failure::Stuck(why)) => format!("{why}\nthen, "),
        Err(Failure::Violation(_)) => return steps,
    };

    println!("seed {seed}: cold restart");
    // Any failure after the cold restart, even a timeout, counts as data loss.
    if let Err(Failure::Violation(why) | Failure::Stuck(why)) = operator.check_after_cold_restart()
    {
        return Err(Failure::Violation(format!(
            "{stuck}after a cold restart: {why}"
        )));
    }

    if let Some(key) = &operator.site.wrongly_released {
        let why =
            format!("may_destroy was true for {key}, which the configuration names as current");
        return Err(Failure::Violation(why));
    }
    let steps = steps.and_then(|()| operator.check_protection());
    let nodes = operator.site.all_nodes().into_iter();
    match nodes
        .flat_map(|node| logs::panics(&operator.site.log(node)))
        .next()
    {
        Some(line) => Err(Failure::Violation(format!("a node has panicked: {line}"))),
        None => steps,
    }
}

fn report(seed: u64, failure: &Failure, site: &mut Site) -> ExitCode {
    for node in site.all_nodes() {
        let log = logs::tail(&site.log(node), 15);
        println!("---- node {node} ----\n{log}");
    }
    println!(
        "the cluster's files are in {}",
        site.cluster.keep().display()
    );
    if site.has_second_site() {
        println!("the second site's are in {}", site.second.keep().display());
    }
    let (verdict, why, code) = match failure {
        Failure::Violation(why) => ("VIOLATION", why, 1),
        Failure::Stuck(why) => ("UNKNOWN", why, 2),
    };
    println!("{verdict}: seed {seed}: {why}");
    ExitCode::from(code)
}

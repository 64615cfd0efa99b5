//! `jepsen-tests run`: runs workloads and faults concurrently, then runs the checkers and writes a
//! report.
//!
//! In: a [`Plan`]. Out: a [`Report`], and a directory with its HTML form, the history and the
//! nodes' logs.
//!
//! Invariants
//! - No verdict depends on speed. The run waits for enough operations, at most [`PATIENCE`] each
//!   time, so it only takes longer on a slow machine.
//! - An aborted run is still checked and reported, and is never valid.

mod bugs;
mod caller;
mod fault_kinds;
mod faults;
mod planted;
mod report;
mod request;
mod testbed;
mod workloads;

use std::{
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use clap::{
    ValueEnum,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use rand::RngExt as _;

use self::{
    caller::{Caller, Journal},
    fault_kinds::Fault,
    faults::Nemesis,
    testbed::Testbed,
    workloads::{Kind, Running},
};
pub use self::{planted::all_are_found, report::Report};
use crate::machine::wait_for;

/// The timeout for steps that normally take a second or two.
const PATIENCE: Duration = Duration::from_secs(120);

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// What clients do, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    workload: Vec<Kind>,
    /// What breaks, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<Fault>,
    /// For how long, as 90, 90s, 10m or 1h; in any case until every fault has had its turn
    #[arg(long, default_value = "60s", value_parser = duration)]
    time: Duration,
    /// Decides the order and the kind of faults; how they meet requests is up to the machine
    /// [default: random]
    #[arg(long, default_value_t = rand::random::<u32>().into(), hide_default_value = true)]
    seed: u64,
    /// Size of the cluster
    #[arg(long, default_value = "3", value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<usize>()))]
    nodes: usize,
    /// Operations per second of all clients together, roughly; fewer if the cluster is slower
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    rate: u32,
    /// Directory for the report, the history and the nodes' logs [default: a new one among the
    /// temporary files]
    #[arg(long)]
    out: Option<PathBuf>,
    #[arg(skip)]
    bug: Option<bugs::ServerBug>,
}

impl Plan {
    /// The command line that repeats this run.
    fn command(&self) -> String {
        fn list(option: &str, values: &[impl ValueEnum]) -> String {
            let names: Vec<_> = values.iter().map(name).collect();
            if names.is_empty() {
                String::new()
            } else {
                format!(" --{option} {}", names.join(","))
            }
        }
        format!(
            "jepsen-tests run{}{} --time {} --seed {} --nodes {} --rate {}",
            list("workload", &self.workload),
            list("nemesis", &self.nemesis),
            self.time.as_secs(),
            self.seed,
            self.nodes,
            self.rate
        )
    }
}

/// Executes `plan`, printing its progress and its result.
///
/// # Panics
/// If the cluster cannot be set up, or the report cannot be written.
#[must_use]
pub fn run(plan: &Plan) -> Report {
    println!("{}", plan.command());
    let mut report = Report::new(plan);
    let faults = chosen(&plan.nemesis);
    let mut bed = Testbed::start(plan.nodes, &faults);
    let journal = Journal::new();
    let workloads: Vec<_> = chosen(&plan.workload)
        .into_iter()
        .map(|kind| Running::set_up(kind, name(&kind), &bed, journal.sibling()))
        .collect();

    let stop = AtomicBool::new(false);
    let ended = thread::scope(|scope| {
        start_clients(scope, plan, &bed, &workloads, &stop);
        let ended = attempt(|| {
            Nemesis::new(plan, &mut bed, &workloads, &journal).run(&faults, &mut report.faults);
            for workload in &workloads {
                let what = format!("every kind of operation of {} to succeed", workload.name);
                wait_for(&what, PATIENCE, || workload.is_covered().then_some(()));
            }
        });
        stop.store(true, Ordering::Relaxed);
        ended
    });

    let ended = ended.and_then(|()| {
        attempt(|| {
            println!("final reads through every node");
            for workload in &workloads {
                workload.finish(&mut bed, PATIENCE);
            }
            bed.note_crashes();
        })
    });

    report.conclude(&bed, &workloads, ended.err());
    report
}

/// Starts clients of every workload for every machine and for the load balancer. The clients of one
/// workload act at nearly the same moments, so that their requests overlap even at low rates.
fn start_clients<'a>(
    scope: &'a thread::Scope<'a, '_>,
    plan: &Plan,
    bed: &Testbed,
    workloads: &'a [Running],
    stop: &'a AtomicBool,
) {
    let mut roles = Vec::new();
    for (workload, at) in workloads.iter().zip(0..) {
        roles.push((workload, at, false));
        // Add read-only clients. At a partitioned node the others soon block on a write, and would
        // not observe its responses to reads.
        roles.extend(workload.has_readers.then_some((workload, at, true)));
    }

    let period = Duration::from_secs((roles.len() * (plan.nodes + 1)) as u64) / plan.rate;
    let mut seed = plan.seed;
    for (workload, at, only_reads) in roles {
        let phase = period * at / workloads.len() as u32;
        for node in 0..=bed.cluster.len() {
            let mut client = bed.client(node);
            let spare = bed.spare.clone();
            if only_reads && plan.bug == Some(bugs::ServerBug::LocalReads) {
                client = client.with_header("X-Strongroom-Consistency", "stale");
            }
            seed = seed.wrapping_add(1);
            let mut caller = Caller::new(&workload.journal, node, client, seed);
            let act = if only_reads {
                Running::read
            } else {
                Running::step
            };
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    if node != spare.load(Ordering::Relaxed) {
                        act(workload, &mut caller);
                    }
                    wait_for_tick(&mut caller, period, phase);
                }
            });
        }
    }
}

fn wait_for_tick(caller: &mut Caller<'_>, period: Duration, phase: Duration) {
    let now = Duration::from_nanos(caller.journal.now()) + phase;
    let past = Duration::from_nanos((now.as_nanos() % period.as_nanos()) as u64);
    let jitter = Duration::from_micros(1 << caller.random.random_range(8..17));
    thread::sleep(period - past + jitter.min(period / 2));
}

/// Runs `part`. The harness aborts by panicking, so a panic's message is returned as the error.
fn attempt(part: impl FnOnce()) -> Result<(), String> {
    panic::catch_unwind(AssertUnwindSafe(part)).map_err(|why| {
        why.downcast::<String>()
            .map_or_else(|_| "the harness failed".to_owned(), |why| *why)
    })
}

/// The named values without duplicates, or all values if none is named.
fn chosen<T: ValueEnum + PartialEq>(named: &[T]) -> Vec<T> {
    let all = T::value_variants().iter();
    all.filter(|one| named.is_empty() || named.contains(one))
        .cloned()
        .collect()
}

fn name(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .expect("a name")
        .get_name()
        .to_owned()
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let mut units = [("h", 3600), ("m", 60), ("s", 1), ("", 1)].into_iter();
    units
        .find_map(|(unit, seconds)| {
            Some(Duration::from_secs(seconds) * text.strip_suffix(unit)?.parse::<u32>().ok()?)
        })
        .ok_or("write it as 90, 90s, 10m or 1h")
}

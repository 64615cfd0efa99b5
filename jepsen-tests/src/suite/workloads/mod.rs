//! The workloads, one per file. Each has its client operations and a checker for their history.
//!
//! Invariants
//! - A checker is a function of the history of one key. Keys are retired after a while, so those
//!   histories are short.
//! - An operation with an unknown outcome may explain an observation, but is never required to have
//!   happened.

mod cas;
mod leases;
mod register;
mod revocable;
mod set;
mod transit;
mod unwrap;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use serde_json::Value;

use self::revocable::Revocable;
use super::{
    PATIENCE,
    caller::{Caller, Event, Journal},
    testbed::Testbed,
};
use crate::machine::wait_for;

/// The number of steps after which a key is retired.
const STEPS_PER_KEY: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Kind {
    /// Reads, writes and deletes are linearizable
    Register,
    /// The same on a seal-wrapped mount
    SealWrap,
    /// Check-and-set has one winner, and every write makes one version
    Cas,
    /// A list has everything that was added
    Set,
    /// Tokens work until they, or their parents, are revoked, and never again
    Tokens,
    /// Mounts are there until they are disabled, and never again
    Mounts,
    /// A wrapped secret is given out once
    Unwrap,
    /// What was encrypted can be decrypted while keys are rotated
    Transit,
    /// Leases, and their users in Redis, last until they are revoked
    Leases,
    /// No user stays in Redis whose lease has expired
    Expiry,
}

/// The kind of problem that a checker found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    NotLinearizable,
    /// An acknowledged or observed value is missing later, either permanently or in a stale read.
    Lost,
    AppliedTwice,
    /// A value exists that was never written, or whose write was rejected.
    Phantom,
    Resurrected,
    Leaked,
    /// A node kept passing its health check, but served no read.
    FalselyHealthy,
    Crash,
    Panic,
    /// The check found no violation, but could not prove that there is none.
    Undecided,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotLinearizable => "not linearizable",
            Self::Lost => "lost or stale",
            Self::AppliedTwice => "applied twice",
            Self::Phantom => "phantom",
            Self::Resurrected => "valid after revocation",
            Self::Leaked => "leaked",
            Self::FalselyHealthy => "healthy without serving",
            Self::Crash => "crash",
            Self::Panic => "panic",
            Self::Undecided => "undecided",
        })
    }
}

impl Anomaly {
    /// Creates a finding with `events` as its proof. The last event is the one that revealed the
    /// anomaly.
    fn shown_by(self, why: &str, events: &[&Event]) -> Finding {
        let lines: Vec<_> = events.iter().map(ToString::to_string).collect();
        Finding {
            anomaly: self,
            at: events.last().map(|event| event.end),
            proof: format!("{why}\n{}", lines.join("\n")),
        }
    }
}

#[derive(Debug)]
pub(super) struct Finding {
    pub(super) anomaly: Anomaly,
    pub(super) at: Option<u64>,
    pub(super) proof: String,
}

trait Workload: Sync {
    /// The kinds of operation that must each have succeeded for a history to be meaningful.
    fn functions(&self) -> &'static [&'static str];

    /// Performs one random operation. `id` is unique for each step and counts from 1.
    fn step(&self, caller: &mut Caller<'_>, id: u64);

    /// Inspects state outside the cluster, once after the faults. Waits at most `_patience` for
    /// that state to converge.
    fn audit(&self, _caller: &Caller<'_>, _bed: &mut Testbed, _patience: Duration) {}

    /// Reads the key that has this history. Called through every node after the faults, and retried
    /// if it returns `None`.
    fn read_back(&self, caller: &mut Caller<'_>, key: u64, history: &[&Event]) -> Option<()>;

    /// Returns the first anomaly in the history of one key.
    fn check(&self, history: &[&Event]) -> Result<(), Finding>;
}

/// A workload that is set up, with its history.
pub(super) struct Running {
    pub(super) name: String,
    pub(super) journal: Journal,
    /// Whether [`Running::read`] is one request that changes nothing.
    pub(super) has_readers: bool,
    workload: Box<dyn Workload>,
    next: AtomicU64,
}

impl Running {
    /// Sets up a workload. `name` is also the path of its mount.
    pub(super) fn set_up(kind: Kind, name: String, bed: &Testbed, journal: Journal) -> Self {
        let mount = name.clone();
        let workload: Box<dyn Workload> = match kind {
            Kind::Register => Box::new(register::Register::set_up(bed, mount, false)),
            Kind::SealWrap => Box::new(register::Register::set_up(bed, mount, true)),
            Kind::Cas => Box::new(cas::Cas::set_up(bed, mount)),
            Kind::Set => Box::new(set::Set::set_up(bed, mount)),
            Kind::Tokens => Box::new(Revocable::new(revocable::Tokens::set_up(bed))),
            Kind::Mounts => Box::new(Revocable::new(revocable::Mounts(mount))),
            Kind::Unwrap => Box::new(unwrap::Unwrap::default()),
            Kind::Transit => Box::new(transit::Transit::set_up(bed, mount)),
            Kind::Leases => Box::new(Revocable::new(leases::Database::set_up(bed, mount, "700h"))),
            Kind::Expiry => Box::new(leases::Expiry(leases::Database::set_up(bed, mount, "2s"))),
        };
        Self {
            name,
            journal,
            has_readers: matches!(
                kind,
                Kind::Register | Kind::SealWrap | Kind::Set | Kind::Tokens | Kind::Mounts
            ),
            workload,
            next: AtomicU64::new(1),
        }
    }

    pub(super) fn step(&self, caller: &mut Caller<'_>) {
        self.workload
            .step(caller, self.next.fetch_add(1, Ordering::Relaxed));
    }

    /// Reads the key that was changed last.
    pub(super) fn read(&self, caller: &mut Caller<'_>) {
        let is_change = |event: &&Event| {
            ["write", "delete", "add", "create", "revoke"]
                .iter()
                .any(|f| event.is_ok(f))
        };
        let key = self
            .journal
            .events()
            .iter()
            .rfind(is_change)
            .map(|event| event.key);
        if let Some(key) = key {
            self.workload.read_back(caller, key, &[]);
        }
    }

    /// Whether every kind of operation has succeeded. This matters because any checker accepts an
    /// empty history.
    pub(super) fn is_covered(&self) -> bool {
        let events = self.journal.events();
        self.workload
            .functions()
            .iter()
            .all(|f| events.iter().any(|event| event.is_ok(f)))
    }

    /// Performs the final reads and the audit. `patience` limits the wait for the cluster's
    /// background work.
    pub(super) fn finish(&self, bed: &mut Testbed, patience: Duration) {
        let events = self.journal.events().clone();
        let caller = |node| Caller::new(&self.journal, node, bed.client(node), 0);
        for mut caller in bed.members().into_iter().map(caller) {
            for (key, history) in by_key(&events) {
                let what = format!("node {} to read key {key} of {}", caller.node, self.name);
                wait_for(&what, PATIENCE, || {
                    self.workload.read_back(&mut caller, key, &history)
                });
            }
        }
        self.workload.audit(&caller(0), bed, patience);
    }

    pub(super) fn check(&self) -> Vec<Finding> {
        let events = self.journal.events();
        by_key(&events)
            .values()
            .filter_map(|history| self.workload.check(history).err())
            .collect()
    }
}

fn by_key(events: &[Event]) -> BTreeMap<u64, Vec<&Event>> {
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for event in events {
        keys.entry(event.key).or_default().push(event);
    }
    keys
}

/// The successful operations of these kinds.
fn answered<'a>(history: &[&'a Event], functions: &[&str]) -> Vec<&'a Event> {
    history
        .iter()
        .copied()
        .filter(|event| functions.iter().any(|f| event.is_ok(f)))
        .collect()
}

/// Checks a version counter that starts at `first` and that each of `writes` increments. The first
/// output of each event in `seen` is the counter's value.
fn check_versions(
    seen: &[&Event],
    history: &[&Event],
    writes: &[&str],
    first: u64,
) -> Result<(), Finding> {
    let mut made = BTreeSet::new();
    for event in seen {
        let version = event.output[0];
        let is_write = writes.contains(&event.f);
        let is_newer = |other: &&&Event| {
            other.precedes(event) && other.output[0] + u64::from(is_write) > version
        };
        if let Some(earlier) = seen.iter().find(is_newer) {
            return Err(Anomaly::Lost.shown_by("the version went back", &[earlier, event]));
        }

        if is_write && !made.insert(version) {
            return Err(Anomaly::Lost.shown_by("another write has made the same version", &[event]));
        }

        let possible = history
            .iter()
            .filter(|write| writes.contains(&write.f) && write.may_affect(event));
        if version > first + possible.count() as u64 {
            return Err(
                Anomaly::AppliedTwice.shown_by("there are more versions than writes", &[event])
            );
        }
    }
    Ok(())
}

/// Items that the cluster has issued, keyed by step ID and shared by all clients.
#[derive(Default)]
struct Pool(Mutex<BTreeMap<u64, Value>>);

impl Pool {
    fn add(&self, id: u64, item: Option<Value>) {
        self.0.lock().unwrap().extend(item.map(|item| (id, item)));
    }

    fn get(&self, id: u64) -> Option<Value> {
        self.0.lock().unwrap().get(&id).cloned()
    }

    /// Picks one of the `newest` most recent items at random. May return `None` while there are
    /// fewer.
    fn recent(&self, caller: &mut Caller<'_>, newest: u64) -> Option<(u64, Value)> {
        let items = self.0.lock().unwrap();
        let (id, item) = items.iter().nth_back(caller.below(newest) as usize)?;
        Some((*id, item.clone()))
    }
}

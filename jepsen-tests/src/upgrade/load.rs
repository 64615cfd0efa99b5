//! The continuous load: clients that create, check and change records, and the ledger of all
//! acknowledged records.
//!
//! Invariants
//! - A record is either in the ledger or held by one client, so its expected state is always known.
//! - A record leaves the ledger permanently only after a request that the tally has counted as
//!   failed or interrupted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::{
    caller::{Caller, Unexpected},
    records::{KINDS, Kind, RARE_KINDS, Record},
    registers::{self, Registers},
};
use crate::history::Op;

/// The pause between two steps of a client. It leaves the servers on a two-core machine time for
/// health checks and heartbeats.
const PACE: Duration = Duration::from_millis(100);

/// What a client does with a kind of record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Create,
    Change,
    Check,
}

/// The order of the steps, which ensures that the ledger always has a record that can change.
const STEPS: [Step; 3] = [Step::Create, Step::Change, Step::Check];

/// A step with the name of a kind.
pub(super) type Task = (Step, &'static str);

#[derive(Debug)]
struct Shared {
    stop: AtomicBool,
    next_id: AtomicU64,
    next_task: AtomicU64,
    ledger: Mutex<BTreeMap<&'static str, Vec<Record>>>,
    /// The tasks that have not succeeded yet in this phase, and the phase's number.
    pending: Mutex<(BTreeSet<Task>, u64)>,
    registers: Registers,
}

/// A running set of clients.
#[derive(Debug)]
pub(super) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts one client for each of `callers`.
    pub(super) fn start(callers: Vec<Caller>) -> Self {
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            next_id: AtomicU64::new(0),
            next_task: AtomicU64::new(0),
            ledger: Mutex::default(),
            pending: Mutex::default(),
            registers: Registers::new(),
        });
        let spawn = |mut caller| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || shared.work(&mut caller))
        };
        let clients = callers.into_iter().map(spawn).collect();
        Self { shared, clients }
    }

    /// Marks every task as pending until a client both begins and completes it in this phase.
    pub(super) fn begin_phase(&self) {
        let mut pending = self.shared.pending.lock().unwrap();
        let tasks = STEPS.map(|step| KINDS.map(|kind| (step, kind.name)));
        pending.0 = tasks.into_iter().flatten().collect();
        pending.0.insert((Step::Change, registers::KIND));
        pending.1 += 1;
    }

    pub(super) fn pending(&self) -> BTreeSet<Task> {
        self.shared.pending.lock().unwrap().0.clone()
    }

    /// Creates a record of every kind through each node, and checks it through the others. The rare
    /// kinds are created once, through `balancer`. `connect` returns a caller for each node.
    pub(super) fn cross_check(&self, balancer: &mut Caller, connect: impl Fn() -> Vec<Caller>) {
        let shared = &self.shared;
        let mut nodes = connect();
        // Errors are dropped here because the tally has them.
        thread::scope(|scope| {
            for writer in 0..nodes.len() {
                let mut readers = connect();
                let mut writer = readers.remove(writer);
                scope.spawn(move || {
                    for kind in KINDS {
                        let _ = shared.create(kind, &mut writer, &mut readers);
                    }
                });
            }
            for kind in RARE_KINDS {
                let _ = shared.create(kind, balancer, &mut nodes);
            }
        });
    }

    /// Stops the clients.
    pub(super) fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client of the load");
        }
    }

    /// Checks every record in the ledger through one of `nodes`, and returns how many are intact.
    pub(super) fn audit(&self, nodes: &mut [Caller]) -> usize {
        let intact = &AtomicUsize::new(0);
        let count = nodes.len();
        for kind in KINDS.iter().chain(&RARE_KINDS) {
            // The clients wait for the ledger meanwhile, so it is released after each kind.
            let ledger = self.shared.ledger.lock().unwrap();
            let records = ledger.get(kind.name).map_or(&[][..], Vec::as_slice);
            thread::scope(|scope| {
                for (first, node) in nodes.iter_mut().enumerate() {
                    scope.spawn(move || {
                        let share = records.iter().skip(first).step_by(count);
                        let passed = share.filter(|record| record.check(node).is_ok());
                        intact.fetch_add(passed.count(), Ordering::Relaxed);
                    });
                }
            });
        }
        intact.load(Ordering::Relaxed)
    }

    /// As [`Load::audit`] after [`Load::stop`]; it also adds a read of every register to the
    /// history.
    pub(super) fn final_audit(&self, nodes: &mut [Caller]) -> usize {
        // The tally has the error.
        let _ = self.shared.registers.read_all(&mut nodes[0]);
        self.audit(nodes)
    }

    pub(super) fn history(&self) -> Vec<Op> {
        self.shared.registers.history()
    }
}

impl Drop for Load {
    /// Stops the clients after a panic. They must exit before the cluster does, or they would
    /// report spurious failures.
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            let _ = client.join();
        }
    }
}

impl Shared {
    fn work(&self, caller: &mut Caller) {
        while !self.stop.load(Ordering::Relaxed) {
            let phase = self.pending.lock().unwrap().1;
            let turn = usize::try_from(self.next_task.fetch_add(1, Ordering::Relaxed)).unwrap();
            let kind = KINDS[turn % KINDS.len()];
            let step = STEPS[turn / KINDS.len() % STEPS.len()];
            if matches!(self.step(step, kind, caller), Ok(true)) {
                self.complete((step, kind.name), phase);
            }
            if self.registers.step(caller).is_ok() {
                self.complete((Step::Change, registers::KIND), phase);
            }
            thread::sleep(PACE);
        }
    }

    fn complete(&self, task: Task, begun_in_phase: u64) {
        let mut pending = self.pending.lock().unwrap();
        if pending.1 == begun_in_phase {
            pending.0.remove(&task);
        }
    }

    /// Returns whether there was a record to work on.
    fn step(&self, step: Step, kind: Kind, caller: &mut Caller) -> Result<bool, Unexpected> {
        let taken = match step {
            Step::Create => return self.create(kind, caller, &mut []).map(|()| true),
            Step::Change => self.take(kind, Record::can_change),
            Step::Check => self.take(kind, |_| true),
        };
        let Some(mut record) = taken else {
            return Ok(false);
        };
        if step == Step::Change {
            record.change(caller)?;
        }
        record.check(caller)?;
        self.keep(kind, record);
        Ok(true)
    }

    fn create(
        &self,
        kind: Kind,
        writer: &mut Caller,
        readers: &mut [Caller],
    ) -> Result<(), Unexpected> {
        let record = kind.create(writer, self.next_id.fetch_add(1, Ordering::Relaxed))?;
        readers
            .iter_mut()
            .try_for_each(|reader| record.check(reader))?;
        self.keep(kind, record);
        Ok(())
    }

    /// Removes a random matching record from the ledger. It may come from any earlier phase.
    fn take(&self, kind: Kind, is_wanted: fn(&Record) -> bool) -> Option<Record> {
        let mut ledger = self.ledger.lock().unwrap();
        let records = ledger.get_mut(kind.name)?;
        let first = rand::random_range(0..records.len().max(1));
        let at = (first..records.len())
            .chain(0..first)
            .find(|at| is_wanted(&records[*at]))?;
        Some(records.swap_remove(at))
    }

    fn keep(&self, kind: Kind, record: Record) {
        let mut ledger = self.ledger.lock().unwrap();
        ledger.entry(kind.name).or_default().push(record);
    }
}

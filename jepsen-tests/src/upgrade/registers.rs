//! Concurrent reads and writes of a few KV secrets, recorded for the linearizability checkers.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use serde_json::json;

use super::caller::{Caller, Request, Unexpected};
use crate::history::{ABSENT, Action, Op};

pub(super) const KIND: &str = "register";
/// The number of operations on one register before the next replaces it, which keeps the
/// linearizability search fast.
const OPERATIONS_PER_REGISTER: u64 = 100;

/// The register that the step `number` uses.
fn key_of(number: u64) -> usize {
    usize::try_from(2 * number / OPERATIONS_PER_REGISTER).unwrap()
}

fn path(key: usize) -> String {
    let mount = ["load-kv1", "load-kv1-wrapped"][key % 2];
    format!("{mount}/registers/{key}")
}

/// The registers and their history.
#[derive(Debug)]
pub(super) struct Registers {
    began: Instant,
    sequence: AtomicU64,
    history: Mutex<Vec<Op>>,
}

impl Registers {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            sequence: AtomicU64::new(0),
            history: Mutex::default(),
        }
    }

    pub(super) fn history(&self) -> Vec<Op> {
        self.history.lock().unwrap().clone()
    }

    /// Writes the current register, then reads it.
    pub(super) fn step(&self, caller: &mut Caller) -> Result<(), Unexpected> {
        let number = self.sequence.fetch_add(1, Ordering::Relaxed);
        let key = key_of(number);
        let value = ABSENT + 1 + number;
        let start = self.now();
        let written = caller.send(KIND, &Request::post(&path(key), json!({"value": value})));
        let end = written.is_ok().then(|| self.now());
        self.record(number, key, Action::Write(value), start, end);
        written?;
        self.read(caller, number, key)
    }

    /// Reads every register once more. The clients must have stopped. A copy of the data that lacks
    /// a write fails the checkers.
    pub(super) fn read_all(&self, caller: &mut Caller) -> Result<(), Unexpected> {
        let steps = self.sequence.load(Ordering::Relaxed);
        let last = key_of(steps.saturating_sub(1));
        (0..=last).try_for_each(|key| self.read(caller, steps, key))
    }

    fn read(&self, caller: &mut Caller, process: u64, key: usize) -> Result<(), Unexpected> {
        let start = self.now();
        let read = caller.send(KIND, &Request::get(&path(key)))?;
        let value = read["data"]["value"].as_u64().unwrap_or(ABSENT);
        self.record(process, key, Action::Read(value), start, Some(self.now()));
        Ok(())
    }

    fn record(&self, process: u64, key: usize, action: Action, start: u64, end: Option<u64>) {
        self.history.lock().unwrap().push(Op {
            process,
            key,
            action,
            start,
            end,
        });
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap() + 1
    }
}

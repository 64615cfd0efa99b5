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
/// Operations on one register before the next takes its place, so that the search for an order stays quick.
const OPERATIONS_PER_REGISTER: u64 = 100;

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
        let key = usize::try_from(2 * number / OPERATIONS_PER_REGISTER).unwrap();
        let mount = ["load-kv1", "load-kv1-wrapped"][key % 2];
        let path = format!("{mount}/registers/{key}");
        let record = |action, start, end| {
            self.history.lock().unwrap().push(Op {
                process: number,
                key,
                action,
                start,
                end,
            });
        };

        let (value, start) = (ABSENT + 1 + number, self.now());
        let written = caller.send(KIND, &Request::post(&path, json!({"value": value})));
        let end = written.is_ok().then(|| self.now());
        record(Action::Write(value), start, end);
        written?;

        let start = self.now();
        let read = caller.send(KIND, &Request::get(&path))?;
        let value = read["data"]["value"].as_u64().unwrap_or(ABSENT);
        record(Action::Read(value), start, Some(self.now()));
        Ok(())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap() + 1
    }
}

//! Registers in KV version 1, checked by [`verdict::judge`]. A write's input and a read's output
//! are the value.

use serde_json::json;

use super::{Anomaly, Finding, STEPS_PER_KEY, Workload};
use crate::{
    history::{ABSENT, Action, Op},
    suite::{
        caller::{Caller, Event, Outcome, done},
        request::Request,
        testbed::Testbed,
    },
    verdict::{self, Verdict},
};

pub(super) struct Register(String);

impl Register {
    pub(super) fn set_up(bed: &Testbed, mount: String, seal_wrap: bool) -> Self {
        bed.put(
            &format!("sys/mounts/{mount}"),
            &json!({"type": "kv", "seal_wrap": seal_wrap}),
        );
        Self(mount)
    }
}

impl Workload for Register {
    fn functions(&self) -> &'static [&'static str] {
        &["read", "write", "delete"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        let key = id / STEPS_PER_KEY * 2 + caller.below(2);
        let path = format!("{}/{key}", self.0);
        match caller.below(10) {
            // Delete only some keys, because only one of the two checkers supports deletes.
            0 if key % 4 == 1 => caller
                .call(("delete", key, 0), Request::new("DELETE", path), done)
                .map(drop),
            0..5 => caller
                .call(
                    ("write", key, id),
                    Request::put(path, json!({"value": id})),
                    done,
                )
                .map(drop),
            _ => self.read_back(caller, key, &[]),
        };
    }

    fn read_back(&self, caller: &mut Caller<'_>, key: u64, _: &[&Event]) -> Option<()> {
        let request = Request::new("GET", format!("{}/{key}", self.0));
        let answer = caller.call(("read", key, 0), request, |status, body| match status {
            // A garbled value counts as one that was never written.
            200 => Some(vec![body["data"]["value"].as_u64().unwrap_or(u64::MAX)]),
            404 => Some(vec![ABSENT]),
            _ => None,
        });
        answer.map(drop)
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        let ops: Vec<_> = history.iter().copied().filter_map(op).collect();
        match verdict::judge(&ops) {
            Verdict::Valid => Ok(()),
            Verdict::Violation(_) => {
                Err(Anomaly::NotLinearizable.shown_by("no order explains these", history))
            }
            Verdict::Unknown(doubts) => {
                Err(Anomaly::Undecided.shown_by(&doubts.join("; "), history))
            }
        }
    }
}

fn op(event: &Event) -> Option<Op> {
    let action = match event.f {
        _ if event.outcome == Outcome::Failed => return None,
        "write" => Action::Write(event.input),
        "delete" => Action::Delete,
        _ => Action::Read(*event.output.first()?),
    };
    Some(Op {
        process: event.node as u64,
        key: event.key as usize,
        action,
        start: event.start,
        end: (event.outcome == Outcome::Ok).then_some(event.end),
    })
}

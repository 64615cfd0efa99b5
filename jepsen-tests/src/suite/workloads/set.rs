//! Grow-only sets, stored as names in a folder. Unlike in a register, a later write cannot hide a
//! lost one.

use serde_json::json;

use super::{Anomaly, Finding, STEPS_PER_KEY, Workload, answered};
use crate::suite::{
    caller::{Caller, Event, done},
    request::Request,
    testbed::Testbed,
};

pub(super) struct Set(String);

impl Set {
    pub(super) fn set_up(bed: &Testbed, mount: String) -> Self {
        bed.mount(&mount, "kv");
        Self(mount)
    }
}

impl Workload for Set {
    fn functions(&self) -> &'static [&'static str] {
        &["add", "list"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        let key = id / STEPS_PER_KEY;
        if caller.below(4) == 0 {
            self.read_back(caller, key, &[]);
        } else {
            let request = Request::put(format!("{}/{key}/{id}", self.0), json!({"value": id}));
            caller.call(("add", key, id), request, done);
        }
    }

    fn read_back(&self, caller: &mut Caller<'_>, key: u64, _: &[&Event]) -> Option<()> {
        let request = Request::new("LIST", format!("{}/{key}", self.0));
        let answer = caller.call(("list", key, 0), request, |status, body| {
            let names = body["data"]["keys"].as_array().into_iter().flatten();
            let elements = names.map(|name| {
                name.as_str()
                    .and_then(|name| name.parse().ok())
                    .unwrap_or(u64::MAX)
            });
            matches!(status, 200 | 404).then(|| elements.collect())
        });
        answer.map(drop)
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        for list in answered(history, &["list"]) {
            for earlier in history.iter().filter(|event| event.precedes(list)) {
                let added = earlier.is_ok("add").then_some(&earlier.input);
                let mut known = earlier.output.iter().chain(added);
                if let Some(element) = known.find(|element| !list.output.contains(element)) {
                    return Err(
                        Anomaly::Lost.shown_by(&format!("{element} is missing"), &[earlier, list])
                    );
                }
            }
            for element in &list.output {
                if !history
                    .iter()
                    .any(|add| add.f == "add" && add.input == *element && add.may_affect(list))
                {
                    return Err(
                        Anomaly::Phantom.shown_by(&format!("{element} was not added"), &[list])
                    );
                }
            }
        }
        Ok(())
    }
}

//! Writes to KV version 2 with and without check-and-set. The versions give the order, so the
//! checker needs no search.
//!
//! Outputs are `[version, value]`, and a `cas` appends the version that it expected. A rejected
//! `cas` counts as failed.

use serde_json::{Value, json};

use super::{Anomaly, Finding, STEPS_PER_KEY, Workload, answered, check_versions};
use crate::suite::{
    caller::{Caller, Event},
    request::Request,
    testbed::Testbed,
};

const WRITES: [&str; 2] = ["write", "cas"];

pub(super) struct Cas(String);

impl Cas {
    pub(super) fn set_up(bed: &Testbed, mount: String) -> Self {
        bed.mount(&mount, "kv-v2");
        bed.put(
            &format!("{mount}/config"),
            &json!({"max_versions": 2 * STEPS_PER_KEY}),
        );
        Self(mount)
    }

    /// Reads `version`, or the latest version for 0, and returns its number.
    fn read(&self, caller: &mut Caller<'_>, key: u64, version: u64) -> Option<u64> {
        let f = if version == 0 { "read" } else { "read-old" };
        let request = Request::new("GET", format!("{}/data/{key}?version={version}", self.0));
        let number = |body: &Value| {
            body["data"]["metadata"]["version"]
                .as_u64()
                .unwrap_or(version)
        };
        let answer = caller.call((f, key, version), request, |status, body| {
            let value = body["data"]["data"]["value"].as_u64().unwrap_or(0);
            matches!(status, 200 | 404).then(|| vec![number(body), value])
        });
        answer.as_ref().map(number)
    }

    fn write(&self, caller: &mut Caller<'_>, key: u64, value: u64, expected: Option<u64>) {
        let (f, options) = expected.map_or(("write", json!({})), |version| {
            ("cas", json!({"cas": version}))
        });
        let request = Request::put(
            format!("{}/data/{key}", self.0),
            json!({"data": {"value": value}, "options": options}),
        );
        caller.call((f, key, value), request, |_, body| {
            Some(
                [body["data"]["version"].as_u64()?, value]
                    .into_iter()
                    .chain(expected)
                    .collect(),
            )
        });
    }
}

impl Workload for Cas {
    fn functions(&self) -> &'static [&'static str] {
        &["read", "write", "cas"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        let key = id / STEPS_PER_KEY;
        if caller.below(4) == 0 {
            self.write(caller, key, id, None);
        } else if let Some(version) = self.read(caller, key, 0) {
            let outdated = u64::from(caller.below(8) == 0);
            self.write(caller, key, id, Some(version.saturating_sub(outdated)));
        }
    }

    fn read_back(&self, caller: &mut Caller<'_>, key: u64, history: &[&Event]) -> Option<()> {
        let writes = answered(history, &WRITES);
        // A write that was applied twice is in a version that no client was told about, so read
        // those versions.
        for version in 1..=self.read(caller, key, 0)? {
            if !writes.iter().any(|write| write.output[0] == version) {
                self.read(caller, key, version)?;
            }
        }
        Some(())
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        let seen = answered(history, &["read", "read-old", "write", "cas"]);
        for event in &seen {
            let version = event.output[0];
            let value = event.output[1];
            if event
                .output
                .get(2)
                .is_some_and(|expected| expected + 1 != version)
            {
                return Err(Anomaly::NotLinearizable
                    .shown_by("it succeeded on another version than it expected", &[event]));
            }

            let wrote = |write: &&Event| {
                WRITES.contains(&write.f) && write.input == value && write.may_affect(event)
            };
            if version > 0 && !history.iter().any(wrote) {
                return Err(Anomaly::Phantom.shown_by("this value was not written", &[event]));
            }

            for other in &seen {
                match (other.output[0] == version, other.output[1] == value) {
                    (true, false) => {
                        return Err(
                            Anomaly::Lost.shown_by("two values in one version", &[event, other])
                        );
                    }
                    (false, true) => {
                        return Err(Anomaly::AppliedTwice
                            .shown_by("one value in two versions", &[event, other]));
                    }
                    _ => {}
                }
            }
        }

        check_versions(&answered(history, self.functions()), history, &WRITES, 0)
    }
}

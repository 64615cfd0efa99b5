//! A report as JSON that can be published, in the form of the test suite's device profiles.
//!
//! Invariant: a profile has no PIN, serial number, label, key ID, path or host name. Free text is
//! [redacted](Redactor), because the seal's messages are written for a node's operator.

use serde::Serialize;

use super::report::{Device, KeyReport, MechanismTrial, Report, Throughput, Verdict, WatchReport};

const PROFILE_FORMAT: u32 = 1;
const PLACEHOLDER: &str = "…";
/// A shorter serial number is not searched for in the device's names, where it would match by
/// chance.
const MIN_SERIAL_LEN: usize = 4;

/// A [`Report`] without anything that identifies the installation. Serialize it as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct Profile {
    format: u32,
    name: String,
    evidence: &'static str,
    version: String,
    time: String,
    device: Device,
    trials: Vec<MechanismTrial>,
    keys: Vec<KeyReport>,
    throughput: Vec<Throughput>,
    verdicts: Vec<Verdict>,
    stanza: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    watch: Option<WatchReport>,
    notes: Vec<String>,
    failures: Vec<String>,
    unremoved_keys: usize,
    leftover_keys: usize,
}

impl Report {
    /// Returns the profile. `version` is the program's, and `time` is in RFC 3339.
    #[must_use]
    pub fn profile(&self, version: &str, time: &str) -> Profile {
        let redactor = Redactor(self);
        let mut report = self.clone();

        let device = &mut report.device;
        for name in [
            &mut device.manufacturer,
            &mut device.model,
            &mut device.library,
        ] {
            *name = redactor.without_serial(name);
        }
        let outages = report.watch.iter_mut().flat_map(|watch| &mut watch.outages);
        let messages = (report.notes.iter_mut())
            .chain(&mut report.failures)
            .chain(
                report
                    .trials
                    .iter_mut()
                    .flat_map(|trial| &mut trial.problem),
            )
            .chain(
                report
                    .verdicts
                    .iter_mut()
                    .map(|verdict| &mut verdict.reason),
            )
            .chain(outages.flat_map(|outage| &mut outage.errors));
        for message in messages {
            *message = redactor.message(message);
        }

        Profile {
            format: PROFILE_FORMAT,
            name: format!("{} {}", report.device.manufacturer, report.device.model),
            evidence: "measured",
            version: version.to_owned(),
            time: time.to_owned(),
            device: report.device,
            trials: report.trials,
            keys: report.keys,
            throughput: report.throughput,
            verdicts: report.verdicts,
            stanza: report.anonymous_stanza,
            watch: report.watch,
            notes: report.notes,
            failures: report.failures,
            unremoved_keys: report.unremoved_keys.len(),
            leftover_keys: report.leftover_keys.len(),
        }
    }
}

struct Redactor<'a>(&'a Report);

impl Redactor<'_> {
    /// Some tokens have their serial number in their model.
    fn without_serial(&self, text: &str) -> String {
        let serial = self.0.token_serial.trim().trim_start_matches('0');
        if serial.len() < MIN_SERIAL_LEN {
            return text.to_owned();
        }
        text.replace(serial, PLACEHOLDER)
    }

    /// Removes what is in backticks, which is how messages quote labels, and what follows from the
    /// first path or key ID on, because a path may contain spaces.
    fn message(&self, message: &str) -> String {
        let mut message = message.to_owned();
        // A label may contain a backtick itself.
        for name in self.0.private_names.iter().chain([&self.0.token_label]) {
            if name.contains('`') {
                message = message.replace(&format!("`{name}"), "`");
            }
        }
        let parts = message.split('`').enumerate();
        let parts = parts.map(|(index, part)| if index % 2 == 0 { part } else { PLACEHOLDER });
        let message = self.without_serial(&parts.collect::<Vec<_>>().join("`"));

        let mut words = Vec::new();
        for word in message.split(' ') {
            let is_id =
                words.last() == Some(&"ID") && word.starts_with(|c: char| c.is_ascii_hexdigit());
            if word.contains('/') || is_id {
                words.push(PLACEHOLDER);
                break;
            }
            words.push(word);
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_text_loses_labels_serial_numbers_ids_and_paths() {
        let report = Report {
            token_serial: "0012345678".to_owned(),
            private_names: vec!["a`b".to_owned()],
            ..Report::default()
        };
        let redactor = Redactor(&report);
        assert_eq!(redactor.without_serial("Yubi (12345678)"), "Yubi (…)");
        for (message, want) in [
            (
                "no key labeled `seal`; set it",
                "no key labeled `…`; set it",
            ),
            ("the key `a`b-hmac` is weak", "the key `…` is weak"),
            ("has ID 0a1b; adopt it", "has ID …"),
            ("reset it (file /home/a b/guard)", "reset it (file …"),
            ("DeviceError@Encrypt", "DeviceError@Encrypt"),
        ] {
            assert_eq!(redactor.message(message), want);
        }
    }
}

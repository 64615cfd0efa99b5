//! Commands that are mistyped, repeated or sent to the wrong site. None may have an effect.

use std::fs;

use rand::{RngExt as _, seq::SliceRandom as _};
use serde_json::{Value, json};

use super::{
    Outcome, clocks,
    counts::Event,
    destinations::{
        BackupKind::{Continuous, Scheduled},
        Retention,
    },
    ensure,
    model::MARKER,
    procedures::Operator,
    restores::RESTORE,
    site::{DR, FIRST_SITE, SECOND_SITE},
};

const SWITCHOVER: [&str; 3] = ["operator", "dr", "switchover"];

enum Mistake {
    /// The path and body of a PUT.
    Request(String, Value),
    /// A subcommand and its arguments.
    Command(&'static [&'static str], Vec<String>),
}

impl Operator {
    /// Makes every mistake that the current setup allows, in random order.
    pub(super) fn make_mistakes(&mut self) -> Outcome {
        if self.site.has_second_site() {
            self.replicate()?;
        }
        let before = self.settings()?;
        let node = self.any_node();
        let mut mistakes = Vec::from_iter(self.backup_mistakes().into_iter().map(|it| (node, it)));
        mistakes.extend(self.replication_mistakes(node));
        mistakes.shuffle(&mut self.random);
        for (node, mistake) in mistakes {
            match mistake {
                Mistake::Request(path, body) => self.site.expect_refusal(node, &path, &body)?,
                Mistake::Command(command, arguments) => {
                    let output = self.site.command(node, command, &arguments);
                    ensure(output.code != 0, || {
                        format!("`{}` succeeded", output.command)
                    })?;
                    self.site.counts.add(Event::MistakeRefused, 1);
                }
            }
        }

        let after = self.settings()?;
        ensure(after == before, || {
            format!("refused commands have changed {before:?} to {after:?}")
        })?;
        if self.site.has_second_site() {
            self.site.wait_replicated(FIRST_SITE, SECOND_SITE)?;
        }
        self.model.check_changes(&mut self.site, node)
    }

    fn backup_mistakes(&mut self) -> Vec<Mistake> {
        let snapshot = &self.snapshots.last().unwrap().file;
        let content = fs::read(snapshot).expect("snapshot file");
        let length = content.len() * self.random.random_range(1..10) / 10;
        let truncated = snapshot.with_extension("truncated");
        fs::write(&truncated, &content[..length]).expect("snapshot file");
        let recover = |path: &str| {
            let source = format!("-snapshot={}", snapshot.display());
            Mistake::Command(&["kv", "recover"], vec![source, path.to_owned()])
        };
        let mut mistakes = vec![
            Mistake::Command(
                &RESTORE,
                vec!["-force".into(), truncated.display().to_string()],
            ),
            // Without `-overwrite`.
            recover(MARKER),
            recover("plain/mistyped"),
        ];

        let destinations = &self.site.destinations;
        for kind in [Continuous, Scheduled] {
            let mut body = destinations.config(kind, Retention::NEWEST);
            body["interval"] = "hourly".into();
            mistakes.push(Mistake::Request(kind.config_path().to_owned(), body));
        }
        if self.site.has_backup(Scheduled) {
            let path = format!("{}-twin", Scheduled.config_path());
            let same_files = destinations.config(Scheduled, Retention::NEWEST);
            mistakes.push(Mistake::Request(path, same_files));
        }
        if self.site.has_backup(Continuous) {
            let from = format!("-from={}", destinations.dir(Continuous).display());
            // A wrong time zone, a date that is read as an index, and a point before the backup.
            for until in [&clocks::time_in(120), "20260131", "1"] {
                let arguments = vec![from.clone(), format!("-until={until}")];
                mistakes.push(Mistake::Command(&RESTORE, arguments));
            }
        }
        mistakes
    }

    /// Each with the node that it is sent to. `node` is one of the first site.
    fn replication_mistakes(&self, node: usize) -> Vec<(usize, Mistake)> {
        let with_body = |operation, body| Mistake::Request(format!("{DR}/{operation}"), body);
        let request = |operation| with_body(operation, json!({}));
        let mistyped = |operation| with_body(operation, json!({ "token": "mistyped" }));
        let itself = format!("-secondary-address={}", self.site.cluster.url(node));
        let mut mistakes = vec![
            (
                node,
                with_body("secondary/promote", json!({ "force": true })),
            ),
            (node, request("secondary/disable")),
            (node, mistyped("secondary/enable")),
            (node, Mistake::Command(&SWITCHOVER, vec![itself])),
        ];
        if !self.site.has_second_site() {
            mistakes.push((node, request("primary/demote")));
            return mistakes;
        }
        let own_address = self.site.second.cluster_socket(1).to_string();
        let wrong_primary = json!({ "update_primary_addrs": [own_address] });
        let no_port = json!({ "primary_cluster_addr": "no-port" });
        let snapshot = self.snapshots[0].file.display().to_string();
        mistakes.extend([
            (node, request("primary/enable")),
            (SECOND_SITE, request("primary/enable")),
            (SECOND_SITE, request("primary/demote")),
            (SECOND_SITE, request("primary/resume")),
            (SECOND_SITE, mistyped("secondary/update-primary")),
            (
                SECOND_SITE,
                with_body("secondary/update-primary", wrong_primary),
            ),
            (SECOND_SITE, with_body("secondary/promote", no_port)),
            (
                SECOND_SITE,
                Mistake::Command(&RESTORE, vec!["-force".into(), snapshot]),
            ),
        ]);
        mistakes
    }

    /// The sites' roles and the backups' configuration.
    fn settings(&mut self) -> Outcome<Vec<Value>> {
        let site = &mut self.site;
        let mut settings = Vec::new();
        let second = site.has_second_site().then_some(SECOND_SITE);
        for node in [FIRST_SITE].into_iter().chain(second) {
            let status = site.dr_status(node)?;
            let fields = ["mode", "epoch", "cluster_id", "known_secondaries"];
            settings.extend(fields.map(|field| status[field].clone()));
        }
        for kind in site.destinations.enabled.clone() {
            settings.push(site.wait_data("the settings", 1, kind.config_path(), |_| true)?);
        }
        Ok(settings)
    }
}

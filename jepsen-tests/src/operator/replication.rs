//! The DR runbook's procedures. A site is named by a node: [`FIRST_SITE`] or [`SECOND_SITE`].
//!
//! Invariants
//! - Between procedures, the first site is the primary, and the second follows it.
//! - No promotion is forced. Only an undone promotion discards writes: those of the second site.

use std::{
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::Duration,
};

use rand::{RngExt as _, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::{
    Failure, Outcome,
    counts::Event,
    ensure,
    procedures::Operator,
    site::{DR, DR_STATUS, FIRST_SITE, NODES, SECOND_SITE, Site, describe},
};
use crate::{Client, client::Session, dr};

/// The pause between the writes during a switchover.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Switchover {
    /// `operator dr switchover`.
    Command,
    DemoteFirst,
    /// The promotion has the serving primary step aside.
    PromoteOnly,
}

impl Operator {
    /// Starts the second site if necessary, and waits until it has a new operator token: a restore
    /// may have invalidated the last one.
    pub(super) fn replicate(&mut self) -> Outcome {
        let site = &mut self.site;
        site.dr_token = dr::batch_token(&site.cluster);
        if !site.has_second_site() {
            site.second.bring_up();
            site.started.insert(SECOND_SITE);
            site.change_mode(FIRST_SITE, "primary/enable", "primary")?;
            site.wait("the activation", |site| {
                if site.get(SECOND_SITE, DR_STATUS)?["data"]["mode"] != "disabled" {
                    return Ok(());
                }
                let body = json!({ "token": site.activation_token(FIRST_SITE)? });
                site.dr_request(SECOND_SITE, "secondary/enable", &body)
                    .map(drop)
            })?;
        }
        site.second.keep_init(&json!({
            "recovery_keys": site.shares.last(),
            "root_token": site.cluster.root_token(),
        }));
        site.wait_replicated(FIRST_SITE, SECOND_SITE)
    }

    /// The sites must find their data equal, and must never have found a difference.
    pub(super) fn compare_sites(&mut self) -> Outcome {
        self.replicate()?;
        let (site, none) = (&mut self.site, json!({}));
        let before = site.dr_status(SECOND_SITE)?["last_verified"].take();
        let (node, path) = if self.random.random() {
            (FIRST_SITE, "sys/replication/merkle-check")
        } else {
            (SECOND_SITE, "sys/replication/dr/secondary/merkle-check")
        };
        let result = site.wait("a comparison", |site| {
            let response = site.request(node, "PUT", path, Some(&none))?;
            let result = response.json()["data"]["result"].take();
            Some(result)
                .filter(|it| it != "in-progress")
                .ok_or_else(|| response.text())
        })?;
        ensure(result == "equal", || format!("the sites' data is {result}"))?;
        for node in [SECOND_SITE, FIRST_SITE] {
            site.wait_data("the time of the comparison", node, DR_STATUS, |status| {
                status["last_verified"] != before && status["last_verified"] != ""
            })?;
        }
        site.counts.add(Event::Comparison, 1);
        site.wait_replicated(FIRST_SITE, SECOND_SITE)
    }

    /// Switches to the second site and back. Sometimes a node is killed in between.
    pub(super) fn switch_over_and_back(&mut self) -> Outcome {
        self.begin_role_change()?;
        self.switch_over(FIRST_SITE, SECOND_SITE)?;
        if self.random.random() {
            let node = self.random.random_range(FIRST_SITE..=SECOND_SITE);
            println!("    kill -9 of node {node}");
            self.site.stop(node, true);
            self.site.spawn(node);
        }
        self.write(SECOND_SITE)?;
        self.site.wait_replicated(SECOND_SITE, FIRST_SITE)?;
        self.switch_over(SECOND_SITE, FIRST_SITE)
    }

    /// Loses the first site, promotes the second, brings the first back and switches back.
    pub(super) fn fail_over_and_back(&mut self) -> Outcome {
        self.begin_role_change()?;
        NODES
            .into_iter()
            .for_each(|node| self.site.stop(node, true));
        self.promote_alone()?;
        self.model.check_changes(&mut self.site, SECOND_SITE)?;
        self.write(SECOND_SITE)?;

        let site = &mut self.site;
        NODES.into_iter().for_each(|node| site.spawn(node));
        site.wait("the former primary to demote itself", |site| {
            let refusal = site.check_not_serving(FIRST_SITE);
            let status = site.get(FIRST_SITE, DR_STATUS).unwrap_or_default();
            let is_demoted =
                status["data"]["superseded"] == true && status["data"]["promotable"] == false;
            (is_demoted || refusal.is_err())
                .then_some(refusal)
                .ok_or_else(|| status.to_string())
        })??;
        site.expect_refusal(FIRST_SITE, &format!("{DR}/secondary/promote"), &json!({}))?;
        site.follow(SECOND_SITE, FIRST_SITE, false)?;
        site.counts.add(Event::Failover, 1);
        self.switch_over(SECOND_SITE, FIRST_SITE)
    }

    /// Promotes the second site while it lacks writes of the first, and undoes that. The sites are
    /// stopped in turn, in place of a broken link.
    pub(super) fn undo_promotion(&mut self) -> Outcome {
        self.begin_role_change()?;
        let mut diverged = self.model.clone();
        self.site.stop(SECOND_SITE, true);
        self.write(FIRST_SITE)?;
        self.site.wait_data(
            "a report of the lost link",
            FIRST_SITE,
            DR_STATUS,
            has_problems,
        )?;
        NODES
            .into_iter()
            .for_each(|node| self.site.stop(node, true));
        self.site.spawn(SECOND_SITE);
        self.promote_alone()?;

        let round = self.next_round();
        let site = &mut self.site;
        diverged.check_changes(site, SECOND_SITE)?;
        diverged.write(site, SECOND_SITE, round)?;
        site.change_mode(SECOND_SITE, "primary/demote", "secondary")?;
        NODES.into_iter().for_each(|node| site.spawn(node));
        site.wait_data("the fence", FIRST_SITE, DR_STATUS, |status| {
            status["fenced"] == true
        })?;
        site.resume_if(|_| true)?;

        let saved = site.dr_status(SECOND_SITE)?["replaced_snapshots"].as_u64();
        let token = site.wait("an activation token", |site| {
            site.activation_token(FIRST_SITE)
        })?;
        let path = format!("{DR}/secondary/update-primary");
        site.expect_refusal(SECOND_SITE, &path, &json!({ "token": token }))?;
        site.follow(FIRST_SITE, SECOND_SITE, true)?;
        site.wait_data("the discarded writes", SECOND_SITE, DR_STATUS, |status| {
            status["replaced_snapshots"].as_u64() > saved
        })?;
        site.counts.add(Event::PromotionUndone, 1);
        self.model.check_changes(site, FIRST_SITE)
    }

    fn begin_role_change(&mut self) -> Outcome {
        // `switchover` refuses during a key change, and some of those wait for the operator.
        let rewrap = self
            .site
            .wait_data("the rewrap", 1, "sys/sealwrap/rewrap", |_| true)?;
        if self.is_migrating() || rewrap["fully_wrapped"] != true {
            self.site.settle()?;
        }
        self.replicate()?;
        self.is_changing_roles = true;
        Ok(())
    }

    /// Promotes the second site while the first is down, with the recovery shares or the batch
    /// token.
    fn promote_alone(&mut self) -> Outcome {
        let site = &mut self.site;
        let batch_token = site.dr_token.clone();
        site.wait_data(
            "a report of the lost link",
            SECOND_SITE,
            DR_STATUS,
            has_problems,
        )?;
        if self.random.random() {
            site.dr_token = dr::operation_token(&site.second);
        }
        let status = site.change_mode(SECOND_SITE, "secondary/promote", "primary")?;
        site.dr_token = batch_token;
        ensure(status["former_primary_unconfirmed"] == true, || {
            format!("a primary that is down counts as demoted: {status}")
        })
    }

    /// A client writes to the old primary throughout. The new one must have its last write.
    fn switch_over(&mut self, from: usize, to: usize) -> Outcome {
        let methods = [
            Switchover::Command,
            Switchover::DemoteFirst,
            Switchover::PromoteOnly,
        ];
        let method = *methods.choose(&mut self.random).unwrap();
        println!("    from node {from} to node {to}: {method:?}");
        let path = format!("cubbyhole/switchover-{}", self.next_round());
        let site = &mut self.site;
        // The other methods refuse the lag that a wrong clock simulates.
        if method != Switchover::DemoteFirst {
            site.correct_clocks();
        }
        site.put(from, &path, &json!({ "count": 0 }))?;
        let (client, counter) = (site.client(from), path.as_str());
        let acknowledged = thread::scope(|scope| {
            let (running, stop) = mpsc::channel();
            let writer = scope.spawn(move || count_up(client, counter, &stop));
            site.swap_roles(from, to, method)?;
            drop(running);
            Ok(writer.join().unwrap())
        })?;
        let stored = site.wait_data("the counter", to, &path, |_| true)?["count"].take();
        ensure(stored.as_u64() >= Some(acknowledged), || {
            format!("write {acknowledged} was acknowledged, but the new primary has only {stored}")
        })?;

        site.expect_refusal(to, &format!("{DR}/secondary/promote"), &json!({}))?;
        if method == Switchover::Command {
            site.wait_replicated(to, from)?;
        } else {
            site.follow(to, from, false)?;
        }
        site.counts.add(Event::Switchover, 1);
        self.model.check_changes(site, to)
    }
}

impl Site {
    /// Waits until the first site serves, and resumes it if it is fenced with a status that
    /// satisfies `condition`.
    pub(super) fn resume_if(&mut self, condition: fn(&Value) -> bool) -> Outcome {
        self.wait("the fence to be lifted", |site| {
            let status = site.get(FIRST_SITE, DR_STATUS)?["data"].take();
            if status["fenced"] == true && condition(&status) {
                site.dr_request(FIRST_SITE, "primary/resume", &json!({}))?;
            }
            let serves = |node| site.get(node, "sys/mounts").map(drop);
            let all = NODES.into_iter().try_for_each(serves);
            all.map_err(|error| format!("{error}, with the status {status}"))
        })
    }

    /// Waits until `secondary` has every acknowledged write, and both sites report health. Only
    /// `primary` may serve then.
    pub(super) fn wait_replicated(&mut self, primary: usize, secondary: usize) -> Outcome {
        self.wait("every node", |site| {
            let health = "sys/health?standbyok=true&drsecondarycode=200";
            (FIRST_SITE..=SECOND_SITE).try_for_each(|node| site.get(node, health).map(drop))
        })?;
        let index = dr::applied_index(self.locate(primary).0);
        let epoch = self.dr_status(primary)?["epoch"].take();
        let what = format!("the secondary to reach index {index}");
        let status = self.wait_data(&what, secondary, DR_STATUS, |status| {
            dr::has_caught_up(status, &epoch, index) && !has_problems(status)
        })?;
        ensure(status["last_mismatch"] == "", || {
            format!("the sites have found a difference: {status}")
        })?;
        self.wait_data("a healthy primary", primary, DR_STATUS, |status| {
            status["mode"] == "primary"
                && !has_problems(status)
                && status["secondaries"][0]["recovery_keys_unconfirmed"] != true
        })?;
        self.check_not_serving(secondary)
    }

    pub(super) fn dr_status(&mut self, node: usize) -> Outcome<Value> {
        self.wait_data("the DR status", node, DR_STATUS, dr::is_complete)
    }

    fn check_not_serving(&self, node: usize) -> Outcome {
        let response = self.call(node, "PUT", "plain/stray", Some(&json!({ "value": "" })));
        ensure(response.as_ref().is_none_or(|it| it.status >= 400), || {
            format!(
                "both sites serve; node {node}: {}",
                describe(response.as_ref())
            )
        })
    }

    fn swap_roles(&mut self, from: usize, to: usize, method: Switchover) -> Outcome {
        match method {
            Switchover::Command => return self.run_switchover(from, to),
            Switchover::DemoteFirst => {
                self.change_mode(from, "primary/demote", "secondary")?;
                self.wait_data("the last writes", to, DR_STATUS, |it| it["drained"] == true)?;
            }
            Switchover::PromoteOnly => {}
        }
        self.change_mode(to, "secondary/promote", "primary")?;
        self.wait_data("the demotion", from, DR_STATUS, |it| {
            it["mode"] == "secondary"
        })
        .map(drop)
    }

    /// Runs the command until its checks pass, and then once more, which must change nothing.
    fn run_switchover(&mut self, from: usize, to: usize) -> Outcome {
        let (cluster, number) = self.locate(to);
        let address = [format!("-secondary-address={}", cluster.url(number))];
        let command = [
            "operator",
            "dr",
            "switchover",
            "-max-lag=20s",
            "-allow-without-hsm",
        ];
        for expected in ["is the primary.", "Nothing was changed"] {
            let output = self.wait("the checks of the switchover", |site| {
                let output = site.command(from, &command, &address);
                if output.stderr.contains("roles are unchanged") {
                    return Err(output.stderr);
                }
                Ok(output)
            })?;
            if output.code != 0 {
                return Err(Failure::Stuck(output.all()));
            }
            ensure(output.all().contains(expected), || output.all())?;
        }
        Ok(())
    }

    /// Repeats `operation` until the status shows `mode`, and returns that status.
    fn change_mode(&mut self, node: usize, operation: &str, mode: &str) -> Outcome<Value> {
        self.wait(operation, |site| {
            let status = site.get(node, DR_STATUS)?["data"].take();
            if status["mode"] != mode {
                let response = site.dr_request(node, operation, &json!({}))?;
                println!(
                    "    {operation} at node {node}; warnings: {}",
                    response["warnings"]
                );
            }
            Ok(())
        })?;
        self.wait_data(operation, node, DR_STATUS, |status| {
            dr::is_complete(status) && status["mode"] == mode
        })
    }

    fn follow(&mut self, primary: usize, secondary: usize, force: bool) -> Outcome {
        self.wait("update-primary", |site| {
            let body = json!({ "token": site.activation_token(primary)?, "force": force });
            site.dr_request(secondary, "secondary/update-primary", &body)
        })?;
        self.wait_replicated(primary, secondary)
    }

    /// Revokes the earlier secondaries first, because a primary waits for each when it starts.
    fn activation_token(&self, primary: usize) -> Result<Value, String> {
        let known = self.get(primary, DR_STATUS)?["data"]["known_secondaries"].take();
        for id in known.as_array().into_iter().flatten() {
            self.dr_request(primary, "primary/revoke-secondary", &json!({ "id": id }))?;
        }
        let id = format!("site-{:08x}", rand::random::<u32>());
        let body = json!({ "id": id, "ttl": "24h", "allow_without_hsm": true });
        let mut issued = self.dr_request(primary, "primary/secondary-token", &body)?;
        Ok(issued["wrap_info"]["token"].take())
    }

    fn dr_request(&self, node: usize, operation: &str, body: &Value) -> Result<Value, String> {
        let response = self.request(node, "PUT", &format!("{DR}/{operation}"), Some(body))?;
        Ok(response.json())
    }
}

fn has_problems(status: &Value) -> bool {
    !status["problems"][0].is_null()
}

/// Writes increasing numbers until `stop` is closed, and returns the last that was acknowledged.
fn count_up(client: Client, path: &str, stop: &Receiver<()>) -> u64 {
    let (mut session, path) = (Session::new(client), format!("/v1/{path}"));
    let mut acknowledged = 0;
    while stop.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let body = json!({ "count": acknowledged + 1 });
        let response = session.request("PUT", &path, Some(&body));
        acknowledged += u64::from(response.is_ok_and(|response| response.status == 204));
    }
    acknowledged
}

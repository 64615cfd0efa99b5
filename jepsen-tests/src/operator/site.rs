//! Operates the cluster and its DR secondary: starts nodes, enters shares when a node needs them,
//! and destroys keys as soon as the server allows it.

use std::{
    cmp::Ordering,
    collections::BTreeSet,
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    Failure, Outcome,
    clocks::Clocks,
    counts::{Counts, Event},
    destinations::{BackupKind, Destinations, Retention},
    ensure, modes,
    seals::{CLOUD, Kind, Seals, static_id},
};
use crate::{
    Client, Cluster, Options, Output, Response, backup, cloud_kms::CloudKms, cluster::NodeConfig,
    hsm::KEY_LABEL, logs, run,
};

pub(super) const NODES: [usize; 3] = [1, 2, 3];
/// The node that stands for the first site in DR procedures.
pub(super) const FIRST_SITE: usize = 1;
/// The only node of the second site.
pub(super) const SECOND_SITE: usize = 4;
pub(super) const DR: &str = "sys/replication/dr";
pub(super) const DR_STATUS: &str = "sys/replication/dr/status";
/// The timeout for steps that take a few seconds on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between polls grows, so that they do not slow a busy machine further.
const MIN_POLL: Duration = Duration::from_millis(50);
const MAX_POLL: Duration = Duration::from_millis(500);
/// Frequent Raft snapshots and a short log, so that the state is in table files and a new node gets
/// it from another node's files.
const STORAGE: &str = "snapshot_interval = \"1s\"\n  snapshot_threshold = 20\n  trailing_logs = 1";

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// Has its own HSM key, and is started when a procedure first needs it.
    pub(super) second: Cluster,
    /// The nodes that should be running.
    pub(super) started: BTreeSet<usize>,
    /// Authorizes the operations of a DR secondary.
    pub(super) dr_token: String,
    pub(super) clocks: Clocks,
    pub(super) destinations: Destinations,
    pub(super) seals: Seals,
    cloud: CloudKms,
    /// Every set of recovery shares or unseal keys so far; the last one should be valid.
    pub(super) shares: Vec<Vec<String>>,
    /// Labels of the HSM keys and IDs of the static keys that are not destroyed.
    existing_keys: BTreeSet<String>,
    generated_keys: u8,
    /// Counts changes of seals and keys. While it stays the same, a snapshot stays restorable.
    pub(super) epoch: u32,
    /// Whether a seal was removed or unseal keys were used. Only then may the nodes lack a key that
    /// the continuous backup needs, since `may_destroy` keeps the others.
    pub(super) has_withdrawn_key: bool,
    pub(super) counts: Counts,
    /// A key that was declared safe to destroy while the operator was rolling it out or using it.
    pub(super) wrongly_released: Option<String>,
    /// A node whose log was damaged. It may refuse to start, and is then replaced.
    pub(super) damaged_log: Option<usize>,
    /// False if corruption handling is disabled. The workload must then fail from the effects of
    /// the damage, not from a rejected verification request.
    pub(super) can_verify: bool,
}

impl Site {
    pub(super) fn start(disabled_safeguard: Option<&str>) -> Self {
        let options = Options {
            binary: run::server(),
            nodes: 1,
            key_made_before: true,
        };
        let (mut cluster, mut second) = Cluster::prepare_pair(&options, |_| None);
        while cluster.len() < NODES.len() {
            cluster.add_node();
        }

        let (cloud, clocks) = (CloudKms::start(CLOUD), Clocks::new(cluster.dir()));
        let configure = |node, config: &mut NodeConfig| {
            clocks.configure(node, config);
            STORAGE.clone_into(&mut config.storage_extra);
            // With a limit, a slow machine could make both sites serve.
            config.extra.push_str("dr_startup_wait = \"unlimited\"");
            let variable = |name: &str| ("STRONGROOM_DISABLE_SAFEGUARD".into(), name.into());
            config.environment.extend(disabled_safeguard.map(variable));
        };
        second.configure(1, |config| configure(SECOND_SITE, config));
        let urls = NODES.map(|node| cluster.url(node));
        for node in NODES {
            cluster.configure(node, |config| {
                configure(node, config);
                config.retry_join = urls.to_vec();
                config.environment.push(cloud.variable());
            });
        }
        cluster.monitor_health();
        second.monitor_health();
        cluster.bring_up();

        Self {
            shares: vec![cluster.recovery_keys().to_vec()],
            destinations: Destinations::new(cluster.dir()),
            dr_token: cluster.root_token().unwrap().to_owned(),
            cluster,
            second,
            started: NODES.into(),
            clocks,
            seals: Seals {
                cloud_url: cloud.url(),
                ..Seals::default()
            },
            cloud,
            existing_keys: BTreeSet::from([KEY_LABEL.to_owned()]),
            generated_keys: 0,
            epoch: 0,
            has_withdrawn_key: false,
            counts: Counts::default(),
            wrongly_released: None,
            damaged_log: None,
            can_verify: disabled_safeguard != Some("corruption"),
        }
    }

    pub(super) fn has_second_site(&self) -> bool {
        self.second.root_token().is_some()
    }

    /// The nodes of both sites, or of the first while there is no second.
    pub(super) fn all_nodes(&self) -> Vec<usize> {
        let second = self.has_second_site().then_some(SECOND_SITE);
        NODES.into_iter().chain(second).collect()
    }

    /// The cluster of `node`, and its number there.
    pub(super) fn locate(&self, node: usize) -> (&Cluster, usize) {
        match node {
            SECOND_SITE => (&self.second, 1),
            _ => (&self.cluster, node),
        }
    }

    fn locate_mut(&mut self, node: usize) -> (&mut Cluster, usize) {
        match node {
            SECOND_SITE => (&mut self.second, 1),
            _ => (&mut self.cluster, node),
        }
    }

    pub(super) fn client(&self, node: usize) -> Client {
        let (cluster, number) = self.locate(node);
        cluster.client(number)
    }

    pub(super) fn log(&self, node: usize) -> PathBuf {
        let (cluster, number) = self.locate(node);
        cluster.log(number)
    }

    /// Runs `strongroom COMMAND… ARGUMENTS…` against `node`, and prints the result.
    pub(super) fn command(&self, node: usize, command: &[&str], arguments: &[String]) -> Output {
        let (cluster, number) = self.locate(node);
        let mut words = command.to_vec();
        words.extend(arguments.iter().map(String::as_str));
        let output = cluster.strongroom(number, &words);
        println!("    {}: exit code {}", words.join(" "), output.code);
        if output.code != 0 {
            println!("        {}", output.stderr.trim().replace('\n', " "));
        }
        output
    }

    /// Sends a request with the root token, or with [`Site::dr_token`] if it is for a secondary.
    /// Returns `None` if there is no response.
    pub(super) fn call(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Option<Response> {
        let mut client = self.client(node);
        if path.contains("/dr/secondary/") && !path.ends_with("/enable") {
            client = client.with_token(&self.dr_token);
        }
        client.request(method, &format!("/v1/{path}"), body).ok()
    }

    /// Returns a successful response, or a description of the failure.
    pub(super) fn request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, String> {
        match self.call(node, method, path, body) {
            Some(response) if matches!(response.status, 200 | 204) => Ok(response),
            other => Err(format!(
                "{path} at node {node}: {}",
                describe(other.as_ref())
            )),
        }
    }

    /// Returns the body of a successful GET, or a description of the failure.
    pub(super) fn get(&self, node: usize, path: &str) -> Result<Value, String> {
        Ok(self.request(node, "GET", path, None)?.json())
    }

    /// Repeats a PUT until it is acknowledged.
    pub(super) fn put(&mut self, node: usize, path: &str, body: &Value) -> Outcome {
        self.wait("a write", |site| {
            site.request(node, "PUT", path, Some(body)).map(drop)
        })
    }

    /// Sends a mistaken PUT, which must get a 4xx status.
    pub(super) fn expect_refusal(&mut self, node: usize, path: &str, body: &Value) -> Outcome {
        let status = self.wait(path, |site| {
            match site.call(node, "PUT", path, Some(body)) {
                Some(response) if response.status < 500 => Ok(response.status),
                other => Err(describe(other.as_ref())),
            }
        })?;
        ensure(status >= 400, || format!("node {node} has accepted {path}"))?;
        self.counts.add(Event::MistakeRefused, 1);
        Ok(())
    }

    /// Reads `path` until its `data` satisfies `condition`, and returns that.
    pub(super) fn wait_data(
        &mut self,
        what: &str,
        node: usize,
        path: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Outcome<Value> {
        self.wait(what, |site| match site.get(node, path)?["data"].take() {
            data if condition(&data) => Ok(data),
            data => Err(format!("{path} at node {node}: {data}")),
        })
    }

    /// Polls until `probe` succeeds, and calls [`Site::attend`] on each node between polls. A
    /// timeout reports the last error.
    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Outcome<T> {
        let started = Instant::now();
        loop {
            let error = match probe(self) {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            if started.elapsed() > TIMEOUT {
                return Err(Failure::Stuck(format!("waiting for {what}: {error}")));
            }
            for node in self.started.clone() {
                self.attend(node)?;
            }
            thread::sleep((started.elapsed() / 5).clamp(MIN_POLL, MAX_POLL));
        }
    }

    /// Performs any operator action that a node needs: replaces it if it rejects its damaged log,
    /// and enters shares.
    fn attend(&mut self, node: usize) -> Outcome {
        let (cluster, number) = self.locate_mut(node);
        if !cluster.runs(number) {
            if self.damaged_log.take_if(|it| *it == node).is_none() {
                let log = logs::tail(&self.log(node), 8);
                return Err(Failure::Violation(format!(
                    "node {node} has exited:\n{log}"
                )));
            }
            println!("    node {node} refuses its damaged log and is replaced");
            self.cluster.kill9(node);
            self.cluster.wipe(node);
            self.cluster.spawn(node);
        }
        if let Ok(status) = self.get(node, "sys/seal-status") {
            let migrate = status["migration"] == true;
            if migrate || (status["sealed"] == true && status["recovery_seal"] == false) {
                self.enter_shares(node, migrate);
            }
        }
        Ok(())
    }

    /// Tries the newest shares first. A node that was down during a rekey or a restore needs
    /// earlier ones once more.
    fn enter_shares(&self, node: usize, migrate: bool) {
        let put = |body: Value| self.call(node, "PUT", "sys/unseal", Some(&body));
        for shares in self.shares.iter().rev() {
            put(json!({ "reset": true }));
            put(json!({ "key": shares[0], "migrate": migrate }));
            let last = put(json!({ "key": shares[1], "migrate": migrate }));
            if last.is_none_or(|response| response.status != 400) {
                return;
            }
        }
    }

    /// Waits until all nodes vote and pass their health check.
    pub(super) fn wait_healthy(&mut self) -> Outcome {
        self.wait("a healthy cluster", |site| {
            for node in NODES {
                site.get(node, "sys/health?standbyok=true")?;
            }
            let state = site.get(1, "sys/storage/raft/configuration")?;
            let servers = &state["data"]["config"]["servers"];
            let votes = servers.as_array().into_iter().flatten();
            let votes: Vec<_> = votes.map(|server| server["voter"] == true).collect();
            if votes == [true; NODES.len()] {
                Ok(())
            } else {
                Err(servers.to_string())
            }
        })
    }

    pub(super) fn leader(&mut self) -> Outcome<usize> {
        self.wait("a leader", |site| {
            site.cluster.find_leader().ok_or_else(|| "none".to_owned())
        })
    }

    pub(super) fn stop(&mut self, node: usize, kill: bool) {
        self.started.remove(&node);
        let (cluster, number) = self.locate_mut(node);
        if !kill && cluster.runs(number) {
            cluster.terminate(number);
        }
        // This also gives the node a fresh copy of the HSM token.
        cluster.kill9(number);
    }

    /// Starts a stopped node. One of the first site gets the operator's current seals.
    pub(super) fn spawn(&mut self, node: usize) {
        self.started.insert(node);
        if node == SECOND_SITE {
            return self.second.spawn(1);
        }
        let seals = &self.seals;
        self.has_withdrawn_key |= seals.enabled.is_empty();
        self.cluster.configure(node, |config| seals.apply(config));
        self.cluster.spawn(node);
    }

    pub(super) fn restart(&mut self, node: usize, kill: bool) -> Outcome {
        self.stop(node, kill);
        self.spawn(node);
        self.wait_healthy()
    }

    /// Sets the clocks of `nodes` to `minutes` ahead of the real time.
    pub(super) fn set_clocks(&mut self, nodes: &[usize], minutes: i8) {
        for &node in nodes {
            let event = match minutes.cmp(&self.clocks.offset(node)) {
                Ordering::Greater => Event::ClockForward,
                Ordering::Less => Event::ClockBack,
                Ordering::Equal => continue,
            };
            println!("    the clock of node {node}: {minutes:+} min");
            self.clocks.set(node, minutes);
            self.counts.add(event, 1);
        }
    }

    pub(super) fn correct_clocks(&mut self) {
        self.set_clocks(&self.all_nodes(), 0);
    }

    pub(super) fn has_backup(&self, kind: BackupKind) -> bool {
        self.destinations.enabled.contains(&kind)
    }

    /// Starts a backup of the first site, or changes its retention.
    pub(super) fn configure_backup(&mut self, kind: BackupKind, retention: Retention) -> Outcome {
        self.destinations.prepare(kind, retention);
        self.put(
            1,
            kind.config_path(),
            &self.destinations.config(kind, retention),
        )?;
        if kind == BackupKind::Continuous {
            self.wait_for_chain()?;
        }
        Ok(())
    }

    /// Changes the retention of every backup that was started.
    pub(super) fn configure_backups(&mut self, retention: Retention) -> Outcome {
        let mut kinds = self.destinations.enabled.clone().into_iter();
        kinds.try_for_each(|kind| self.configure_backup(kind, retention))
    }

    /// Waits until the continuous backup writes a chain, and returns its status.
    pub(super) fn wait_for_chain(&mut self) -> Outcome<Value> {
        self.wait_data("a backup chain", 1, backup::STATUS, |status| {
            status["config_applied"] == true && status["chain"] != ""
        })
    }

    /// Generates a key for the next configuration. Nodes see a new HSM key from their next start.
    pub(super) fn generate_key(&mut self, kind: Kind) {
        self.generated_keys += 1;
        let number = self.generated_keys;
        match kind {
            Kind::Static => {
                self.existing_keys.insert(static_id(number));
                self.seals.current_key = number;
            }
            Kind::Cloud => {
                let key = format!("cloud-{number}");
                self.cloud.state().rotate(&key);
                self.existing_keys.insert(CLOUD.label(&key, 1));
                self.seals.cloud_key = key;
            }
            Kind::Pkcs11 => {
                let label = format!("hsm-{number}");
                let golden = self.cluster.golden();
                golden.make_key(&label, &format!("{number:02x}"));
                self.existing_keys.insert(label.clone());
                self.seals.key_label = label;
            }
        }
    }

    /// The entries of `sys/sealwrap/keys` as `node` reports them.
    pub(super) fn keys(&self, node: usize) -> Result<Vec<Key>, String> {
        let response = self.get(node, "sys/sealwrap/keys")?;
        let keys = response["data"]["keys"].as_array().into_iter().flatten();
        let text = |key: &Value, field: &str| key[field].as_str().unwrap_or_default().to_owned();
        let key = |key: &Value| Key {
            kind: text(key, "type"),
            label: text(key, "label"),
            is_active: key["state"] == "active",
            may_destroy: key["may_destroy"] == true,
            is_only_configured: key["reasons"].as_array().is_some_and(|reasons| {
                reasons
                    .iter()
                    .all(|reason| reason["code"] == "still_configured")
            }),
            is_in_backup: key["reasons"]
                .as_array()
                .is_some_and(|reasons| reasons.iter().any(|reason| reason["code"] == "snapshot")),
            reasons: key["reasons"].to_string(),
        };
        Ok(keys.map(key).collect())
    }

    /// Destroys every key that `node` reports as safe to destroy, including in the HSMs of running
    /// nodes. A key that is needed only by a `previous_key` or a disabled stanza is dropped from
    /// [`Site::seals`], for [`Site::roll_out_removals`].
    pub(super) fn destroy_keys(&mut self, node: usize) {
        for key in self.keys(node).unwrap_or_default() {
            if self.seals.uses(&key.kind, &key.label) {
                if key.may_destroy && key.kind != "shamir" {
                    self.wrongly_released = Some(key.label);
                }
            } else if key.may_destroy || key.is_only_configured {
                self.seals.forget(&key.kind, &key.label);
                if key.may_destroy && self.existing_keys.remove(&key.label) {
                    self.destroy(&key);
                }
            }
        }
    }

    /// Destroys an HSM or cloud key. A static key only has to be omitted from every later
    /// configuration.
    fn destroy(&mut self, key: &Key) {
        if key.kind == "pkcs11" {
            let golden = self.cluster.golden();
            golden.remove_key(&key.label);
            // HSM replicas do not change at the same time: every second key stays in the leader's
            // HSM until that node restarts.
            let late = self.cluster.find_leader();
            let late = late.filter(|_| self.counts.get(Event::KeyDestroyed).is_multiple_of(2));
            for node in NODES.into_iter().filter(|node| Some(*node) != late) {
                self.cluster.token(node).retain_keys_of(golden);
            }
        }
        if key.kind == CLOUD.seal_type() {
            let name = key.label.rsplit('/').nth(2).unwrap();
            self.cloud.state().set_enabled(name, 1, false);
        }
        println!("    destroyed {} key {}", key.kind, key.label);
        self.epoch += 1;
        self.counts.add(Event::KeyDestroyed, 1);
    }

    /// Waits until the configured seals protect everything and every other key is destroyed.
    pub(super) fn settle(&mut self) -> Outcome {
        let is_released = |key: &Key| key.may_destroy || key.is_only_configured;
        let keys = self.wait_for_retired_keys(|key| is_released(key) || key.is_in_backup)?;
        if keys.iter().any(|key| key.is_in_backup) {
            println!("    expiring the backups that need a retired key");
            for node in NODES {
                // It exists only on a node that has led during a full copy.
                let _ = fs::remove_dir_all(self.cluster.data_dir(node).join("replaced"));
            }
            self.configure_backups(Retention::NEWEST)?;
            self.wait_for_retired_keys(is_released)?;
            self.configure_backups(Retention::ALL)?;
        }
        (self.seals.disabled, self.seals.previous_key) = (None, None);
        self.roll_out_removals()?;
        self.wait_for_retired_keys(|key| key.may_destroy)?;
        self.destroy_keys(1);
        Ok(())
    }

    fn wait_for_retired_keys(&mut self, is_done: impl Fn(&Key) -> bool) -> Outcome<Vec<Key>> {
        self.wait("the key change to finish", |site| {
            if site.seals.enabled.is_empty() {
                // After a rekey, a new seal key waits for the unseal keys on every node.
                for node in NODES {
                    site.enter_shares(node, false);
                }
            }
            site.leave_direct_mode_if_asked();
            site.destroy_keys(1);
            let rewrap = site.get(1, "sys/sealwrap/rewrap")?;
            if rewrap["data"]["fully_wrapped"] != true {
                return Err(rewrap["data"].to_string());
            }
            let is_retired =
                |key: &Key| key.kind != "shamir" && !site.seals.uses(&key.kind, &key.label);
            let keys = Vec::from_iter(site.keys(1)?.into_iter().filter(is_retired));
            match keys.iter().find(|key| !is_done(key)) {
                Some(key) => Err(format!("{} is still needed: {}", key.label, key.reasons)),
                None => Ok(keys),
            }
        })
    }

    /// Switches to envelope mode if the rewrap's `waits_for` requires it. The caller polls, so a
    /// failed request is retried.
    pub(super) fn leave_direct_mode_if_asked(&self) {
        let status = self.get(1, "sys/sealwrap/rewrap").unwrap_or_default();
        let waits_for = status["data"]["waits_for"].as_str().unwrap_or_default();
        if !waits_for.contains("direct seal wrap") {
            return;
        }
        for (path, body) in modes::requests("envelope") {
            let settings = self.get(1, &path).unwrap_or_default();
            let mut fields = body.as_object().unwrap().iter();
            if fields.any(|(name, value)| settings["data"][name] != *value) {
                println!("    {path}: envelope, for the change of seals");
                self.call(1, "POST", &path, Some(&body));
            }
        }
    }

    /// Makes the running nodes drop the static keys and disabled seals that were removed from their
    /// configuration.
    pub(super) fn roll_out_removals(&mut self) -> Outcome {
        // Wait until no node is still reading its configuration.
        self.wait_healthy()?;
        for node in NODES {
            let file = self.cluster.config_file(node);
            let read = || fs::read_to_string(&file).expect("a node's configuration");
            let before = read();
            let seals = &self.seals;
            self.cluster.configure(node, |config| seals.apply(config));
            if read() != before {
                self.epoch += 1;
                if !self.cluster.reload(node).contains("done") {
                    self.restart(node, false)?;
                }
            }
        }
        Ok(())
    }
}

/// A physical seal key.
pub(super) struct Key {
    pub(super) kind: String,
    pub(super) label: String,
    pub(super) is_active: bool,
    may_destroy: bool,
    /// Whether only a `previous_key` or a disabled stanza still needs the key.
    is_only_configured: bool,
    /// Whether a chain or a snapshot that the nodes can see needs the key.
    is_in_backup: bool,
    reasons: String,
}

pub(super) fn describe(response: Option<&Response>) -> String {
    response.map_or_else(
        || "no response".to_owned(),
        |response| format!("{} {}", response.status, response.text().trim()),
    )
}

//! `jepsen-tests dr`: two sites under load go through faults, switchovers, unplanned promotions and
//! point-in-time restores.
//!
//! In: a [`Plan`]. Out: a line for each step, and a verdict.

use std::{
    fs,
    ops::RangeInclusive,
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use clap::ValueEnum as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::json;

use super::{
    DISABLED, Sites, applied_index, as_root, call,
    ciphertexts::{self, ASYNCHRONOUS, Encryptors, SYNCHRONOUS},
    describe, estate,
    faults::{self, Fault, TRAILING_LOGS, full_copies},
    get, leader,
    load::{self, Load, SLOW},
    operation_token, poll,
    prefix::{History, State},
    wait_healthy, wait_status,
};
use crate::{Cluster, Options, network::Network, run};

const NODES: usize = 3;
const BACKUP: &str = "sys/storage/raft/backup";
/// A client's pause between encryptions. During the faults it is long, which keeps the key small.
const PAUSE_IN_FAULTS: Duration = Duration::from_millis(400);
const PAUSE_BEFORE_PROMOTION: Duration = Duration::from_millis(30);

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The first seed. It decides the order of the faults and the points to restore, but not the
    /// timing
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of runs, each on new clusters with the next seed. Stops at the first that fails
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// How often each fault runs. Every second round runs after the unplanned promotion, with the
    /// roles exchanged
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// The faults of a round, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Number of random points to restore, besides the end of the backup
    #[arg(long, default_value_t = 2)]
    restores: usize,
}

/// The error describes a violation.
type Checked<T = ()> = Result<T, String>;

/// The log through `index` has every write acknowledged before the tick `before`, and none
/// requested after the tick `after`.
#[derive(Clone, Copy)]
struct Mark {
    before: u64,
    index: u64,
    after: u64,
}

/// A continuous backup that has ended.
struct Backup {
    dir: PathBuf,
    history: History,
    marks: Vec<Mark>,
}

/// Exit code 0: all runs are valid. 1: a violation. 2: a step failed or did not finish.
pub fn run(plan: &Plan) -> ExitCode {
    match panic::catch_unwind(estate::check) {
        Ok(Ok(())) => {}
        Ok(Err(why)) => {
            println!("VIOLATION: the estate, {why}");
            return ExitCode::from(1);
        }
        Err(_) => {
            println!("UNKNOWN: the estate: a step did not finish");
            return ExitCode::from(2);
        }
    }
    let (mut acknowledged, mut unknown) = (0, 0);
    for seed in plan.seed..plan.seed.saturating_add(plan.seeds) {
        let mut proof = Proof::set_up(seed);
        let result = panic::catch_unwind(AssertUnwindSafe(|| proof.run(plan)));
        let (verdict, why, code) = match (proof.sites.check_nodes(), result) {
            (Err(why), _) | (Ok(()), Ok(Err(why))) => ("VIOLATION", why, 1),
            (Ok(()), Err(_)) => ("UNKNOWN", "a step did not finish".to_owned(), 2),
            (Ok(()), Ok(Ok(()))) => {
                proof.step("valid");
                let history = proof.history.lock().unwrap();
                acknowledged += history.acknowledged;
                unknown += history.unknown;
                continue;
            }
        };
        proof.sites.keep_files();
        println!("{verdict}: seed {seed}: {why}");
        return ExitCode::from(code);
    }
    println!(
        "valid: {} runs, {acknowledged} acknowledged writes, {unknown} with an unknown outcome",
        plan.seeds
    );
    ExitCode::SUCCESS
}

struct Proof {
    sites: Sites,
    history: Arc<Mutex<History>>,
    random: StdRng,
    seed: u64,
    started: Instant,
}

impl Proof {
    fn set_up(seed: u64) -> Self {
        let options = Options {
            binary: run::server(),
            nodes: NODES,
            key_made_before: true,
        };
        let mut sites = Sites::prepare(&options, |nodes| Some(Network::up(nodes)));
        let started = Instant::now();
        let storage = format!(
            "snapshot_interval = \"1s\"\n  snapshot_threshold = 64\n  trailing_logs = {TRAILING_LOGS}"
        );
        for cluster in [&mut sites.primary, &mut sites.secondary] {
            for node in 1..=NODES {
                cluster.configure(node, |config| config.storage_extra.clone_from(&storage));
            }
        }
        sites.monitor_health();
        sites.bring_up();
        load::mount(&sites.primary);
        Self {
            sites,
            history: Arc::default(),
            random: StdRng::seed_from_u64(seed),
            seed,
            started,
        }
    }

    /// The roles change four times, so the site whose HSM the backup needs is the one that
    /// survives.
    fn run(&mut self, plan: &Plan) -> Checked {
        self.first_copy();
        ciphertexts::mount(&self.sites.primary);
        let encryptors = self.encrypt(SYNCHRONOUS, PAUSE_IN_FAULTS);
        let backup = self.faults_with_backup(plan);
        // Rotations must resume after the faults without a command.
        encryptors.wait_for_versions(1);
        let early_ciphertexts = encryptors.finish();
        self.switch_over()?;
        self.switch_over()?;
        self.promote_behind_a_partition()?;
        let load = self.load();
        self.faults(plan, plan.rounds / 2, &load);
        self.lose_the_primary(load)?;
        early_ciphertexts.check(&self.sites.primary)?;
        self.restore(&backup, plan.restores)
    }

    fn first_copy(&mut self) {
        self.step("the first copy");
        let load = self.load();
        load.wait_for_writes(60);
        self.sites.replicate();
        wait_healthy(&self.sites.secondary);
        let copies = full_copies(&self.sites.secondary);
        assert!(copies > 0, "the logs do not show a full copy");
    }

    fn faults_with_backup(&mut self, plan: &Plan) -> Backup {
        let dir = self.sites.primary.dir().join("backup");
        fs::create_dir(&dir).expect("backup directory");
        let config = format!("{BACKUP}/config");
        let body = json!({ "storage_type": "local", "interval": "1s", "retain": 1000, "path_prefix": dir });
        as_root(&self.sites.primary, &config, &body);
        let load = self.load();
        self.wait_for_backup(1);
        let marks = self.faults(plan, plan.rounds.div_ceil(2), &load);
        self.wait_for_backup(marks[marks.len() - 1].index);
        drop(load);
        let primary = &self.sites.primary;
        let stopped = poll("the backup to stop", || {
            let token = primary.root_token();
            call(primary, leader(primary)?, token, "DELETE", &config, None)
        });
        let _ = stopped.expect(204);
        Backup {
            dir,
            history: self.history.lock().unwrap().clone(),
            marks,
        }
    }

    fn wait_for_backup(&self, index: u64) {
        let (primary, path) = (&self.sites.primary, format!("{BACKUP}/status"));
        poll("the backup to catch up", || {
            let status = get(primary, leader(primary)?, primary.root_token(), &path)?;
            let reached = status["data"]["last_index"].as_u64() >= Some(index);
            reached.then_some(()).ok_or_else(|| status.to_string())
        });
    }

    /// Returns a mark from the start, and one from after each fault.
    fn faults(&mut self, plan: &Plan, rounds: usize, load: &Load) -> Vec<Mark> {
        let mut round = plan.faults.clone();
        if round.is_empty() {
            round.extend(Fault::value_variants());
        }
        let mut marks = vec![self.mark()];
        for _ in 0..rounds {
            round.shuffle(&mut self.random);
            for fault in &round {
                self.step(&format!("{fault:?}"));
                load.set_pause(SLOW);
                fault.inflict(&mut self.sites, load, &mut self.random);
                load.wait_for_writes(6);
                marks.push(self.mark());
            }
        }
        marks
    }

    /// Clients write to both sites. No acknowledged write may be lost, and neither site may need a
    /// full copy.
    fn switch_over(&mut self) -> Checked {
        self.step("a planned switchover");
        self.sites.wait_caught_up();
        wait_healthy(&self.sites.secondary);
        let copies = |sites: &Sites| full_copies(&sites.primary) + full_copies(&sites.secondary);
        let before = copies(&self.sites);
        let both = [&self.sites.primary, &self.sites.secondary];
        let load = Load::start(&both, &self.history, self.random.random());
        load.wait_for_writes(self.random.random_range(10..40));
        self.sites.switch_over_with_cli();
        load.wait_for_writes(20);
        drop(load);
        wait_healthy(&self.sites.secondary);
        if copies(&self.sites) > before {
            return Err("a planned switchover needed a full copy".to_owned());
        }
        let now = self.tick();
        self.check_primary("after a planned switchover", now..=now)?;
        Ok(())
    }

    /// The former primary keeps acknowledging writes until the partition heals.
    fn promote_behind_a_partition(&mut self) -> Checked {
        self.step("an unplanned promotion behind a partition");
        let load = self.load();
        let operator = operation_token(&self.sites.secondary);
        let synchronous = self.encrypt(SYNCHRONOUS, PAUSE_BEFORE_PROMOTION);
        let asynchronous = self.encrypt(ASYNCHRONOUS, PAUSE_BEFORE_PROMOTION);
        let earliest = self.approach_disaster(&load);
        faults::partition(&self.sites);
        // Packets that have arrived belong to writes that were requested by now.
        let latest = self.tick();
        load.wait_for_writes(10);
        load.set_pause(SLOW);
        // Up to four can be older than the partition: the current one, and one for each request in flight.
        asynchronous.wait_for_versions(5);
        let unprotected = asynchronous.finish();
        wait_healthy(&self.sites.secondary);
        self.sites.promote(&operator);
        wait_status(&self.sites.primary, "a missing confirmation", |status| {
            status["former_primary_unconfirmed"] == true
        });
        faults::heal(&self.sites.primary);
        wait_status(&self.sites.primary, "the confirmation", |status| {
            status["former_primary_unconfirmed"] == false
        });
        check_fenced(&self.sites.secondary)?;
        drop(load);
        synchronous.finish().check(&self.sites.primary)?;
        let control = unprotected.check(&self.sites.primary);
        assert!(control.is_err(), "the check passes without dr_synchronous");
        let state = self.check_primary("after an unplanned promotion", earliest..=latest)?;
        self.history.lock().unwrap().continue_from(&state);

        self.step("the former primary rejoins");
        let _load = self.load();
        let operator = operation_token(&self.sites.secondary);
        self.sites.update_primary(&operator);
        self.sites.wait_caught_up();
        let former = &self.sites.secondary;
        wait_healthy(former);
        let has_saved = |node| {
            let files = fs::read_dir(former.data_dir(node).join("replaced"));
            files.is_ok_and(|mut files| files.next().is_some())
        };
        if (1..=NODES).any(has_saved) {
            Ok(())
        } else {
            Err("the former primary saved no snapshot of its unreplicated writes".to_owned())
        }
    }

    fn lose_the_primary(&mut self, load: Load) -> Checked {
        self.step("the primary and its HSM are lost");
        let encryptors = self.encrypt(SYNCHRONOUS, PAUSE_BEFORE_PROMOTION);
        let earliest = self.approach_disaster(&load);
        self.sites.destroy_primary();
        drop(load);
        let latest = self.tick();
        wait_healthy(&self.sites.secondary);
        let operator = operation_token(&self.sites.secondary);
        self.sites.promote(&operator);
        encryptors.finish().check(&self.sites.primary)?;
        let state = self.check_primary("after the loss of the primary", earliest..=latest)?;
        self.history.lock().unwrap().continue_from(&state);

        self.step("a cold restart of the promoted cluster");
        self.load().wait_for_writes(20);
        let promoted = &mut self.sites.primary;
        (1..=NODES).for_each(|node| promoted.kill9(node));
        (1..=NODES).for_each(|node| promoted.spawn(node));
        wait_healthy(promoted);
        self.load().wait_for_writes(20);
        let now = self.tick();
        self.check_primary("after a cold restart", now..=now)?;
        Ok(())
    }

    /// Returns at an arbitrary moment, half of the time during an election on the secondary.
    /// The secondary has reported that it has every write acknowledged before the returned tick.
    fn approach_disaster(&mut self, load: &Load) -> u64 {
        load.set_pause(load::FAST);
        load.wait_for_writes(20);
        let earliest = self.tick();
        self.sites.wait_caught_up();
        load.wait_for_writes(self.random.random_range(1..40));
        if self.random.random() {
            let node = faults::after_leader(&self.sites.secondary, 0);
            self.sites.secondary.kill9(node);
            self.sites.secondary.spawn(node);
        }
        earliest
    }

    /// Restores the last mark, and `count` random indexes, each into an empty node.
    fn restore(&mut self, backup: &Backup, count: usize) -> Checked {
        (1..=NODES).for_each(|node| self.sites.primary.kill9(node));
        let (first, last) = (backup.marks[0], backup.marks[backup.marks.len() - 1]);
        if !self.restore_index(backup, last.index)? {
            return Err("the backup lacks an index that its status reported".to_owned());
        }
        let mut restored = 0;
        for _ in 0..4 * count {
            if restored < count {
                let index = self.random.random_range(first.index..=last.index);
                restored += usize::from(self.restore_index(backup, index)?);
            }
        }
        assert_eq!(restored, count, "most of the backup consists of gaps");
        Ok(())
    }

    /// Returns false if `index` is in a gap, which a leader leaves if its log lacks the end of the
    /// chain.
    fn restore_index(&mut self, backup: &Backup, index: u64) -> Checked<bool> {
        self.step(&format!("a restore until index {index}"));
        let cluster = &mut self.sites.primary;
        cluster.kill9(1);
        cluster.wipe(1);
        cluster.start_node(1);
        let from = format!("-from={}", backup.dir.display());
        let until = format!("-until={index}");
        let command = ["operator", "raft", "snapshot", "restore", &from, &until];
        let output = cluster.strongroom(1, &command);
        if output.code != 0 && output.all().contains("has a gap, and changes before") {
            println!("    {}", output.all().trim());
            return Ok(false);
        }
        let _ = output.ok();
        cluster.wait_unsealed(1);
        let state = load::read_state(cluster, 1, &backup.history);
        let earlier = backup.marks.iter().rfind(|mark| mark.index <= index);
        let later = backup.marks.iter().find(|mark| mark.index >= index);
        let (earlier, later) = (earlier.unwrap(), later.unwrap());
        let window = earlier.before..=later.after.max(earlier.after);
        match backup.history.check(&state, window) {
            Ok(()) => Ok(true),
            Err(why) => Err(format!("after a restore until index {index}: {why}")),
        }
    }

    /// Checks that the primary's state is a prefix of the history that ends in `window`, and
    /// returns it.
    fn check_primary(&mut self, when: &str, window: RangeInclusive<u64>) -> Checked<State> {
        let node = self.random.random_range(1..=NODES);
        let history = self.history.lock().unwrap();
        let state = load::read_state(&self.sites.primary, node, &history);
        match history.check(&state, window) {
            Ok(()) => Ok(state),
            Err(why) => Err(format!("{when}, at node {node}: {why}")),
        }
    }

    /// Writers for the current primary, which stay with that cluster.
    fn load(&mut self) -> Load {
        Load::start(&[&self.sites.primary], &self.history, self.random.random())
    }

    /// Clients of the current primary, whose key has begun to rotate.
    fn encrypt(&self, mount: &'static str, pause: Duration) -> Encryptors {
        ciphertexts::wait_until_enforced(&self.sites.primary);
        let encryptors = Encryptors::start(&self.sites.primary, mount, pause);
        encryptors.wait_for_versions(2);
        encryptors
    }

    fn mark(&self) -> Mark {
        let before = self.tick();
        let index = applied_index(&self.sites.primary);
        let after = self.tick();
        Mark {
            before,
            index,
            after,
        }
    }

    fn tick(&self) -> u64 {
        self.history.lock().unwrap().tick()
    }

    fn step(&self, name: &str) {
        println!("seed {}, {:.0?}: {name}", self.seed, self.started.elapsed());
    }
}

/// Once a former primary has confirmed a promotion, none of its nodes may serve a write or a read.
fn check_fenced(former: &Cluster) -> Checked {
    let (token, body) = (former.root_token(), json!({ "value": "too late" }));
    for node in 1..=NODES {
        for (method, body) in [("PUT", Some(&body)), ("GET", None)] {
            let response = poll("a response of the former primary", || {
                call(former, node, token, method, "plain/fenced", body)
            });
            if response.status != 400 || !response.text().contains(DISABLED) {
                let response = describe(&response);
                return Err(format!(
                    "node {node} of the former primary responded to a {method} with {response}"
                ));
            }
        }
    }
    wait_status(former, "the former primary's status", |status| {
        status["mode"] == "secondary" && status["superseded"] == true
    });
    Ok(())
}

//! Nodes die in each step of each change of keys or seals: the next start finishes or undoes it,
//! and every secret is readable.
//!
//! They die at fail points, which only builds with debug assertions have. A few cases run always;
//! all of them by `just seal-matrix`.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster,
    cluster::{NodeConfig, read, write},
    hsm::{KEY_LABEL, Token},
    machine::wait_for,
};

use crate::{
    multiseal::{prepared, second_hsm},
    seals::give,
};

const PATIENCE: Duration = Duration::from_secs(120);
const FAIL_POINT: &str = "STRONGROOM_FAIL_POINT";
/// More than one command of a rewrap takes.
const VALUES: usize = 70;
const NEW_LABEL: &str = "next";
/// What every new seal key goes through.
const SEAL_STEPS: &[&str] = &[
    "seal-intent",
    "seal-key-made",
    "seal-prepared",
    "keys-opened",
    "seal-found",
    "seal-taken-over",
    "keys-opened:2",
    "rewrap-step",
    "rewrap-step:2",
];

/// The seals of a configuration.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Seals {
    Shamir,
    First,
    NewLabel,
    Second,
    Both,
    FirstToSecond,
    FirstToShamir,
    BreakGlass,
}

/// A cluster with secrets, and the operator who looks after it.
struct Site {
    cluster: Cluster,
    second: String,
    /// What a node is given that asks for shares.
    shares: Value,
    break_glass: Value,
    deaths: usize,
}

impl Site {
    fn new(nodes: usize, seals: Seals) -> Self {
        let mut cluster = prepared(nodes);
        cluster.golden().make_key(NEW_LABEL, "0c");
        (1..=nodes).for_each(|node| cluster.token(node).restore_from(cluster.golden()));
        let (_, second) = second_hsm(&mut cluster);
        let mut site = Self {
            cluster,
            second,
            shares: Value::Null,
            break_glass: Value::Null,
            deaths: 0,
        };
        if seals == Seals::BreakGlass {
            site.restart(Seals::First, "");
            site.cluster.wait_listening(1);
            let wanted = json!({"recovery_shares": 2, "recovery_threshold": 2, "break_glass_shares": 2, "break_glass_threshold": 2});
            let mut keys = site
                .cluster
                .anonymous(1)
                .put("sys/init", &wanted)
                .expect(200)
                .json();
            site.cluster.keep_init(&keys);
            site.break_glass = keys["break_glass_keys_base64"].take();
        } else {
            site.restart(seals, "");
            site.cluster.wait_listening(1);
            site.cluster.init();
        }
        site.shares = json!(site.cluster.recovery_keys());
        site.serve();
        site.cluster.mount_kv("kv", true);
        for at in 0..VALUES {
            write(
                &site.cluster.client(1),
                &format!("kv/{at}"),
                &at.to_string(),
            );
        }
        site
    }

    fn stop(&mut self) {
        for node in 1..=self.cluster.len() {
            // Not SIGTERM, at which a leader would have another node go on.
            self.cluster.kill9_keep_token(node);
        }
    }

    /// Each node dies once, when it comes to `point`.
    fn restart(&mut self, seals: Seals, point: &str) {
        self.stop();
        self.deaths = 0;
        for node in 1..=self.cluster.len() {
            self.cluster.configure(node, |config| {
                config.generate_key = true;
                config.seal = Some(stanzas(seals, config, &self.second));
                config
                    .environment
                    .push((FAIL_POINT.to_owned(), point.to_owned()));
            });
            self.cluster.spawn(node);
        }
    }

    /// `Null` if the node does not answer.
    fn ask(&self, node: usize, path: &str, body: Option<&Value>) -> Value {
        let method = if body.is_some() { "PUT" } else { "GET" };
        let answer = self
            .cluster
            .client(node)
            .request(method, &format!("/v1/{path}"), body);
        answer.map_or(Value::Null, |answer| answer.json())
    }

    fn revive(&mut self, node: usize) {
        self.deaths += 1;
        self.cluster.kill9_keep_token(node);
        self.cluster.configure(node, |config| {
            config.environment.retain(|(name, _)| name != FAIL_POINT)
        });
        self.cluster.start_node(node);
    }

    /// Starts a node that has died, and gives shares to one that asks for them. `true`: it serves.
    fn tend(&mut self, node: usize) -> bool {
        if !self.cluster.runs(node) {
            assert!(
                self.cluster.log_text(node).contains("fail-point"),
                "node {node} has ended by itself"
            );
            self.revive(node);
        }
        let status = self.ask(node, "sys/seal-status", None);
        let (sealed, migrate) = (status["sealed"] == true, status["migration"] == true);
        if migrate || (sealed && status["type"] == "shamir") {
            self.ask(node, "sys/unseal", Some(&json!({"reset": true})));
            for at in 0..2 {
                self.ask(
                    node,
                    "sys/unseal",
                    Some(&json!({"key": self.shares[at], "migrate": migrate})),
                );
            }
        }
        status["sealed"] == false
    }

    fn until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        wait_for(what, PATIENCE, || {
            let serving = (1..=self.cluster.len())
                .filter(|node| self.tend(*node))
                .count();
            (serving == self.cluster.len() && is_reached(self)).then_some(())
        });
    }

    fn serve(&mut self) {
        self.until("all nodes to serve", |_| true);
        self.cluster.wait_all();
    }

    /// Waits until a node has died, nothing is left to rewrap, and `sys/sealwrap/rewrap` says what
    /// `is_done`.
    fn finish(&mut self, is_done: impl Fn(&Value) -> bool) {
        self.until("a node to die", |site| site.deaths > 0);
        self.until("the change to be finished", |site| {
            let status = site.ask(1, "sys/sealwrap/rewrap", None)["data"].take();
            status["fully_wrapped"] == true && is_done(&status)
        });
    }

    fn lose_the_hsm(&mut self) {
        self.stop();
        let new = Token::make(&self.cluster.dir().join("new"));
        new.make_key(KEY_LABEL, "0d");
        self.cluster.golden().restore_from(&new);
        (1..=self.cluster.len()).for_each(|node| self.cluster.kill9(node));
        self.shares = self.break_glass.clone();
    }

    /// With nothing in memory, and nothing but `seals`.
    fn assert_readable(mut self, seals: Seals) {
        self.stop();
        if seals == Seals::NewLabel {
            (1..=self.cluster.len())
                .for_each(|node| self.cluster.token(node).remove_key(KEY_LABEL));
        }
        self.restart(seals, "");
        self.serve();
        for at in 0..VALUES {
            let client = self.cluster.client(at % self.cluster.len() + 1);
            assert_eq!(read(&client, &format!("kv/{at}")), Some(at.to_string()));
        }
        write(&self.cluster.client(1), "kv/after", "x");
        self.cluster.assert_no_panics();
    }
}

fn stanzas(seals: Seals, config: &NodeConfig, second: &str) -> String {
    let (first, disabled) = (
        config.hsm_seal("priority = 1"),
        config.hsm_seal("disabled = true"),
    );
    match seals {
        Seals::Shamir => String::new(),
        Seals::First => first,
        Seals::NewLabel => first.replace(KEY_LABEL, NEW_LABEL),
        Seals::Second => second.to_owned(),
        Seals::Both => format!("enable_multiseal = true\n{first}\n{second}"),
        Seals::FirstToSecond => format!("{disabled}\n{second}"),
        Seals::FirstToShamir => disabled,
        Seals::BreakGlass => format!("break_glass = true\n{first}"),
    }
}

fn has_new_seal_key(status: &Value) -> bool {
    let mut keys = status["seal_keys"].as_array().into_iter().flatten();
    keys.any(|key| key["state"] == "active" && key["version"] != 1)
}

/// A change that the configuration asks for.
fn reconfigure(nodes: usize, [before, during, after]: [Seals; 3], point: &str) {
    eprintln!("{nodes} nodes, {before:?} to {after:?}, at {point}");
    let mut site = Site::new(nodes, before);
    if during == Seals::BreakGlass {
        site.lose_the_hsm();
    }
    site.restart(during, point);
    site.finish(has_new_seal_key);
    site.assert_readable(after);
}

/// A change that a request asks for.
fn request(seals: Seals, path: &str, body: &Value, point: &str) -> Site {
    eprintln!("{seals:?}, {path}, at {point}");
    let mut site = Site::new(1, seals);
    let _ = site
        .cluster
        .client(1)
        .put("sys/rotate/config", &json!({"retire_after": 0}))
        .expect(204);
    site.restart(seals, point);
    site.serve();
    assert_eq!(site.deaths, 0, "before the request");
    site.ask(1, path, Some(body));
    site
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_migration_from_one_hsm_to_another() {
    reconfigure(
        1,
        [Seals::First, Seals::FirstToSecond, Seals::Second],
        "seal-taken-over",
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_migration_to_unseal_keys() {
    reconfigure(
        1,
        [Seals::First, Seals::FirstToShamir, Seals::Shamir],
        "keys-opened:2",
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_hsm_is_lost_with_a_prepared_key() {
    let mut site = Site::new(1, Seals::BreakGlass);
    site.restart(Seals::NewLabel, "seal-found");
    site.cluster.wait_ended(1);
    site.lose_the_hsm();
    site.restart(Seals::BreakGlass, "rewrap-step");
    site.finish(has_new_seal_key);
    site.assert_readable(Seals::First);
}

fn at_every_step(nodes: usize, changes: &[[Seals; 3]]) {
    for change in changes {
        SEAL_STEPS
            .iter()
            .for_each(|point| reconfigure(nodes, *change, point));
    }
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_new_hsm_key_on_three_nodes() {
    at_every_step(3, &[[Seals::First, Seals::NewLabel, Seals::NewLabel]]);
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_migration() {
    use Seals::{First, FirstToSecond, FirstToShamir, Second, Shamir};
    at_every_step(
        1,
        &[
            [First, FirstToShamir, Shamir],
            [First, FirstToSecond, Second],
            [Shamir, First, First],
        ],
    );
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_adding_removing_and_losing_a_seal() {
    use Seals::{Both, BreakGlass, First, Second};
    at_every_step(
        1,
        &[
            [First, Both, Second],
            [Both, Second, Second],
            [BreakGlass, BreakGlass, First],
        ],
    );
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_rotation() {
    let rotate = |path, points: &[&str], is_done: fn(&Value) -> bool| {
        for point in points {
            let mut site = request(Seals::First, path, &json!({}), point);
            site.finish(is_done);
            site.assert_readable(Seals::First);
        }
    };
    // The second change of the keyring retires the old key.
    let barrier = [
        "keyring-changed",
        "keys-opened",
        "rewrap-step",
        "rewrap-step:2",
        "keyring-changed:2",
    ];
    rotate("sys/rotate", &barrier, |status| {
        status["barrier_keys"][0]["term"] == 2
    });
    rotate(
        "sys/rotate/root",
        &["root-key-replaced", "keys-opened"],
        |_| true,
    );
    rotate("sys/sealwrap/rewrap", &["rewrap-step"], |_| true);
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_generated_seal_key() {
    for seals in [Seals::First, Seals::Shamir] {
        for point in SEAL_STEPS {
            let mut site = request(seals, "sys/rotate/seal", &json!({}), point);
            site.finish(has_new_seal_key);
            site.assert_readable(seals);
        }
    }
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_new_ca_on_three_nodes() {
    for point in [
        "keyring-changed",
        "keys-opened",
        "keys-opened:2",
        "keys-opened:3",
    ] {
        eprintln!("a new CA, at {point}");
        let mut site = Site::new(3, Seals::First);
        site.restart(Seals::First, point);
        site.serve();
        site.ask(
            site.cluster.leader(),
            "sys/rotate/cluster-ca",
            Some(&json!({})),
        );
        site.finish(|_| true);
        site.assert_readable(Seals::First);
    }
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_converting_a_mount() {
    for point in ["rewrap-step", "rewrap-step:2"] {
        let mut site = request(
            Seals::First,
            "sys/mounts/kv/tune",
            &json!({"seal_wrap": false}),
            point,
        );
        site.until("the mount to be converted", |site| {
            let mount = site.ask(1, "sys/mounts/kv", None)["data"].take();
            site.deaths > 0 && mount["seal_wrap"] == false && mount["seal_wrap_state"].is_null()
        });
        site.assert_readable(Seals::First);
    }
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn every_step_of_a_rekey() {
    let wanted = json!({"secret_shares": 4, "secret_threshold": 2, "require_verification": true});
    for (point, shares_after) in [("shares-wrapped", 3), ("keys-opened", 4)] {
        let mut site = request(Seals::Shamir, "sys/rekey/init", &wanted, point);
        let begun = site.ask(1, "sys/rekey/init", None);
        let made = give(
            &site.cluster,
            1,
            "sys/rekey/update",
            &site.shares,
            &begun["nonce"],
        );
        for at in 0..2 {
            site.ask(
                1,
                "sys/rekey/verify",
                Some(&json!({"key": made["keys"][at], "nonce": made["verification_nonce"]})),
            );
        }
        // The operators have got no answer, so they still have both. The node may take the old keys
        // once more.
        site.cluster.wait_ended(1);
        site.revive(1);
        let _ = give(&site.cluster, 1, "sys/unseal", &made["keys"], &Value::Null);
        site.until("the outcome", |site| {
            site.ask(1, "sys/seal-status", None)["n"] == shares_after
        });
        if shares_after == 4 {
            site.shares = made["keys"].clone();
        }
        site.assert_readable(Seals::Shamir);
    }
}

#[test]
#[ignore = "minutes: just seal-matrix"]
fn three_nodes_start_at_once_fifty_times() {
    let mut site = Site::new(3, Seals::First);
    for round in 0..50 {
        site.restart(Seals::First, "");
        site.serve();
        for node in 1..=3 {
            assert_eq!(
                read(&site.cluster.client(node), &format!("kv/{round}")),
                Some(round.to_string())
            );
        }
    }
    site.assert_readable(Seals::First);
}

//! The nemesis. Each round injects one fault, sometimes adds a second, and then heals the cluster.
//!
//! Invariants
//! - Every fault is injected before any is repeated. The same holds for the variants of a fault.
//! - Data is destroyed on one node at a time, and only in a healthy cluster, because Raft
//!   guarantees no more.
//! - A fault that leaves a quorum lasts until clients have been served despite it.
//! - Every fault lasts until each node has served a read or failed its health check.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use serde_json::{Value, json};

use super::{
    PATIENCE, Plan,
    bugs::ServerBug,
    caller::{Journal, seconds},
    fault_kinds::{Fault, MAX_SKEW},
    name,
    testbed::{Syncs, Testbed},
    workloads::Running,
};
use crate::{bit_flip::flip_a_bit, disk, machine::wait_for, network::Partition, verdict::Window};

/// The faults that can be added on top of any other.
const SECOND: [Fault; 4] = [Fault::Kill, Fault::Pause, Fault::Partition, Fault::Clock];

/// A description of the injected fault, and whether clients must be served despite it.
type Done = (String, bool);

pub(super) struct Nemesis<'a> {
    plan: &'a Plan,
    bed: &'a mut Testbed,
    workloads: &'a [Running],
    clock: &'a Journal,
    random: StdRng,
    /// How often each fault has been injected.
    turns: BTreeMap<Fault, u64>,
    /// The members at the start of the round, the leader first.
    nodes: Vec<usize>,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        bed: &'a mut Testbed,
        workloads: &'a [Running],
        clock: &'a Journal,
    ) -> Self {
        Self {
            plan,
            bed,
            workloads,
            clock,
            random: StdRng::seed_from_u64(plan.seed),
            turns: BTreeMap::new(),
            nodes: Vec::new(),
        }
    }

    /// Runs rounds until the planned time has elapsed and each of `faults` has been injected.
    pub(super) fn run(&mut self, faults: &[Fault], windows: &mut Vec<Window>) {
        let mut deck = faults.to_vec();
        // These faults come twice: they have the most variants and are what consensus exists for.
        deck.extend(
            faults
                .iter()
                .filter(|fault| matches!(fault, Fault::Partition | Fault::Power | Fault::Kill)),
        );

        let began = Instant::now();
        self.wait_for_every_workload(10);
        while windows.len() < deck.len() || began.elapsed() < self.plan.time {
            let at = windows.len() % deck.len();
            if at == 0 {
                deck.shuffle(&mut self.random);
            }
            let second = Some(self.pick(&SECOND)).filter(|second| {
                self.random.random_bool(0.4) && *second != deck[at] && faults.contains(second)
            });

            // Record the window first, so that the report also shows a round that never ends.
            windows.push(Window {
                what: name(&deck[at]),
                start: self.clock.now(),
                end: u64::MAX,
                quorum: false,
            });
            let dealt = windows.len() as f64 / deck.len() as f64;
            let window = windows.last_mut().unwrap();
            self.round(deck[at], second, window);

            let served = self
                .workloads
                .iter()
                .map(|workload| workload.journal.served(window.start));
            println!(
                "{:5.0} s {:3.0} %  {}; healthy after {:.1} s, {} operations",
                seconds(window.start),
                100.0
                    * began
                        .elapsed()
                        .div_duration_f64(self.plan.time)
                        .min(dealt)
                        .min(1.0),
                window.what,
                seconds(window.end - window.start),
                served.sum::<usize>()
            );
        }
    }

    fn round(&mut self, fault: Fault, second: Option<Fault>, window: &mut Window) {
        let leader = wait_for("a leader", PATIENCE, || self.bed.cluster.find_leader());
        self.nodes = self.bed.members();
        self.nodes.shuffle(&mut self.random);
        self.nodes.sort_by_key(|node| *node != leader);

        let (what, quorum) = self.inject(fault);
        window.what = format!("{}: {what} (leader {leader})", name(&fault));
        if fault == Fault::Partition {
            let network = self.bed.cluster.network();
            wait_for("the partition to drop a packet", PATIENCE, || {
                (network.dropped() > 0).then_some(())
            });
        }
        window.quorum = quorum && second.is_none();
        if let Some(second) = second {
            window.what += &format!(" + {}: {}", name(&second), self.inject(second).0);
        }

        self.rest(0..1000);
        if window.quorum {
            self.wait_for_service();
        }
        self.bed.cluster.wait_health_rule_tested();

        self.bed.heal();
        window.end = self.clock.now();
        self.wait_for_every_workload(4);
        if !self.bed.excused.is_empty() {
            // The node has survived its disk fault, unless the writes above made it exit. Heal
            // again for that case.
            self.bed.heal();
            self.bed.excused.clear();
        }
    }

    fn inject(&mut self, fault: Fault) -> Done {
        *self.turns.entry(fault).or_default() += 1;
        // Pick the leader half of the time.
        let node = self.nodes[self.random.random_range(0..2)];
        let one = format!("node {node}");

        match fault {
            Fault::Kill => {
                let (nodes, quorum) = self.some(fault, node);
                nodes.iter().for_each(|node| self.bed.kill(*node));
                (format!("nodes {nodes:?}"), quorum)
            }
            Fault::Pause => {
                if self.bed.cluster.runs(node) {
                    self.bed.cluster.pause(node);
                }
                self.rest(500..3000);
                (one, true)
            }
            Fault::Stop => {
                self.bed.terminate(node);
                (one, true)
            }
            Fault::Wipe => {
                self.bed.wipe(node);
                (one, true)
            }
            Fault::Partition => self.partition(),
            Fault::Hsm => self.hsm(node),
            Fault::Clock => self.clocks(node),
            Fault::Rotate => {
                let path = self.variant(
                    fault,
                    &[
                        "sys/rotate/root",
                        "sys/rotate/cluster-ca",
                        "sys/sealwrap/rewrap",
                    ],
                );
                self.bed.put("sys/rotate", &json!({}));
                (
                    format!("sys/rotate, {}", self.ask(node, path, &json!({}))),
                    true,
                )
            }
            Fault::SealKey => self.seal_key(),
            Fault::Replace => self.replace(),
            Fault::DiskFull => {
                // MiB left free: none, less than half of the reserve, or less than the reserve.
                let free = self.variant(fault, &[0, 16, 48]);
                self.bed.excused.insert(node);
                self.bed.disk(node).fill(free << 20);
                self.rest(2000..4000);
                (format!("{one}, {free} MiB free"), true)
            }
            Fault::Sync => {
                let syncs = self.variant(fault, &[Syncs::Hang, Syncs::Slow, Syncs::Fail]);
                if syncs == Syncs::Fail {
                    self.bed.excused.insert(node);
                }
                self.bed.set_syncs(node, syncs);
                self.rest(2000..4000);
                (format!("{one}, {syncs:?}"), true)
            }
            Fault::BitFlip => self.bit_flip(node),
            Fault::Power => self.power(node),
        }
    }

    fn partition(&mut self) -> Done {
        let count = self.nodes.len();
        let all = &self.nodes;
        // The shapes refer to positions in `nodes`, where 1 is the leader.
        let split = |places: Range<usize>| Partition::split("", &places.collect::<Vec<_>>(), count);
        let mut shapes = vec![
            (
                format!("{:?} cut off", &all[..count / 2]),
                split(1..1 + count / 2),
            ),
            (
                format!("node {} hears nobody", all[0]),
                Partition::deaf(1, count),
            ),
            (
                format!("node {} bridges two halves", all[1]),
                Partition::bridge(2, count),
            ),
            (
                format!("nobody hears node {}", all[0]),
                Partition::mute(1, count),
            ),
            (
                format!("{:?} cut off", &all[1..=count / 2]),
                split(2..2 + count / 2),
            ),
        ];
        if count > 3 {
            shapes.push((format!("a ring {all:?}"), Partition::ring(count)));
        }

        let (name, shape) = self.variant(Fault::Partition, &shapes);
        let cut = shape
            .cut
            .iter()
            .map(|(from, to)| (all[from - 1], all[to - 1]))
            .collect();
        let partition = Partition { name, cut };
        self.bed.cluster.network().cut(&partition);
        self.rest(2500..4500);
        (partition.name, shape.leaves_quorum(count))
    }

    fn hsm(&mut self, node: usize) -> Done {
        let order = self.variant(
            Fault::Hsm,
            &["cut", "away", "hang C_Decrypt", "delay 100 all"],
        );
        let (nodes, _) = self.some(Fault::Hsm, node);

        // A running node has its data keys and rarely needs the HSM, so force a restart or a key
        // rotation.
        let restarts = self.random.random_bool(0.5);
        if restarts {
            self.bed.kill(node);
        } else {
            self.bed.put("sys/rotate", &json!({}));
        }

        for node in &nodes {
            match order {
                "away" => self.bed.cluster.token(*node).take_away(),
                _ => self.bed.hsm(*node).order(order),
            }
        }
        if restarts {
            self.bed.cluster.spawn(node);
            self.bed.excused.remove(&node);
        }

        self.rest(1500..3000);
        let during = if restarts {
            format!("a start of node {node}")
        } else {
            "a rewrap".to_owned()
        };
        (
            format!("\"{order}\" at nodes {nodes:?} during {during}"),
            false,
        )
    }

    fn clocks(&mut self, node: usize) -> Done {
        let (nodes, _) = self.some(Fault::Clock, node);
        let skews: Vec<_> = nodes
            .iter()
            .map(|_| self.pick(&[-MAX_SKEW, -5, -1, 1, 5, MAX_SKEW]))
            .collect();
        let jumps = self.variant(Fault::Clock, &[1, 9]);
        for jump in 1..=jumps {
            for (node, skew) in nodes.iter().zip(&skews) {
                self.bed.set_clock(*node, skew * (jump % 2));
            }
            self.rest(if jumps == 1 { 1000..3000 } else { 50..400 });
        }
        let verb = if jumps == 1 { "jump" } else { "flicker" };
        (format!("nodes {nodes:?} {verb} by {skews:?} min"), true)
    }

    fn seal_key(&mut self) -> Done {
        let turn = self.turns[&Fault::SealKey];
        let label = format!("seal-{turn}");
        self.bed
            .cluster
            .golden()
            .make_key(&label, &format!("{turn:08x}"));

        for node in 1..=self.bed.cluster.len() {
            self.bed
                .cluster
                .configure(node, |config| config.key_label.clone_from(&label));
        }
        for node in self.nodes.clone() {
            self.bed.terminate(node);
            self.bed.heal();
        }

        let client = self.bed.client(self.nodes[0]);
        wait_for("the new seal key to take over", PATIENCE, || {
            self.wait_for_service();
            let status = client
                .request("GET", "/v1/sys/sealwrap/rewrap", None)
                .ok()?
                .json();
            let mut keys = status["data"]["seal_keys"].as_array()?.iter();
            keys.any(|key| key["label"] == label && key["state"] == "active")
                .then_some(())
        });
        (label, true)
    }

    fn replace(&mut self) -> Done {
        let before = self.nodes.clone();
        for (at, old) in before.iter().copied().enumerate() {
            let new = self.bed.spare.load(Ordering::Relaxed);
            let name = format!("node-{new}-{}", self.turns[&Fault::Replace]);
            self.bed.wipe(new);
            self.bed.cluster.configure(new, |config| config.name = name);
            self.bed.restart(new);
            self.bed.settle(&[&self.nodes[..], &[new]].concat());
            self.bed.spare.store(old, Ordering::Relaxed);
            self.nodes[at] = new;
            // Remove the old node while it is still running, and possibly the leader.
            let request = json!({"server_id": self.bed.cluster.name(old)});
            self.bed.put("sys/storage/raft/remove-peer", &request);
            self.bed.settle(&self.nodes);
            self.bed.cluster.kill9(old);
        }
        (format!("machines {before:?} by {:?}", self.nodes), true)
    }

    /// Flips a bit in a node's files. The node may refuse to start, exit later, or continue. It
    /// must not return wrong data, or spread the damage as leader.
    fn bit_flip(&mut self, node: usize) -> Done {
        self.bed.kill(node);
        let data = self.bed.cluster.data_dir(node);
        let wanted = self.variant(Fault::BitFlip, &[".seg", ".sst", "MANIFEST", ""]);
        // Use a separate generator, so that the disk's contents do not affect later faults.
        let place = flip_a_bit(
            &data,
            wanted,
            &mut StdRng::seed_from_u64(self.random.random()),
        );

        self.bed.cluster.spawn(node);
        let deadline = Instant::now() + Duration::from_secs(10);
        let fate = wait_for("the damaged node", PATIENCE, || {
            if !self.bed.cluster.runs(node) {
                Some("it ends")
            } else if self.bed.serves(node) {
                Some("it serves")
            } else {
                (Instant::now() > deadline).then_some("it does not serve")
            }
        });

        let mut what = format!("node {node}, {place}: {fate}");
        if self.bed.serves(node) {
            let to = json!({"to": self.bed.cluster.name(node)});
            what += &format!(", {}", self.ask(node, "sys/step-down", &to));
            thread::sleep(Duration::from_secs(2));
        }

        // Wipe the node so that undetected damage does not accumulate over rounds.
        self.bed.wipe(node);
        (what, true)
    }

    fn power(&mut self, node: usize) -> Done {
        let (mut nodes, mut quorum) = self.some(Fault::Power, node);
        if self.plan.bug == Some(ServerBug::NoSyncs) {
            (nodes, quorum) = (self.nodes.clone(), false);
            self.skip_syncs();
        }
        // Freeze the nodes first. A sync that is in flight while ext4 shuts down may succeed
        // although nothing was stored, and its caller must not act on that.
        nodes.iter().for_each(|node| self.bed.cluster.freeze(*node));
        disk::power_off(
            &nodes
                .iter()
                .map(|node| self.bed.disk(*node))
                .collect::<Vec<_>>(),
        );
        for node in &nodes {
            self.bed.kill(*node);
            self.bed.disk(*node).unmount();
            self.bed.disk(*node).mount();
        }
        (format!("nodes {nodes:?}"), quorum)
    }

    /// Disables syncs on all nodes at the same moment, so that they restart as a cluster that looks
    /// healthy. Only the history reveals the loss.
    fn skip_syncs(&self) {
        self.nodes
            .iter()
            .for_each(|node| self.bed.cluster.freeze(*node));
        for node in &self.nodes {
            self.bed.set_syncs(*node, Syncs::Skip);
            self.bed.disk(*node).sync();
        }
        self.nodes
            .iter()
            .for_each(|node| self.bed.cluster.resume(*node));
        self.wait_for_every_workload(30);
    }

    /// Sends a write that may be rejected, and describes its outcome.
    fn ask(&self, node: usize, path: &str, body: &Value) -> String {
        match self
            .bed
            .client(node)
            .request("PUT", &format!("/v1/{path}"), Some(body))
        {
            Ok(answer) if answer.status < 300 => path.to_owned(),
            Ok(answer) => format!("{path} refused: {}", answer.errors().join("; ")),
            Err(error) => format!("{path} {error}"),
        }
    }

    fn wait_for_service(&self) {
        let since = self.clock.now();
        wait_for("the nodes that have a quorum to serve", PATIENCE, || {
            let served = self
                .workloads
                .iter()
                .map(|workload| workload.journal.served(since));
            (served.sum::<usize>() >= 20).then_some(())
        });
    }

    fn wait_for_every_workload(&self, operations: usize) {
        let since = self.clock.now();
        for Running { name, journal, .. } in self.workloads {
            wait_for(&format!("{name} to be served"), PATIENCE, || {
                (journal.served(since) >= operations).then_some(())
            });
        }
    }

    /// Selects all nodes, a minority or a majority, including `first`. Also returns whether the
    /// remaining nodes form a quorum.
    fn some(&self, fault: Fault, first: usize) -> (Vec<usize>, bool) {
        let all = self.nodes.len();
        let count = self.variant(fault, &[all, all / 2, all / 2 + 1]);
        let nodes = self
            .nodes
            .iter()
            .copied()
            .cycle()
            .skip_while(|node| *node != first);
        (nodes.take(count).collect(), count <= all / 2)
    }

    /// Selects the variant for this turn of `fault`, round-robin. The seed determines the first.
    fn variant<T: Clone>(&self, fault: Fault, variants: &[T]) -> T {
        let turn = self.plan.seed.wrapping_add(self.turns[&fault] - 1);
        variants[(turn % variants.len() as u64) as usize].clone()
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).unwrap()
    }

    fn rest(&mut self, milliseconds: Range<u64>) {
        thread::sleep(Duration::from_millis(
            self.random.random_range(milliseconds),
        ));
    }
}

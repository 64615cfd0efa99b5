//! The documented procedures and the faults, each as one step of a sequence.

use std::{fs, thread, time::Duration};

use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use serde_json::{Value, json};

use super::{
    Failure, Outcome,
    model::Model,
    modes::{self, MODES},
    seals::Kind,
    site::{NODES, Site, describe},
};
use crate::{Response, bit_flip::flip_a_bit};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Procedure {
    /// Rotates the barrier key or the root key
    Rotate,
    /// Rolls out a new HSM, static or cloud key, or has the server generate a seal key
    ChangeKey,
    /// Replaces the recovery shares or unseal keys
    Rekey,
    /// Adds a second seal, or removes one of two
    Multiseal,
    /// Migrates between an HSM, a static key, a cloud key and unseal keys
    Migrate,
    /// Changes the seal wrap mode of a mount, or the cluster's default
    ChangeMode,
    /// Waits for the rewrap and destroys the old keys
    Settle,
    /// Restores any earlier snapshot
    Restore,
    /// Replaces a node by an empty one
    Replace,
    /// Loses two disks and recovers from the third by `peers.json`
    Recover,
    /// Kills one, two or all nodes
    Kill,
    /// Flips a bit on the one bad disk
    BitFlip,
}

struct Snapshot {
    file: Vec<u8>,
    model: Model,
    shares: Vec<String>,
    /// [`Site::epoch`], unless a key change was in progress.
    epoch: Option<u32>,
}

pub(super) struct Operator {
    pub(super) site: Site,
    pub(super) model: Model,
    /// Reseeded for each step, so that the timing of one step does not change the choices of the
    /// next.
    random: StdRng,
    snapshots: Vec<Snapshot>,
    bad_disk: usize,
    pub(super) restored: u32,
    pub(super) refused: u32,
}

impl Operator {
    pub(super) fn new(site: Site, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            model: Model::set_up(&site),
            site,
            bad_disk: *NODES.choose(&mut random).unwrap(),
            random,
            snapshots: Vec::new(),
            restored: 0,
            refused: 0,
        }
    }

    /// Writes some secrets, sometimes saves a snapshot, and executes `procedure`.
    pub(super) fn step(&mut self, number: usize, procedure: Procedure, seed: u64) -> Outcome {
        self.random = StdRng::seed_from_u64(seed);
        let node = self.any_node();
        self.model.write(&mut self.site, node, 2 * number)?;
        if self.snapshots.is_empty() || self.random.random_ratio(1, 4) {
            self.snapshot()?;
            self.model.write(&mut self.site, node, 2 * number + 1)?;
        }

        match procedure {
            Procedure::Rotate => {
                let path = ["sys/rotate", "sys/rotate/root"][self.random.random_range(0..2)];
                self.send_and_maybe_kill(path, b"{}").map(drop)
            }
            Procedure::ChangeKey => self.change_key(),
            Procedure::Rekey => self.rekey(),
            Procedure::Multiseal => self.multiseal(),
            Procedure::Migrate => self.migrate(),
            Procedure::ChangeMode => self.change_mode(),
            Procedure::Settle => self.site.settle(),
            Procedure::Restore => self.restore(),
            Procedure::Replace => self.replace(node),
            Procedure::Recover => self.recover(),
            Procedure::Kill => {
                let count = self.random.random_range(1..=NODES.len());
                let nodes = &self.any_order()[..count];
                self.restart_together(nodes, true)
            }
            Procedure::BitFlip => self.bit_flip(),
        }?;

        self.site.destroy_keys(node);
        self.site.roll_out_removals()
    }

    /// Restarts all nodes cold, and reads every secret through each.
    pub(super) fn check_after_cold_restart(&mut self) -> Outcome {
        self.restart_together(&NODES, true)?;
        for node in NODES {
            self.model.check(&mut self.site, node)?;
        }
        self.verify()?;
        self.check_shares()
    }

    fn any_node(&mut self) -> usize {
        *NODES.choose(&mut self.random).unwrap()
    }

    fn any_order(&mut self) -> [usize; 3] {
        let mut nodes = NODES;
        nodes.shuffle(&mut self.random);
        nodes
    }

    fn restart_together(&mut self, nodes: &[usize], kill: bool) -> Outcome {
        for node in nodes {
            self.site.stop(*node, kill);
        }
        for node in nodes {
            self.site.spawn(*node);
        }
        self.site.wait_healthy()
    }

    /// Sends a request to the leader. One time in three, kills a random node while the request is
    /// in flight. Returns the response and whether a node was killed.
    fn send_and_maybe_kill(
        &mut self,
        path: &str,
        body: &[u8],
    ) -> Outcome<(Option<Response>, bool)> {
        let victim = Some(self.any_node()).filter(|_| self.random.random_ratio(1, 3));
        let delay = Duration::from_millis(1 << self.random.random_range(1..10));
        let leader = self.site.leader()?;
        let client = self.site.cluster.client(leader);
        let client = client.with_timeout(Duration::from_secs(120));
        let path = format!("/v1/{path}");

        let response = thread::scope(|scope| {
            let request = scope.spawn(|| client.request_bytes("POST", path.as_bytes(), body).ok());
            if let Some(victim) = victim {
                thread::sleep(delay);
                println!("    kill -9 of node {victim} after {delay:?}; node {leader} led");
                self.site.stop(victim, true);
                self.site.spawn(victim);
            }
            request.join().unwrap()
        });
        println!("    {path}: {}", describe(response.as_ref()));
        Ok((response, victim.is_some()))
    }

    /// Restarts the nodes one by one with the new seals. Two times in three, saves a snapshot as
    /// soon as they take over.
    fn roll_out(&mut self) -> Outcome {
        println!("    {:?}", self.site.seals);
        self.site.epoch += 1;
        for node in self.any_order() {
            self.site.restart(node, self.random.random())?;
            let asked = self.any_node();
            self.site.destroy_keys(asked);
        }

        if self.random.random_ratio(1, 3) {
            return Ok(());
        }
        self.site.wait("the new key to take over", |site| {
            site.leave_direct_mode_if_asked();
            let keys = site.keys(1)?;
            let mut active = keys.iter().filter(|key| key.is_active);
            match active.find(|key| !site.seals.uses(&key.kind, &key.label)) {
                Some(key) => Err(format!("{} is active", key.label)),
                None => Ok(()),
            }
        })?;
        self.snapshot()
    }

    fn change_key(&mut self) -> Outcome {
        let kind = self.site.seals.enabled.choose(&mut self.random).copied();
        // A second HSM key may follow while the first is still being rolled out; a stanza has room
        // for two static keys only.
        if kind != Some(Kind::Pkcs11) || self.is_migrating() {
            self.site.settle()?;
        }
        let Some(kind) = kind else {
            self.site.epoch += 1;
            return self.send_and_maybe_kill("sys/rotate/seal", b"{}").map(drop);
        };
        if kind == Kind::Static {
            self.site.seals.previous_key = Some(self.site.seals.current_key);
        }
        self.site.generate_key(kind);
        self.roll_out()
    }

    fn is_migrating(&self) -> bool {
        let status = |node| self.site.get(node, "sys/seal-status").unwrap_or_default();
        self.site.seals.disabled.is_some()
            || NODES.iter().any(|node| status(*node)["migration"] == true)
    }

    fn multiseal(&mut self) -> Outcome {
        self.site.settle()?;
        let added = match self.site.seals.enabled[..] {
            [] => return self.migrate(),
            [Kind::Pkcs11] => Kind::Static,
            [Kind::Static | Kind::Cloud] => Kind::Pkcs11,
            _ => {
                self.site
                    .seals
                    .enabled
                    .remove(self.random.random_range(0..2));
                return self.roll_out();
            }
        };
        self.site.generate_key(added);
        self.site.seals.enabled.push(added);
        self.roll_out()
    }

    fn migrate(&mut self) -> Outcome {
        if self.site.seals.enabled.len() > 1 {
            return self.multiseal();
        }
        self.site.settle()?;
        let from = self.site.seals.enabled.first().copied();
        let mut targets = vec![
            Some(Kind::Pkcs11),
            Some(Kind::Static),
            Some(Kind::Cloud),
            None,
        ];
        targets.retain(|target| *target != from);
        let to = *targets.choose(&mut self.random).unwrap();
        if let Some(kind) = to {
            self.site.generate_key(kind);
        }
        (self.site.seals.enabled, self.site.seals.disabled) = (Vec::from_iter(to), from);
        self.roll_out()
    }

    /// The conversion is left to run during the next steps.
    fn change_mode(&mut self) -> Outcome {
        let mode = *MODES.choose(&mut self.random).unwrap();
        let (path, body) = modes::requests(mode)
            .choose(&mut self.random)
            .unwrap()
            .clone();
        println!("    {body}");
        let (response, _) = self.send_and_maybe_kill(&path, body.to_string().as_bytes())?;
        if mode == "envelope" || response.is_none_or(|response| response.status != 204) {
            return Ok(());
        }
        let keys = self.site.wait("the seal keys", |site| site.keys(1))?;
        match keys
            .iter()
            .find(|key| key.is_active && key.kind != "pkcs11")
        {
            Some(key) => Err(Failure::Violation(format!(
                "{mode} mode was accepted although the {} key {} is active",
                key.kind, key.label
            ))),
            None => Ok(()),
        }
    }

    fn rekey(&mut self) -> Outcome {
        if self.is_migrating() {
            self.site.settle()?;
        }

        let node = self.any_node();
        let site = &mut self.site;
        let base = if site.seals.enabled.is_empty() {
            "sys/rekey"
        } else {
            "sys/rekey-recovery-key"
        };
        let put = |action: &str, body: Value| match site.call(
            node,
            "PUT",
            &format!("{base}/{action}"),
            Some(&body),
        ) {
            Some(response) if response.status == 200 => Ok(response.json()),
            other => Err(describe(other.as_ref())),
        };
        let enter = |action: &str, nonce: &Value, shares: &[String]| {
            put(action, json!({ "key": shares[0], "nonce": nonce }))?;
            put(action, json!({ "key": shares[1], "nonce": nonce }))
        };

        let attempt = || {
            let request =
                json!({ "secret_shares": 2, "secret_threshold": 2, "require_verification": true });
            let nonce = put("init", request)?["nonce"].take();
            let mut issued = enter("update", &nonce, site.shares.last().unwrap())?;
            let shares: Vec<String> = serde_json::from_value(issued["keys"].take()).unwrap();
            enter("verify", &issued["verification_nonce"], &shares)?;
            Ok::<_, String>(shares)
        };

        match attempt() {
            Ok(shares) => site.shares.push(shares),
            Err(error) => {
                println!("    refused: {error}");
                site.call(node, "DELETE", &format!("{base}/init"), None);
            }
        }
        site.epoch += 1;
        Ok(())
    }

    fn snapshot(&mut self) -> Outcome {
        let node = self.any_node();
        let rewrap = self
            .site
            .get(node, "sys/sealwrap/rewrap")
            .unwrap_or_default();
        let file = self.site.wait("a snapshot", |site| {
            match site.call(node, "GET", "sys/storage/raft/snapshot", None) {
                Some(response) if response.status == 200 => Ok(response.body),
                other => Err(describe(other.as_ref())),
            }
        })?;
        println!("    saved snapshot {}", self.snapshots.len());
        self.snapshots.push(Snapshot {
            file,
            model: self.model.clone(),
            shares: self.site.shares.last().unwrap().clone(),
            epoch: Some(self.site.epoch).filter(|_| rewrap["data"]["fully_wrapped"] == true),
        });
        Ok(())
    }

    fn restore(&mut self) -> Outcome {
        let which = self.random.random_range(0..self.snapshots.len());
        let action = ["snapshot", "snapshot-force"][self.random.random_range(0..2)];
        println!("    restoring snapshot {which}");
        let file = self.snapshots[which].file.clone();
        let (response, killed) =
            self.send_and_maybe_kill(&format!("sys/storage/raft/{action}"), &file)?;

        let snapshot = &self.snapshots[which];
        let status = response.as_ref().map(|response| response.status);
        // Nodes may need the snapshot's shares before the outcome of the restore is known.
        self.site.shares.insert(0, snapshot.shares.clone());
        self.site.wait_healthy()?;

        let is_restored = !self.model.is_current(&mut self.site)?;
        let outcome = describe(response.as_ref());
        let was_refused =
            matches!(status, Some(400..500)) || outcome.contains("nothing was changed");
        if (is_restored && was_refused) || (!is_restored && status == Some(204)) {
            let effect = if is_restored { "changed" } else { "unchanged" };
            return Err(Failure::Violation(format!(
                "the data is {effect} after the response {outcome}"
            )));
        }

        if is_restored {
            self.model = snapshot.model.clone();
            self.site.shares.rotate_left(1);
            self.restored += 1;
        } else if !killed
            && matches!(status, Some(400..500))
            && snapshot.epoch == Some(self.site.epoch)
        {
            return Err(Failure::Violation(format!(
                "a snapshot with the current keys was refused: {outcome}"
            )));
        } else {
            self.refused += 1;
        }

        let node = self.any_node();
        self.model.check(&mut self.site, node)
    }

    fn replace(&mut self, node: usize) -> Outcome {
        if self.is_migrating() {
            self.site.settle()?;
        }
        println!("    node {node}");
        self.site.stop(node, self.random.random());
        self.site.cluster.wipe(node);
        self.site.spawn(node);
        Ok(())
    }

    fn recover(&mut self) -> Outcome {
        self.site.settle()?;
        let mut others = self.any_order().into_iter();
        let survivor = others.find(|node| *node != self.bad_disk).unwrap();
        println!("    node {survivor} survives");
        // These linearizable reads ensure that the survivor has every acknowledged write.
        self.model.check(&mut self.site, survivor)?;

        for node in NODES.into_iter().filter(|node| *node != survivor) {
            self.site.stop(node, true);
            self.site.cluster.wipe(node);
        }
        self.site.stop(survivor, false);

        let cluster = &self.site.cluster;
        let address = cluster.cluster_socket(survivor).to_string();
        let peers =
            json!([{ "id": cluster.name(survivor), "address": address, "non_voter": false }]);
        let file = cluster.data_dir(survivor).join("raft/peers.json");
        fs::write(file, peers.to_string()).expect("peers.json");
        for node in NODES {
            self.site.spawn(node);
        }
        Ok(())
    }

    fn bit_flip(&mut self) -> Outcome {
        let node = self.bad_disk;
        let stop = self.random.random();
        let verify = self.random.random();
        let (folder, file) = match self.random.random_range(0..8) {
            0 => ("raft", ".seg"),
            1 => ("state", "MANIFEST"),
            _ => ("state", ".sst"),
        };

        if self.random.random() {
            let leader = self.site.leader()?;
            let to = json!({ "to": self.site.cluster.name(node) });
            self.site.call(leader, "PUT", "sys/step-down", Some(&to));
        }

        if stop {
            self.site.stop(node, false);
        }
        let dir = self.site.cluster.data_dir(node).join(folder);
        let place = flip_a_bit(&dir, file, &mut self.random);
        println!(
            "    node {node}, {}: {place}",
            if stop { "stopped" } else { "running" }
        );
        if folder == "raft" {
            self.site.damaged_log = Some(node);
        }

        if stop {
            self.site.spawn(node);
            self.site.wait_healthy()?;
        }
        if verify { self.verify() } else { Ok(()) }
    }

    /// Repeats `operator raft verify` until no node reports damage.
    fn verify(&mut self) -> Outcome {
        if !self.site.can_verify {
            return Ok(());
        }
        self.site.wait("an undamaged cluster", |site| {
            match site.call(1, "POST", "sys/storage/raft/verify", None) {
                Some(response) if response.json()["data"]["healthy"] == true => Ok(()),
                other => Err(describe(other.as_ref())),
            }
        })
    }

    /// The operator's newest shares must be the valid ones.
    fn check_shares(&mut self) -> Outcome {
        self.site
            .wait("the shares to generate a root token", |site| {
                let put = |action: &str, body: Value| {
                    site.call(
                        1,
                        "PUT",
                        &format!("sys/generate-root/{action}"),
                        Some(&body),
                    )
                };
                site.call(1, "DELETE", "sys/generate-root/attempt", None);
                let nonce = put("attempt", json!({})).ok_or("no response")?.json()["nonce"].take();
                let shares = site.shares.last().unwrap();
                put("update", json!({ "key": shares[0], "nonce": nonce }));
                match put("update", json!({ "key": shares[1], "nonce": nonce })) {
                    Some(response) if response.json()["complete"] == true => Ok(()),
                    other => Err(describe(other.as_ref())),
                }
            })
    }
}

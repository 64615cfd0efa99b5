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
    destinations::BackupKind,
    model::Model,
    modes::{self, MODES},
    saved::{Point, Snapshot},
    seals::Kind,
    site::{NODES, SECOND_SITE, Site, describe},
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
    /// Kills one, two or all nodes, and sometimes the second site
    Kill,
    /// Flips a bit on the one bad disk
    BitFlip,
    /// Starts a chain of the continuous backup, and has retention delete older ones
    Backup,
    /// Runs a snapshot schedule until its retention deletes files
    Schedule,
    /// Restores a point that the continuous backup's status calls restorable
    PointInTime,
    /// Recovers one secret from a snapshot or the continuous backup
    RecoverSecret,
    /// Has the two sites compare their data
    Compare,
    /// Switches to the second site and back, during writes
    Switchover,
    /// Kills the first site, promotes the second, and fails back
    Failover,
    /// Promotes the second site by mistake, and undoes that
    UndoPromotion,
    /// Sends commands that must be refused without effect
    Mistakes,
    /// Steps the clocks of some nodes forward or back
    Clock,
}

pub(super) struct Operator {
    pub(super) site: Site,
    pub(super) model: Model,
    /// Reseeded for each step, so that the timing of one step does not change the choices of the
    /// next.
    pub(super) random: StdRng,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) points: Vec<Point>,
    bad_disk: usize,
    rounds: usize,
    /// Whether the current step has begun to change which site serves.
    pub(super) is_changing_roles: bool,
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
            points: Vec::new(),
            rounds: 0,
            is_changing_roles: false,
        }
    }

    /// Writes some secrets, sometimes saves a snapshot, and executes `procedure`.
    pub(super) fn step(&mut self, procedure: Procedure, seed: u64) -> Outcome {
        self.random = StdRng::seed_from_u64(seed);
        let node = self.any_node();
        self.write(node)?;
        if self.snapshots.is_empty() || self.random.random_ratio(1, 4) {
            self.snapshot()?;
            self.write(node)?;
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
                let mut nodes = self.any_order()[..count].to_vec();
                if self.random.random() && self.site.has_second_site() {
                    nodes.push(SECOND_SITE);
                }
                self.restart_together(&nodes, true)
            }
            Procedure::BitFlip => self.bit_flip(),
            Procedure::Backup => self.expire_chains(),
            Procedure::Schedule => self.expire_snapshots(),
            Procedure::PointInTime => self.restore_point(),
            Procedure::RecoverSecret => self.recover_secret(),
            Procedure::Compare => self.compare_sites(),
            Procedure::Switchover => self.switch_over_and_back(),
            Procedure::Failover => self.fail_over_and_back(),
            Procedure::UndoPromotion => self.undo_promotion(),
            Procedure::Mistakes => self.make_mistakes(),
            Procedure::Clock => self.step_clocks(node),
        }?;
        self.is_changing_roles = false;
        self.check_earlier_timelines()?;

        self.site.destroy_keys(node);
        self.site.roll_out_removals()
    }

    /// Restarts all nodes cold, and reads every secret through each.
    pub(super) fn check_after_cold_restart(&mut self) -> Outcome {
        self.restart_together(&self.site.all_nodes(), true)?;
        for node in NODES {
            self.model.check(&mut self.site, node)?;
        }
        self.verify()?;
        self.check_shares()
    }

    /// With correct clocks, the backups must run, and the second site must have the same data.
    pub(super) fn check_protection(&mut self) -> Outcome {
        self.site.correct_clocks();
        if self.site.has_second_site() {
            self.compare_sites()?;
        }
        self.check_backups()
    }

    /// Writes some secrets through `node`, and notes the state for a point-in-time restore.
    pub(super) fn write(&mut self, node: usize) -> Outcome {
        let round = self.next_round();
        self.model.write(&mut self.site, node, round)?;
        if node != SECOND_SITE && self.site.has_backup(BackupKind::Continuous) {
            self.record_point()?;
        }
        Ok(())
    }

    pub(super) fn next_round(&mut self) -> usize {
        self.rounds += 1;
        self.rounds
    }

    pub(super) fn any_node(&mut self) -> usize {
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
    pub(super) fn send_and_maybe_kill(
        &mut self,
        path: &str,
        body: &[u8],
    ) -> Outcome<(Option<Response>, bool)> {
        let node = self.any_node();
        let victim = self.random.random_ratio(1, 3).then_some(node);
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

    pub(super) fn is_migrating(&self) -> bool {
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
                self.site.has_withdrawn_key = true;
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
        self.site.destinations.protected = self.site.destinations.files();
        for node in NODES {
            self.site.spawn(node);
        }
        // The second site can be ahead by the server's own writes, such as the backup's status.
        self.site.resume_if(|status| {
            let action = status["recommended_action"].to_string();
            action.contains("lost those writes")
        })
    }

    /// Half of the time, the clocks stay wrong for the next steps.
    fn step_clocks(&mut self, node: usize) -> Outcome {
        let all = self.site.all_nodes();
        let nodes = match self.random.random_range(0..4) {
            0 => vec![self.site.leader()?],
            1 => vec![*all.choose(&mut self.random).unwrap()],
            2 => NODES.to_vec(),
            _ => all,
        };
        let minutes = *[-60, -5, 5, 60].choose(&mut self.random).unwrap();
        self.site.set_clocks(&nodes, minutes);
        self.write(node)?;
        if self.site.has_backup(BackupKind::Continuous) {
            self.wait_backed_up()?;
        }
        if self.random.random() {
            self.site.correct_clocks();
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

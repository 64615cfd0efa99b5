//! The faults that all nodes share, each with its own rules.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use super::{Checked, NODES, Run, requests::Part};
use crate::{Cluster, hsm::KEY_LABEL};

pub(super) const AUDIT_DEVICES: [&str; 2] = ["first", "second"];
/// A random 30 % of calls return `CKR_FUNCTION_FAILED`, as on a throttled CloudHSM.
const BUSY: &str = "busy 30 0x6";
const BUSY_ROUNDS: usize = 12;
/// Enough for HAProxy to check each node.
const ROUNDS: usize = 5;
/// The successive offsets from the real time, in days and minutes.
const CLOCK_OFFSETS: [(i8, i8); 5] = [(0, 120), (0, -120), (7, 0), (-7, 0), (0, 0)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Fault {
    // First, because it searches the whole log for a leadership transfer.
    /// The HSM refuses 30 % of all calls
    BusyHsm,
    /// The HSM is unavailable, and returns without its sessions
    HsmRestart,
    /// The HSM restarts, and has counted another tool's wrong PIN
    MistypedPin,
    /// The HSM gets a second key with the seal's label, and then restarts
    DuplicateLabel,
    /// All clocks step forward and back, by hours and by days
    ClockStep,
    /// The disk of one of two audit devices is full
    OneAuditDisk,
    // Last, because it is exempt from the health rule.
    /// The disks of all audit devices are full
    AllAuditDisks,
}

pub(super) fn audit_file(cluster: &Cluster, node: usize, device: &str) -> PathBuf {
    let name = format!("{device}.audit");
    cluster.config_file(node).with_file_name(name)
}

impl Run {
    /// Injects the fault and ends it. Every request must then succeed again.
    pub(super) fn inject(&mut self, fault: Fault) -> Checked {
        match fault {
            Fault::BusyHsm => self.throttle_hsm()?,
            Fault::HsmRestart => self.restart_hsm(|_| ())?,
            // During the outage, because SoftHSM rewrites the token, which no node may be reading.
            Fault::MistypedPin => self.restart_hsm(|cluster| {
                for node in NODES {
                    cluster.token(node).mistype_pin();
                }
            })?,
            Fault::DuplicateLabel => {
                let golden = self.cluster.golden();
                golden.make_key(KEY_LABEL, "01");
                for node in NODES {
                    self.cluster.token(node).import_missing(golden);
                }
                self.rounds(ROUNDS, None)?;
                self.restart_hsm(|_| ())?;
            }
            Fault::ClockStep => self.step_clocks()?,
            Fault::OneAuditDisk => {
                self.with_full_disks(&AUDIT_DEVICES[..1], |run| run.rounds(ROUNDS, None))?;
            }
            Fault::AllAuditDisks => {
                self.with_full_disks(&AUDIT_DEVICES, |run| {
                    run.wait_reported(Part::Audit, true)?;
                    run.rounds(ROUNDS, Some(Part::Audit))?;
                    run.requests.check_unaudited_read_is_refused()
                })?;
                self.wait_reported(Part::Audit, false)?;
            }
        }
        self.rounds(NODES.len(), None)
    }

    fn throttle_hsm(&mut self) -> Checked {
        let logins = |run: &Self| run.hsm.calls().iter().filter(|it| *it == "C_Login").count();
        let logins_before = logins(self);
        self.hsm.order(BUSY);
        self.rounds(BUSY_ROUNDS, Some(Part::Hsm))?;
        self.requests.check_nothing_is_reported_damaged()?;
        self.hsm.order("");
        self.wait_reported(Part::Hsm, false)?;
        match logins(self) - logins_before {
            0 => self.check_not_logged(&["cannot use its HSM or seal"]),
            count => Err(format!("the nodes logged in {count} more times")),
        }
    }

    fn restart_hsm(&mut self, meanwhile: fn(&Cluster)) -> Checked {
        self.hsm.order("cut");
        self.wait_reported(Part::Hsm, true)?;
        meanwhile(&self.cluster);
        self.rounds(NODES.len(), Some(Part::Hsm))?;
        self.hsm.order("");
        self.wait_reported(Part::Hsm, false)
    }

    fn step_clocks(&mut self) -> Checked {
        let token = self.requests.create_token("1h")?;
        for (days, minutes) in CLOCK_OFFSETS {
            for node in NODES {
                self.clocks.set_days(node, days);
                self.clocks.set(node, minutes);
            }
            let result = self.rounds(ROUNDS, None);
            result.map_err(|why| format!("at {days} days, {minutes} minutes: {why}"))?;
        }
        let result = self.requests.look_up_token(&token);
        result.map_err(|why| format!("a token is lost before its expiry: {why}"))
    }

    /// Replaces the devices' files by `/dev/full`. A node reopens a file that was deleted.
    fn with_full_disks(&mut self, devices: &[&str], test: fn(&mut Self) -> Checked) -> Checked {
        let files = |device: &&str| NODES.map(|node| audit_file(&self.cluster, node, device));
        let files: Vec<PathBuf> = devices.iter().flat_map(files).collect();
        for file in &files {
            let link = file.with_extension("link");
            symlink("/dev/full", &link).expect("a link to /dev/full");
            fs::rename(link, file).expect("replacing an audit file");
        }
        test(self)?;
        for file in files {
            fs::remove_file(file).expect("removing the link to /dev/full");
        }
        Ok(())
    }
}

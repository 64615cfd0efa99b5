//! Recovery from lost quorum: replaces the membership by the one in `raft/peers.json`, before Raft starts.
//!
//! The listed nodes compare their logs. The one with the most up-to-date log appends the new membership as the first entry of a new
//! [`Epoch`] and starts; the others vote in that epoch when it connects to them, and catch up like any follower.
//!
//! Invariants
//! - No entry is changed or removed here, and one entry id never has two contents, so Raft's log matching holds throughout.
//! - A node that reports its log does not run Raft, so the report stays true.
//! - Nothing is written before the decision, and the file is removed last. After a crash the recovery is repeated.

mod peers;
mod plan;

use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use futures_util::future::{join_all, select_ok};
use openraft::{
    EntryPayload,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _},
};

use self::{
    peers::{Peer, Peers},
    plan::{Listed, SEPARATE, Step, may_follow, plan},
};
use crate::{
    disk::{
        Stores,
        keys::LOG_DIR,
        state::snapshot::{blocking, sync_dir},
    },
    net::{RecoveryPort, Report, members_digest, role::Timing},
    node::{Options, start::Transport},
    process::{fail, runtime::random},
    types::{
        Entry, LogId, Membership, Vote, damage::DamageKind, epoch::Epoch, log_id,
        proto::log_id_proto,
    },
};

/// Inside the log's directory, where Vault has it.
const PEERS: &str = "peers.json";
const APPLIED: &str = "peers.applied";
/// Pause between two rounds of inquiries, and between two reads of the file.
const POLL: Duration = Duration::from_millis(250);

/// Where operators put `peers.json` in data directory `dir`.
#[must_use]
pub fn peers_file(dir: &Path) -> PathBuf {
    dir.join(LOG_DIR).join(PEERS)
}

/// Exists after a recovery, until the owner of the node has recorded that and removes it.
#[must_use]
pub fn applied_peers_file(dir: &Path) -> PathBuf {
    dir.join(LOG_DIR).join(APPLIED)
}

/// How a valid file was dealt with.
enum Decision {
    /// The operator has changed or removed it.
    Reread,
    Unneeded,
    Follow(Epoch),
    Begin(Epoch, Membership),
}

impl Stores {
    /// Carries out `raft/peers.json`, if there is one, and renames it to [`applied_peers_file`]. Call it before [`Raft::start`](crate::Raft::start).
    ///
    /// While the file is invalid, or other listed nodes are awaited, it waits without changing anything, and gives `waiting` each
    /// new reason. The file may be corrected or removed meanwhile. The future may be dropped.
    ///
    /// # Errors
    /// When the log cannot be read or written, or the file cannot be removed.
    pub async fn recover(
        &self,
        options: &Options,
        transport: &Transport,
        mut waiting: impl FnMut(&str) + Send,
    ) -> io::Result<()> {
        let recovery = Recovery {
            stores: self,
            path: self.log.path().join(PEERS),
            port: RecoveryPort {
                identity: &self.identity,
                listeners: &transport.listeners,
                server_tls: &transport.server_tls,
                client_tls: &transport.client_tls,
                step: Timing::new(options.multiplier).step(),
            },
        };
        let mut last = String::new();
        let mut waiting = |why: String| {
            if why != last {
                waiting(&why);
                last = why;
            }
        };
        loop {
            let peers = match recovery.read() {
                Ok(None) => return Ok(()),
                Ok(Some(peers)) => peers,
                Err(why) => {
                    waiting(format!(
                        "raft/peers.json is invalid, and nothing was changed: {why}. Correct or remove the file"
                    ));
                    tokio::time::sleep(POLL).await;
                    continue;
                }
            };
            warn_of_oddities(&peers, options);
            self.scrub_and_rebuild().await?;
            match recovery.decide(&peers, &mut waiting).await? {
                Decision::Reread => continue,
                Decision::Unneeded => {
                    tracing::info!("the cluster has a leader and the members of raft/peers.json");
                    return recovery.finish(std::fs::remove_file(&recovery.path));
                }
                Decision::Follow(epoch) => recovery.follow(epoch).await?,
                Decision::Begin(epoch, membership) => recovery.begin(epoch, membership).await?,
            }
            let applied = self.log.path().join(APPLIED);
            return recovery.finish(std::fs::rename(&recovery.path, applied));
        }
    }
}

fn warn_of_oddities(peers: &Peers, options: &Options) {
    if !peers.ignored.is_empty() {
        tracing::warn!(fields = ?peers.ignored, "raft/peers.json has unknown fields, which are ignored");
    }
    let own = &options.me;
    let differs = |peer: &&Peer| peer.name == own.name && peer.address != own.cluster_addr;
    if let Some(listed) = peers.list.iter().find(differs) {
        tracing::warn!(
            listed = listed.address,
            cluster_addr = own.cluster_addr,
            "this node's address in raft/peers.json differs from its cluster_addr, which applies once there is a leader"
        );
    }
}

struct Recovery<'a> {
    stores: &'a Stores,
    path: PathBuf,
    port: RecoveryPort<'a>,
}

impl Recovery<'_> {
    fn read(&self) -> Result<Option<Peers>, String> {
        peers::read(&self.path, &self.stores.identity.name)
    }

    /// Exchanges reports with the listed nodes until it is clear what to do. Writes nothing.
    async fn decide(
        &self,
        peers: &Peers,
        waiting: &mut (impl FnMut(String) + Send),
    ) -> io::Result<Decision> {
        let (own, old) = (self.report(peers), self.newest_membership().await?);
        let fork = OnceLock::new();
        let rounds = async {
            let mut previous = None;
            while self.read().is_ok_and(|now| now.as_ref() == Some(peers)) {
                let inquiries = peers.list.iter().map(|peer| self.inquire(peer, &own, &old));
                let listed = join_all(inquiries).await;
                let step = match fork.get() {
                    Some(name) => Step::Wait(format!("`{name}` {SEPARATE}")),
                    None => plan(self.stores.identity.raft_id, &own, &old, &listed),
                };
                // A node that has not seen this one may be beginning right now. By the next round it reports that.
                let is_repeated = previous.replace(step.clone()).as_ref() == Some(&step);
                let why = match step {
                    Step::Wait(why) => Some(why),
                    Step::Unneeded => return Ok(Decision::Unneeded),
                    Step::Begin { .. } if !is_repeated => None,
                    Step::Begin {
                        after,
                        membership,
                        committed,
                    } => match self.first_lacking(&committed).await? {
                        None => return Ok(Decision::Begin(after.next(random()), membership)),
                        Some(name) => Some(format!(
                            "`{name}` has committed entries that are not in this node's log; list only one of the two"
                        )),
                    },
                };
                if let Some(why) = why {
                    waiting(format!("recovery with raft/peers.json: {why}"));
                }
                tokio::time::sleep(POLL).await;
            }
            Ok(Decision::Reread)
        };
        tokio::select! {
            epoch = self.epoch_to_follow(peers, &own, &fork) => Ok(Decision::Follow(epoch)),
            decision = rounds => decision,
        }
    }

    /// Responds to inquiries until a listed node connects that is recovered and has what this node has committed. Sets `fork` to the
    /// name of one that lacks it, and follows nobody from then on.
    async fn epoch_to_follow(&self, peers: &Peers, own: &Report, fork: &OnceLock<String>) -> Epoch {
        loop {
            let is_wanted = |epoch| may_follow(own, epoch) && fork.get().is_none();
            let (from, epoch) = self.port.serve(own, is_wanted).await;
            // At every address, because this node's log may not know that Raft id.
            let inquiries = peers.list.iter().map(|peer| {
                Box::pin(async move {
                    let report = self.port.inquire(from, &peer.address, own).await;
                    report.map(|report| (&peer.name, report))
                })
            });
            let found = tokio::select! {
                found = select_ok(inquiries) => found,
                // The other listed nodes are inquiring too.
                _ = self.port.serve(own, |_| false) => continue,
            };
            if let Ok(((name, report), _)) = found
                && report.is_running
                && report.epoch == epoch.0
            {
                if !report.lacks_committed {
                    return epoch;
                }
                fork.get_or_init(|| name.clone());
            }
        }
    }

    fn report(&self, peers: &Peers) -> Report {
        let Stores { log, state, .. } = self.stores;
        let members = peers.list.iter();
        let members = members.map(|peer| (peer.name.as_str(), peer.address.as_str(), peer.votes));
        let applied = state.position().borrow().applied;
        Report {
            members: members_digest(members),
            epoch: log.epoch().0,
            last: log_id_proto(log.last().as_ref()),
            committed: log_id_proto(log.committed().max(applied).as_ref()),
            is_damaged: state
                .damage()
                .is_some_and(|it| it.kind != DamageKind::Snapshot),
            ..Report::default()
        }
    }

    /// The last membership in the log or the state, committed or not: the one that an election goes by.
    async fn newest_membership(&self) -> io::Result<Membership> {
        let position = self.stores.state.position().borrow().clone();
        let next = position.applied.map_or(0, |id| id.index + 1);
        let log = self.stores.log.clone();
        let logged = blocking(move || log.last_membership(next)).await?;
        Ok(logged.unwrap_or_else(|| position.membership.membership().clone()))
    }

    /// While a node is being replaced, two members have its name. The one that responds is meant, or else the newer one.
    async fn inquire(&self, peer: &Peer, own: &Report, old: &Membership) -> Listed {
        let listed = |raft_id, report| Listed {
            peer: peer.clone(),
            raft_id,
            report,
        };
        let identity = &self.stores.identity;
        if peer.name == identity.name {
            return listed(Some(identity.raft_id), Ok(own.clone()));
        }
        let named = old.nodes().filter(|(_, info)| info.name == peer.name);
        let ids: Vec<u64> = named.map(|(id, _)| *id).collect();
        let unknown = "no member in this node's log has that node_id";
        let mut found = listed(None, Err(unknown.to_owned()));
        for id in ids {
            found = listed(Some(id), self.port.inquire(id, &peer.address, own).await);
            if found.report.is_ok() {
                break;
            }
        }
        found
    }

    /// The first node whose last committed entry is not in this node's log. Without a quorum, the most up-to-date log may lack it
    /// (Ongaro's dissertation, figure 3.7).
    async fn first_lacking<'n>(
        &self,
        committed: &'n [(String, LogId)],
    ) -> io::Result<Option<&'n str>> {
        for (name, id) in committed {
            if self.stores.log.lacks(*id).await? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Durably leaves the former epoch, and returns the first term of the new one.
    async fn enter(&self, epoch: Epoch, candidate: u64) -> io::Result<u64> {
        let term = epoch.first_term();
        let term =
            term.ok_or_else(|| io::Error::other("the Raft term cannot be raised further"))?;
        let (mut log, vote) = (self.stores.log.clone(), Vote::new(term, candidate));
        if log.vote().is_none_or(|old| old.leader_id < vote.leader_id) {
            log.save_vote(&vote).await?;
        }
        fail::point("recovery-voted");
        Ok(term)
    }

    async fn follow(&self, epoch: Epoch) -> io::Result<()> {
        // No node has id 0, so every candidate of the epoch is newer.
        let term = self.enter(epoch, 0).await?;
        tracing::warn!(
            term,
            "recovered with raft/peers.json: this node follows the one with the most up-to-date log"
        );
        Ok(())
    }

    async fn begin(&self, epoch: Epoch, membership: Membership) -> io::Result<()> {
        let (mut log, own_id) = (self.stores.log.clone(), self.stores.identity.raft_id);
        let term = self.enter(epoch, own_id).await?;
        let index = log.last().map_or(0, |id| id.index + 1);
        let members = membership.nodes().map(|(_, info)| info.name.clone());
        let members: Vec<String> = members.collect();
        let entry = Entry {
            log_id: log_id(term, own_id, index),
            payload: EntryPayload::Membership(membership),
        };
        let appended = log.blocking_append([entry]).await;
        appended.map_err(io::Error::other)?;
        fail::point("recovery-appended");
        tracing::warn!(
            term,
            index,
            ?members,
            "recovered with raft/peers.json: the cluster continues from this node's log"
        );
        Ok(())
    }

    fn finish(&self, removed: io::Result<()>) -> io::Result<()> {
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let why = format!(
                    "the node is recovered, but the file could not be removed ({error}); remove it and start again"
                );
                Err(io::Error::new(error.kind(), why))
            }
            Ok(()) | Err(_) => sync_dir(self.stores.log.path()),
        }
    }
}

//! The cluster as this node sees it: who leads, and when a leader was last heard.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::{
    disk::{log::LogStore, state::Core},
    net::{Links, role::Timing},
    process::runtime::Instant,
    types::{LeaderId, Metrics, age},
};

/// openraft's handle and the links to the other nodes. Clones share it.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) raft_id: u64,
    pub(crate) core: Core,
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) timing: Timing,
    pub(crate) log: LogStore,
    /// When something last came from a leader, milliseconds after `started`.
    heard: Arc<AtomicU64>,
    /// The newest leader that something came from. Openraft knows it too, unless it waits for the disk to save its vote.
    newest: Arc<watch::Sender<LeaderId>>,
    started: Instant,
}

/// Election time-outs without a leader after which it is no election any more, but a node that is cut off or a cluster
/// without a quorum.
const LOST: u32 = 5;

impl Cluster {
    pub(crate) fn new(
        raft_id: u64,
        core: Core,
        log: LogStore,
        links: Option<Arc<Links>>,
        timing: Timing,
    ) -> Self {
        Self {
            raft_id,
            core,
            log,
            links,
            timing,
            heard: Arc::default(),
            newest: Arc::new(watch::Sender::new(LeaderId {
                term: 0,
                node_id: 0,
            })),
            started: Instant::now(),
        }
    }

    /// Something came from `leader`. One that this node has voted against is none any more.
    pub(crate) fn heard_from(&self, leader: LeaderId) {
        let vote = self.log.vote().map(|vote| vote.leader_id);
        if vote.is_some_and(|vote| leader < vote) {
            return;
        }
        self.heard_now();
        self.newest.send_if_modified(|newest| {
            let is_newer = *newest < leader;
            if is_newer {
                *newest = leader;
            }
            is_newer
        });
    }

    /// The newest leader that something came from, now and whenever there is another.
    pub(crate) fn newest_leader(&self) -> watch::Receiver<LeaderId> {
        self.newest.subscribe()
    }

    /// Something came from a leader, or this node leads.
    pub(crate) fn heard_now(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.heard.store(now, Ordering::Relaxed);
    }

    fn heard_at(&self) -> Instant {
        self.started + Duration::from_millis(self.heard.load(Ordering::Relaxed))
    }

    /// How long nothing has come from a leader; since the start, if nothing ever has.
    pub(crate) fn silence(&self) -> Duration {
        self.heard_at().elapsed()
    }

    /// Whether this node leads and its quorum answers, or a leader was heard of lately.
    pub(crate) fn has_leader(&self) -> bool {
        let longest = self.timing.election_max * LOST;
        let quorum = self.metrics(|metrics| {
            let alone = metrics.membership_config.voter_ids().eq([metrics.id]);
            let acked = metrics.last_quorum_acked.as_ref().filter(|_| !alone);
            let leads = self.is_leader(metrics);
            leads.then(|| acked.map(age).unwrap_or_default())
        });
        quorum.unwrap_or_else(|| self.silence()) < longest
    }

    /// In whose words this node was removed from the cluster, if that is certain.
    pub(crate) fn removed(&self) -> Option<String> {
        let links = self.links.as_ref()?;
        // Also while there is a leader: former members may have a quorum among themselves, whose writes would be lost.
        if let Some(reason) = links.dialer.superseded() {
            return Some(reason.clone());
        }
        let said = links.dialer.removals(self.heard_at())?;
        let for_long = said.last.duration_since(said.first) >= self.timing.election_max * 2;
        for_long.then_some(said.reason)
    }

    /// Reads openraft's metrics without holding them.
    pub(crate) fn metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        read(&self.core.metrics().borrow_watched())
    }

    pub(crate) fn leads(&self) -> bool {
        self.metrics(|metrics| self.is_leader(metrics))
    }

    /// Openraft takes itself for the leader while it waits for the disk to save the vote for another one.
    fn is_leader(&self, metrics: &Metrics) -> bool {
        metrics.state.is_leader() && *self.newest.borrow() <= metrics.vote.leader_id
    }

    /// Whether this node leads and a quorum has confirmed it within one election time-out.
    pub(crate) fn leads_with_quorum(&self) -> bool {
        self.metrics(|metrics| {
            metrics.state.is_leader()
                && metrics
                    .last_quorum_acked
                    .is_some_and(|acked| age(&acked) < self.timing.election_max)
        })
    }

    /// A peer connected: if its log stream waits in a back-off, that ends now.
    pub(crate) async fn peer_is_back(&self, id: u64) {
        if self.leads() {
            // An error means that Raft has stopped, which its owner learns elsewhere.
            drop(self.core.trigger().reset_backoff([id]).await);
        }
    }

    /// The leader's Raft id, if known.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.metrics(|metrics| known_leader(metrics, self.timing))
    }
}

/// The leader as far as this node can tell. Itself only while it does lead and its quorum answers: openraft goes on
/// naming a node that has restarted, or that has lost its quorum.
pub(crate) fn known_leader(metrics: &Metrics, timing: Timing) -> Option<u64> {
    let leads = metrics.state.is_leader() && quorum_answers(metrics, timing);
    metrics
        .current_leader
        .filter(|leader| *leader != metrics.id || leads)
}

/// Whether a leader's quorum has answered it lately; true as well before its first answer.
pub(crate) fn quorum_answers(metrics: &Metrics, timing: Timing) -> bool {
    let alone = metrics.membership_config.voter_ids().eq([metrics.id]);
    let heard = metrics
        .last_quorum_acked
        .is_none_or(|acked| age(&acked) < timing.election_max * 2);
    alone || heard
}

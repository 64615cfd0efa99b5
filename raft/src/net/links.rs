//! This node's connections to the other members, and what it has sent and heard on them.

use std::{
    error::Error,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    append::Acked,
    control::{ControlLink, chain},
    peer::{Dialer, Directory},
    role::Role,
    wire::Purpose,
};
use crate::{
    disk::state::snapshot::{Counters, add},
    process::{IdMap, lock},
    types::Vote,
};

/// Connections to every member, shared by openraft's clients and by this crate's own calls.
pub(crate) struct Links {
    pub(super) raft_id: u64,
    pub(crate) dialer: Arc<Dialer>,
    /// What each member has acknowledged, whichever client of openraft's heard it.
    acked: Mutex<IdMap<Arc<Acked>>>,
    control: Mutex<IdMap<Arc<ControlLink>>>,
    propose: Mutex<IdMap<Arc<ControlLink>>>,
    pub(super) silence: Duration,
    closing: CancellationToken,
    /// Index of the snapshot that each member is being sent.
    sending: Mutex<IdMap<u64>>,
    /// Why the last snapshot for a member was not sent.
    unsent: Mutex<IdMap<String>>,
    pub(super) counters: Arc<Counters>,
    /// See [`Links::told`].
    told: AtomicU64,
    /// The part this node plays.
    role: watch::Receiver<Role>,
}

impl Links {
    pub(crate) fn new(
        raft_id: u64,
        dialer: Arc<Dialer>,
        silence: Duration,
        closing: CancellationToken,
        counters: Arc<Counters>,
        role: watch::Receiver<Role>,
    ) -> Self {
        Self {
            raft_id,
            dialer,
            acked: Mutex::default(),
            control: Mutex::default(),
            propose: Mutex::default(),
            silence,
            closing,
            sending: Mutex::default(),
            unsent: Mutex::default(),
            counters,
            told: AtomicU64::new(0),
            role,
        }
    }

    /// Highest log index that this node has told another is committed: what any other has applied on its word is not behind it.
    pub(crate) fn told(&self) -> u64 {
        self.told.load(Ordering::SeqCst)
    }

    /// Another node is about to be told.
    pub(super) fn tell(&self, committed: Option<u64>) {
        if let Some(index) = committed {
            self.told.fetch_max(index, Ordering::SeqCst);
        }
    }

    /// Index of the snapshot that member `id` is being sent.
    pub(crate) fn sending(&self, id: u64) -> Option<u64> {
        lock(&self.sending).get(&id).copied()
    }

    pub(super) fn begin_sending(self: &Arc<Self>, id: u64, index: u64) -> Sending {
        lock(&self.sending).insert(id, index);
        Sending {
            links: Arc::clone(self),
            id,
            index,
        }
    }

    pub(super) fn acked(&self, id: u64) -> Arc<Acked> {
        Arc::clone(lock(&self.acked).entry(id).or_default())
    }

    pub(crate) fn control(&self, id: u64) -> Arc<ControlLink> {
        self.link(&self.control, id, Purpose::Control)
    }

    /// For commands that member `id`, the leader, shall propose.
    pub(crate) fn propose(&self, id: u64) -> Arc<ControlLink> {
        self.link(&self.propose, id, Purpose::Propose)
    }

    fn link(
        &self,
        links: &Mutex<IdMap<Arc<ControlLink>>>,
        id: u64,
        purpose: Purpose,
    ) -> Arc<ControlLink> {
        let mut links = lock(links);
        let link = links.entry(id).or_insert_with(|| {
            Arc::new(ControlLink::new(
                id,
                purpose,
                Arc::clone(&self.dialer),
                self.silence,
                self.closing.clone(),
                self.role.clone(),
            ))
        });
        Arc::clone(link)
    }

    /// Drops the links to nodes that are no members any more.
    pub(crate) fn retain(&self, directory: &Directory) {
        lock(&self.acked).retain(|id, _| directory.contains(*id));
        lock(&self.control).retain(|id, _| directory.contains(*id));
        lock(&self.propose).retain(|id, _| directory.contains(*id));
    }
}

/// A member is being sent a snapshot as long as this is there.
pub(super) struct Sending {
    links: Arc<Links>,
    id: u64,
    index: u64,
}

impl Sending {
    pub(super) fn ended(&self, sent: &Result<Vote, impl Error>) {
        let counters = &self.links.counters;
        let (node, index) = (self.id, self.index);
        match sent {
            Ok(_) => {
                add(&counters.sent, 1);
                tracing::info!(node, index, "sent a snapshot");
                lock(&self.links.unsent).remove(&node);
            }
            Err(error) => {
                add(&counters.send_failures, 1);
                let why = chain(error);
                // Tried again every second; said once.
                let said = lock(&self.links.unsent).insert(node, why.clone());
                if said.as_ref() != Some(&why) {
                    tracing::warn!(node, index, "failed to send a snapshot; retrying: {why}");
                }
            }
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        lock(&self.links.sending).remove(&self.id);
    }
}

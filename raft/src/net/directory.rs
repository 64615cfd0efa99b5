//! The addresses at which this node dials the others.
//!
//! Without a leader, the membership cannot record that a node has moved. An address that was
//! authenticated by the node's certificate therefore takes precedence until its record changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::types::PeerInfo;

/// Beyond this many discovered addresses, that of the oldest node is dropped.
const MAX_DISCOVERED: usize = 256;

/// The members' addresses, from the newest membership that this node knows.
#[derive(Default)]
pub(crate) struct PeerDirectory {
    members: ArcSwap<BTreeMap<u64, PeerInfo>>,
    /// Members that openraft already dials although `members` does not have them yet.
    pending_members: Mutex<BTreeMap<u64, PeerInfo>>,
    /// Authenticated addresses that `members` does not have.
    discovered: Mutex<BTreeMap<u64, String>>,
    /// The members that have stopped gracefully, and have no vote.
    pub(crate) left: ArcSwap<BTreeSet<u64>>,
}

impl PeerDirectory {
    pub(crate) fn replace(&self, members: BTreeMap<u64, PeerInfo>) {
        self.pending_members
            .lock()
            .retain(|id, _| !members.contains_key(id));
        let members = Arc::new(members);
        let previous = self.members.swap(Arc::clone(&members));
        self.discovered.lock().retain(|id, _| {
            previous.get(id).map(|info| &info.cluster_addr)
                == members.get(id).map(|info| &info.cluster_addr)
        });
    }

    /// Dials node `id` at `address` from now on.
    pub(crate) fn set_discovered(&self, id: u64, address: &str) {
        if address.is_empty() || self.address(id).as_deref() == Some(address) {
            return;
        }
        tracing::info!(node = id, address, "learned the address of a node");
        let mut discovered = self.discovered.lock();
        discovered.insert(id, address.to_owned());
        if discovered.len() > MAX_DISCOVERED {
            discovered.pop_first();
        }
    }

    /// The members, and discovered nodes that may have joined while this node was stopped.
    pub(crate) fn known_nodes(&self) -> BTreeSet<u64> {
        let members = self.members.load();
        members
            .keys()
            .chain(self.discovered.lock().keys())
            .copied()
            .collect()
    }

    pub(crate) fn add_pending(&self, id: u64, info: &PeerInfo) {
        if !self.members.load().contains_key(&id) {
            self.pending_members.lock().insert(id, info.clone());
        }
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.members.load().contains_key(&id)
    }

    pub(crate) fn api_addr(&self, id: u64) -> Option<String> {
        let members = self.members.load();
        members.get(&id).map(|info| info.api_addr.clone())
    }

    pub(super) fn address(&self, id: u64) -> Option<String> {
        if let Some(address) = self.discovered.lock().get(&id) {
            return Some(address.clone());
        }
        if let Some(info) = self.members.load().get(&id) {
            return Some(info.cluster_addr.clone());
        }
        self.pending_members
            .lock()
            .get(&id)
            .map(|info| info.cluster_addr.clone())
    }
}

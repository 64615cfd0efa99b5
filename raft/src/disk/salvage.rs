//! Opens a data directory whose state is damaged and whose log is not.
//!
//! Invariants
//! - A log that is damaged, or that lacks what the state has applied, is refused: its vote could undo a write.
//! - A state that can be neither rebuilt here nor fetched from another member is refused, and its files stay.

use std::path::Path;

use super::{Stores, identity::Identity, keys::STATE_DIR, log::LogStore, state::State};
use crate::types::{
    damage::{DamageKind, damage_at_open},
    error::OpenError,
};

impl Stores {
    /// As [`Stores::reopen`], for a node that will run. A damaged state is rebuilt from the node's own snapshot and log if these are
    /// intact. Otherwise one that does not open is [withheld](State::is_withheld) until Raft has fetched another member's.
    ///
    /// # Errors
    /// Those of [`Stores::reopen`]; for a state that does not open, only if it cannot be rebuilt and there is no other member.
    pub fn reopen_or_repair(dir: &Path, identity: &Identity) -> Result<Self, OpenError> {
        let error = match Self::reopen(dir, identity) {
            Ok(stores) => {
                stores.rebuild_if_damaged();
                return Ok(stores);
            }
            Err(error) => error,
        };
        let is_elsewhere = matches!(&error, OpenError::Damaged { path, .. } if !path.starts_with(dir.join(STATE_DIR)));
        let Some(reason) = damage_at_open(&error).filter(|_| !is_elsewhere) else {
            return Err(error);
        };
        let placeholder =
            |dir: &Path, identity: &Identity| State::placeholder(dir, identity, &reason);
        let Ok(stores) = Self::open_parts(dir, identity, LogStore::reopen, placeholder) else {
            return Err(error);
        };
        stores.rebuild_if_damaged();
        if stores.state.is_withheld() && !stores.has_peers() {
            stores.close_now();
            return Err(error);
        }
        Ok(stores)
    }

    fn rebuild_if_damaged(&self) {
        let damage = self.state.damage();
        // A diverged state may have left its rows in the snapshot.
        let Some(damage) = damage.filter(|damage| damage.kind == DamageKind::State) else {
            return;
        };
        let intact_log = self.log.scrub(&mut |_| Ok(()));
        match intact_log.and_then(|()| self.state.rebuild(self.log.purged())) {
            Ok(()) => {
                tracing::warn!("{damage}; it is rebuilt from this node's own snapshot and log")
            }
            Err(error) => {
                tracing::error!(%error, "{damage}; it cannot be rebuilt from this node's own snapshot and log");
            }
        }
    }

    /// Whether the newest membership on this disk names another node.
    fn has_peers(&self) -> bool {
        let position = self.state.position().borrow().clone();
        let next = position.applied.map_or(0, |id| id.index + 1);
        self.log.last_membership(next).is_ok_and(|logged| {
            let membership = logged.as_ref().unwrap_or(position.membership.membership());
            let mut nodes = membership.nodes();
            nodes.any(|(id, _)| *id != self.identity.raft_id)
        })
    }
}

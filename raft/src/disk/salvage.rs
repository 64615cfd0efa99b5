//! Opens a data directory whose state is damaged and whose log is not.
//!
//! Invariants
//! - A log that fails its start-up checks, or that lacks entries which the state has applied, is
//!   refused: the node's vote could elect a leader that lacks an acknowledged write.
//! - A state that can be neither rebuilt here nor fetched from another member is refused, and its
//!   files stay.

use std::{io, path::Path, sync::Arc};

use super::{
    Stores,
    identity::RaftIdentity,
    keys::STATE_DIR,
    log::LogStore,
    state::{RaftState, snapshot::run_blocking_io},
};
use crate::types::{
    damage::{DamageKind, open_damage_reason},
    error::OpenError,
};

impl Stores {
    /// Like [`Stores::reopen`], for a node that will run. A damaged state is rebuilt from the
    /// node's own snapshot and log if these are intact. Otherwise a state that does not open is
    /// [withheld](RaftState::is_withheld), so that every read fails, until Raft has fetched another
    /// member's.
    ///
    /// # Errors
    /// Those of [`Stores::reopen`]; for a state that does not open, only if it cannot be rebuilt
    /// and there is no other member.
    pub fn reopen_or_repair(dir: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        let error = match Self::reopen(dir, identity) {
            Ok(stores) => {
                rebuild_if_damaged(&stores.state, &stores.log);
                return Ok(stores);
            }
            Err(error) => error,
        };

        let is_outside_state = matches!(
            &error,
            OpenError::Damaged { path, .. } if !path.starts_with(dir.join(STATE_DIR))
        );
        if is_outside_state {
            return Err(error);
        }
        let Some(reason) = open_damage_reason(&error) else {
            return Err(error);
        };

        let placeholder = |dir: &Path, identity: &RaftIdentity| {
            RaftState::open_placeholder(dir, identity, &reason)
        };
        let Ok(stores) = Self::open_log_and_state(dir, identity, LogStore::reopen, placeholder)
        else {
            return Err(error);
        };

        rebuild_if_damaged(&stores.state, &stores.log);
        if stores.state.is_withheld() && !stores.has_peers() {
            stores.close_blocking();
            return Err(error);
        }
        Ok(stores)
    }

    /// Verifies every checksum of the state, and rebuilds a damaged one from local data if
    /// possible. Call it only before Raft starts.
    pub(crate) async fn scrub_and_rebuild(&self) -> io::Result<()> {
        let state = Arc::clone(&self.state);
        let log = self.log.clone();
        run_blocking_io(move || {
            let scrubbed = state.scrub(&mut |_| Ok(()));
            if state.damage().is_none() {
                return scrubbed;
            }
            rebuild_if_damaged(&state, &log);
            Ok(())
        })
        .await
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

fn rebuild_if_damaged(state: &RaftState, log: &LogStore) {
    // A state that differs from the majority's is not rebuilt locally: the snapshot may contain the
    // same wrong data.
    let Some(damage) = state
        .damage()
        .filter(|candidate| candidate.kind == DamageKind::State)
    else {
        return;
    };
    let log_scrubbed = log.scrub(&mut |_| Ok(()));
    match log_scrubbed.and_then(|()| state.rebuild(log.last_purged())) {
        Ok(()) => tracing::warn!("{damage}; rebuilt it from this node's own snapshot and log"),
        Err(error) => {
            tracing::error!(
                %error,
                "{damage}; it cannot be rebuilt from this node's own snapshot and log"
            );
        }
    }
}

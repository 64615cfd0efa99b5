//! Detects a leader whose log contradicts the entries that this node has applied.
//!
//! Raft rules that out unless a voter's disk has lost what it acknowledged, so openraft does not
//! check it, and would continue with different data on this node.

use std::{cmp::Ordering, io};

use crate::{
    disk::{log::LogStore, state::RaftState},
    types::{LeaderId, LogId},
};

/// Stops this node permanently if one of `log_ids`, from the log of `leader`, contradicts its
/// state.
pub(super) fn check(
    log: &LogStore,
    state: &RaftState,
    leader: LeaderId,
    log_ids: impl IntoIterator<Item = LogId>,
) -> io::Result<()> {
    let Some(applied) = state.position().borrow().applied else {
        return Ok(());
    };
    let Some(entry) = log_ids
        .into_iter()
        .find(|id| !can_share_a_log(*id, applied))
    else {
        return Ok(());
    };
    // A deposed leader may have entries that were never committed.
    if leader < applied.leader_id || log.vote().is_some_and(|vote| leader < vote.leader_id) {
        return Ok(());
    }
    let reason = format!(
        "this node has applied entry {} of term {}, which contradicts entry {} of term {} in the \
         leader's log: another node's disk was rolled back, and the cluster has lost acknowledged \
         writes. Keep this data directory, which may be their only copy",
        applied.index, applied.leader_id.term, entry.index, entry.leader_id.term,
    );
    log.mark_unusable(&reason);
    Err(io::Error::other(reason))
}

/// Within one log, terms never decrease.
fn can_share_a_log(a: LogId, b: LogId) -> bool {
    match a.index.cmp(&b.index) {
        Ordering::Less => a.leader_id <= b.leader_id,
        Ordering::Equal => a.leader_id == b.leader_id,
        Ordering::Greater => a.leader_id >= b.leader_id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn entries_contradict_each_other_if_their_terms_are_out_of_order() {
        for (index, expected) in [
            (9, [true, true, false]),
            (10, [false, true, false]),
            (11, [false, true, true]),
        ] {
            let fits = |term| can_share_a_log(log_id(term, 1, index), log_id(5, 1, 10));
            assert_eq!([4, 5, 6].map(fits), expected, "{index}");
        }
    }
}

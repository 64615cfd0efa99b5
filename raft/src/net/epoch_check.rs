//! Keeps nodes of different [epochs](Epoch) apart, so that former members cannot disturb a cluster
//! that was recovered from lost quorum with a `peers.json`.
//!
//! Raft IDs are not sufficient: former members that have a quorum among themselves can give joining
//! nodes the same IDs as the recovered cluster does.
//!
//! Invariants
//! - A recovered node refuses a node of any other epoch at the handshake, before Raft exchanges a
//!   term with it.
//! - A running node in a recovered epoch never leaves it, because a later epoch may come from a
//!   separate recovery with different data. Leaving requires a `peers.json`.
//! - A node that was never recovered, such as a joining node, accepts any epoch. Only a cluster
//!   that has it as a member dials it.

use crate::types::epoch::Epoch;

/// Whether a node in `own_epoch` accepts a connection from one in `peer_epoch`. Version 0.1.0 sends
/// no epoch; after a recovery it is accepted only if it is a known member.
pub(super) fn accepts_peer_epoch(
    own_epoch: Epoch,
    peer_epoch: Option<Epoch>,
    is_known_member: bool,
) -> bool {
    match peer_epoch {
        Some(peer_epoch) => peer_epoch == own_epoch || own_epoch == Epoch::default(),
        None => own_epoch == Epoch::default() || is_known_member,
    }
}

/// The reason for refusing node `from`. `is_removed` means that it is certainly not a member.
pub(super) fn rejection_message(from: u64, is_removed: bool) -> String {
    if !is_removed {
        return format!(
            "the cluster was recovered with raft/peers.json, and node {from} has not been part of \
             it since"
        );
    }
    format!(
        "the cluster was recovered with raft/peers.json without node {from}, which must rejoin \
         with an empty data directory; keep the old one, as it may hold writes that the recovered \
         cluster lacks"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_node_accepts_only_its_own_epoch() {
        let original = Epoch::default();
        let recovered = original.next(1);
        let fork = original.next(2);
        for (own, peer, is_known, want) in [
            (original, None, false, true),
            (original, Some(original), false, true),
            (original, Some(recovered), false, true),
            (recovered, Some(recovered), false, true),
            (recovered, Some(original), true, false),
            (recovered, Some(fork), true, false),
            (fork, Some(recovered), true, false),
            (recovered, Some(fork.next(3)), true, false),
            (recovered, None, false, false),
            (recovered, None, true, true),
        ] {
            assert_eq!(
                accepts_peer_epoch(own, peer, is_known),
                want,
                "{own:?} {peer:?}"
            );
        }
    }
}

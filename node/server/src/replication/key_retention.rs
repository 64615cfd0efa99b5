//! Makes each node of a primary keep the data keys of its seal-wrapped writes until the secondaries
//! have those writes. [`unwrap`](super::primary::unwrap) uses them when the seal is lost.

use std::time::{Duration, Instant};

use strongroom_core::ports::replication::{DrConnection, DrStatus};
use strongroom_raft::next_tick;

use super::{shared::state::Replication, status};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
/// The time allowed from the creation of a data key until the commit of its last value.
const COMMIT_MARGIN: Duration = Duration::from_secs(30);

/// Runs while the node is unsealed.
pub(super) async fn run(dr: &Replication) {
    // A time, and a log index that includes all that was committed by then.
    let mut mark = (Instant::now(), 0);
    let mut next_release = Instant::now();
    loop {
        next_tick(POLL_INTERVAL).await;
        let Some(active) = dr.serving.active_core() else {
            continue;
        };
        let wrapper = &active.keys.seal_wrapper;
        let has_secondaries = active.keys.replication().activated().count() > 0;
        wrapper.retain_write_keys(has_secondaries);
        let now = Instant::now();
        if !has_secondaries || now < next_release {
            continue;
        }

        next_release = now + RELEASE_INTERVAL;
        let (marked_at, index) = mark;
        if let Some(status) = status::of_leader(dr).await
            && is_replicated(&status, index)
        {
            if let Some(until) = marked_at.checked_sub(COMMIT_MARGIN) {
                wrapper.release_write_keys(until);
            }
            mark = (now, status.last_wal);
        }
    }
}

fn is_replicated(status: &DrStatus, index: u64) -> bool {
    let mut secondaries = status.secondaries.iter();
    secondaries
        .all(|it| it.connection_status == DrConnection::Pending || it.last_remote_wal >= index)
}

#[cfg(test)]
mod tests {
    use strongroom_core::ports::replication::DrPeer;

    use super::*;

    #[test]
    fn keys_are_kept_for_the_slowest_activated_secondary() {
        let mut status = DrStatus::default();
        for state in [
            (DrConnection::Connected, 9),
            (DrConnection::Disconnected, 5),
            (DrConnection::Pending, 0),
        ] {
            let mut peer = DrPeer::default();
            (peer.connection_status, peer.last_remote_wal) = state;
            status.secondaries.push(peer);
        }
        assert!(is_replicated(&status, 5) && !is_replicated(&status, 6));
    }
}

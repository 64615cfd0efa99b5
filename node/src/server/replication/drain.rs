//! A promotion's wait for the last changes of its primary.
//!
//! Invariant: without `force`, no change of a demoted primary that can be reached is lost. The primary is asked over a new connection,
//! because the stream may be interrupted, or have the news of the demotion queued behind a backlog.

use std::time::{Duration, Instant};

use strongroom_api::ports::ClusterError;

use super::{
    dial,
    links::Uplink,
    operations::Operation,
    position::Position,
    wire::{HEARTBEAT, Point, Purpose},
};
use crate::clock;

const TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);

#[derive(PartialEq)]
enum Primary {
    Serving,
    Demoted(Point),
    Unreachable,
}

/// Whether changes may still arrive, as from the socket's buffer after the primary has crashed.
fn is_receiving(link: &Uplink, began_ms: u64, now_ms: u64) -> bool {
    // Not from before the request: this node may have been frozen.
    let waited_ms = link
        .waiting_since_ms
        .map_or(0, |since_ms| now_ms.saturating_sub(since_ms.max(began_ms)));
    link.is_connected && (link.is_demoted || Duration::from_millis(waited_ms) < 2 * HEARTBEAT)
}

impl Operation<'_> {
    async fn probe(&self) -> Primary {
        let state = self.served.keys.replication();
        let Some(upstream) = &state.upstream else {
            return Primary::Unreachable;
        };
        let (shared, running) = (self.shared, &self.running);
        let hello = dial::hello(shared, running, upstream, Purpose::Probe, state.epoch);
        // One failure is not enough: the primary may be restarting.
        let response = Box::pin(async {
            loop {
                match dial::dial(upstream, &hello).await {
                    Ok((_, welcome)) => return welcome.demotion,
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        });
        match tokio::time::timeout(PROBE_TIMEOUT, response).await {
            Ok(demotion) => demotion.map_or(Primary::Serving, Primary::Demoted),
            Err(_elapsed) => Primary::Unreachable,
        }
    }

    /// The position, once nothing more can be expected from the primary. It is final only if no write is known to be lost.
    pub(super) async fn drained_position(&self, force: bool) -> Result<Position, ClusterError> {
        let until = self.deadline.min(Instant::now() + TIMEOUT);
        let began_ms = clock::now_ms();
        let mut primary = Primary::Unreachable;
        loop {
            let position = Position::load(&self.running.raft)
                .await
                .map_err(ClusterError::Unavailable)?;
            let why =
                "this secondary has no complete copy of the data yet, so it cannot be promoted";
            let mut position = position.ok_or_else(|| ClusterError::Refused(why.to_owned()))?;
            if force || position.is_own {
                return Ok(position);
            }
            if primary == Primary::Unreachable {
                primary = self.probe().await;
            }
            let link = self.running.links.primary().clone();
            let point = &mut position.point;
            // A final point may be that of an earlier demotion, which the primary has undone since.
            let why = match &primary {
                Primary::Serving => {
                    point.is_final = false;
                    return Ok(position);
                }
                Primary::Demoted(end)
                    if (&end.timeline, end.index) != (&point.timeline, point.index) =>
                {
                    "the demoted primary has changes that this cluster lacks"
                }
                Primary::Unreachable
                    if !point.is_final && is_receiving(&link, began_ms, clock::now_ms()) =>
                {
                    "the primary's changes are still being received"
                }
                Primary::Demoted(_) | Primary::Unreachable => return Ok(position),
            };
            if Instant::now() >= until {
                let cause = match link.error.as_str() {
                    "" => String::new(),
                    error => format!(" ({error})"),
                };
                return Err(ClusterError::Refused(format!(
                    "{why}{cause}; try again, or set force=true to lose them"
                )));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_or_silent_stream_is_not_waited_for() {
        for (case, is_connected, is_demoted, waiting_since_ms, now_ms, waits) in [
            ("closed", false, false, None, 10_000, false),
            ("a slow write", true, false, None, 15_000, true),
            ("between messages", true, false, Some(14_000), 15_000, true),
            ("after a freeze", true, false, Some(1), 10_010, true),
            ("a partition", true, false, Some(1), 13_000, false),
            ("known to be demoted", true, true, Some(1), 13_000, true),
        ] {
            let link = Uplink {
                is_connected,
                is_demoted,
                waiting_since_ms,
                ..Uplink::default()
            };
            assert_eq!(is_receiving(&link, 10_000, now_ms), waits, "{case}");
        }
    }
}

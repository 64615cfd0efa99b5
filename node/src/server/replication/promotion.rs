//! Makes a secondary serve clients: as the primary, or without replication.

use std::time::{Duration, Instant};

use strongroom_api::ports::{ClusterError, replication::DrMode};

use super::{
    links::Uplink,
    operations::{Operation, authority_at, require},
    position::Position,
    takeover::RETRY_PERIOD_MS,
    wire::HEARTBEAT,
};
use crate::{
    clock,
    server::{
        keys::replication::{FormerPrimary, ReplicationState},
        rotation,
    },
};

/// How long a promotion waits for the last changes.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// Whether changes that the primary had at `began_ms` may still arrive. The news of a demotion can be queued behind them.
fn has_backlog(link: &Uplink, began_ms: u64, now_ms: u64) -> bool {
    let reached = link.reached.as_ref();
    let is_current = reached.is_some_and(|(point, at_ms)| point.time_ms.min(*at_ms) > began_ms);
    let is_silent = link.waiting_since_ms.is_some_and(|since_ms| {
        Duration::from_millis(now_ms.saturating_sub(since_ms.max(began_ms))) >= 2 * HEARTBEAT
    });
    !is_current && !is_silent && link.copied_rows.is_none()
}

impl Operation<'_> {
    /// The position, after a wait for the changes that a connected primary is still sending.
    async fn drained_position(&self, force: bool) -> Result<Position, ClusterError> {
        let until = self.deadline.min(Instant::now() + PATIENCE);
        let began_ms = clock::now_ms();
        loop {
            let position = Position::load(&self.running.raft)
                .await
                .map_err(ClusterError::Unavailable)?;
            let why =
                "this secondary has no complete copy of the data yet, so it cannot be promoted";
            let position = position.ok_or_else(|| ClusterError::Refused(why.to_owned()))?;
            let link = self.running.links.primary().clone();
            let is_late = Instant::now() >= until;
            let is_settled = is_late || !has_backlog(&link, began_ms, clock::now_ms());
            if force
                || position.point.is_final
                || !link.is_connected
                || (is_settled && !link.is_demoted)
            {
                return Ok(position);
            } else if is_late {
                let why = "the demoted primary's last changes are still being received; try again, or set force=true to lose them";
                return Err(ClusterError::Refused(why.to_owned()));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
    ) -> Result<Vec<String>, ClusterError> {
        require(&self.served.keys.replication(), DrMode::Secondary)
            .map_err(ClusterError::Refused)?;
        let before = self.drained_position(force).await?;
        self.change(DrMode::Secondary, |state, keyring| {
            if state.superseded_by > 0 && !force {
                let why = "another cluster has been promoted, and has writes that this one lacks; use update-primary to follow it, or set \
                    force=true";
                return Err(why.into());
            }
            let former = state.upstream.take().map(|upstream| FormerPrimary {
                upstream,
                until_ms: clock::now_ms().saturating_add(RETRY_PERIOD_MS),
            });
            *state = ReplicationState {
                mode: DrMode::Primary,
                set_id: std::mem::take(&mut state.set_id),
                epoch: state.epoch.max(state.superseded_by).saturating_add(1),
                authority: Some(authority_at(state, cluster_addr)?),
                former: former.or(state.former.take()),
                ..ReplicationState::default()
            };
            rotation::add_term(&self.served, keyring)?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("this cluster was promoted to the DR primary");
        // More changes may have been stored before the promotion. A failed read must not suppress the warning.
        let latest = Position::load(&self.running.raft).await;
        let point = latest.ok().flatten().unwrap_or(before).point;
        if point.is_final {
            return Ok(Vec::new());
        }
        Ok(vec![format!(
            "the former primary was not demoted first: its writes and revocations after its log index {} are lost, and it may serve \
             clients until this cluster reaches it",
            point.index
        )])
    }

    pub(crate) async fn disable_secondary(&self) -> Result<Vec<String>, ClusterError> {
        self.change(DrMode::Secondary, |state, keyring| {
            *state = ReplicationState::default();
            rotation::add_term(&self.served, keyring)?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("disabled DR replication; this cluster serves the data that it has");
        let warning = "this cluster now expires leases and rotates credentials by itself; if its primary still runs, both change the same \
            external systems";
        Ok(vec![warning.to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::replication::wire::Point;

    const BEGAN: u64 = 100_000;

    fn link(time_ms: u64, at_ms: u64, waiting_since_ms: Option<u64>) -> Uplink {
        let point = Point {
            time_ms,
            ..Point::default()
        };
        Uplink {
            reached: Some((point, at_ms)),
            heard_ms: at_ms,
            waiting_since_ms,
            ..Uplink::default()
        }
    }

    #[test]
    fn a_promotion_waits_for_queued_changes() {
        for (case, link, waits) in [
            ("an old message", link(BEGAN - 1, BEGAN + 10, None), true),
            ("a slow write", link(BEGAN - 1, BEGAN - 1, None), true),
            ("a clock ahead", link(BEGAN + 900, BEGAN - 1, None), true),
            ("a new message", link(BEGAN + 1, BEGAN + 10, None), false),
            ("a pause", link(1, 1, Some(BEGAN + 4000)), true),
            ("a partition", link(1, 1, Some(BEGAN + 3000)), false),
        ] {
            assert_eq!(has_backlog(&link, BEGAN, BEGAN + 5000), waits, "{case}");
        }
        // This node may have been frozen, with messages in its socket.
        assert!(has_backlog(&link(1, 1, Some(1)), BEGAN, BEGAN + 10));
    }
}

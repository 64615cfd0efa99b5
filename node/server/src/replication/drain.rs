//! A promotion's wait for the last changes of its primary, which first steps aside if it serves
//! clients.
//!
//! [`verdict`](super::verdict) decides each step. If the wait fails after the primary has stepped
//! aside, the primary is asked to resume.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::clock;
use strongroom_core::ports::{ClusterError, replication::DrMode};
use strongroom_kit::Feature;

use super::{
    operations::{Operation, require},
    position::{self, Position},
    probe::{PAUSE, PROBE_TIMEOUT, Primary},
    state_change::served,
    verdict::{Obstacle, Situation, Step},
    wire::{Point, Purpose},
};
use crate::keys::{core_parameters::error_text, replication::ReplicationState};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Once the primary has been asked to step aside: its backlog may have taken [`TIMEOUT`] to build
/// up.
const DISPLACED_TIMEOUT: Duration = Duration::from_secs(20);
/// Ends the message of a refusal.
const NO_SERVICE: &str = ". The primary was asked to step aside, so neither cluster may be serving clients. To undo that without a loss, \
    promote the former primary with force=true";

impl Operation {
    pub(super) async fn position(&self) -> Result<Position, ClusterError> {
        let position = Position::load(&self.dr.cluster.raft).await;
        let why = "this secondary has no complete copy of the data yet, so it cannot be promoted";
        position
            .map_err(ClusterError::Unavailable)?
            .ok_or_else(|| ClusterError::Refused(why.to_owned()))
    }

    /// The position, once nothing more can be expected from the primary. It is final only if no
    /// write is known to be lost.
    pub(super) async fn drain(&self) -> Result<Point, ClusterError> {
        let began_ms = clock::now_ms();
        let mut until = self.end_of_wait(TIMEOUT);
        let (mut primary, mut has_displaced) = (Primary::Unreachable, false);
        loop {
            let (state, point) = (self.state(until).await?, self.position().await?.point);
            let response = self
                .ask(&state, Purpose::Probe, &point, PROBE_TIMEOUT)
                .await;
            // A demoted primary that is restarting is waited for.
            if !matches!(
                (&primary, &response),
                (Primary::Demoted(_), Primary::Unreachable)
            ) {
                primary = response;
            }
            // Before the position, which must include what the link has stored.
            let link = self.dr.links.primary().clone();
            let (state, position) = (self.state(until).await?, self.position().await?);
            let situation = Situation {
                primary: &primary,
                position: &position.point,
                link: &link,
                is_superseded: position::is_superseded(
                    &self.dr.cluster.raft,
                    &state,
                    Some(&position),
                ),
                began_ms,
                now_ms: clock::now_ms(),
            };
            let point = &position.point;
            let obstacle = match situation.next_step() {
                Step::Promote => return Ok(position.point),
                Step::Refuse(obstacle) => {
                    let service = if has_displaced { NO_SERVICE } else { "" };
                    return Err(ClusterError::Refused(obstacle.refusal("", service)));
                }
                Step::Wait(obstacle) => obstacle,
                Step::Displace => {
                    if !std::mem::replace(&mut has_displaced, true) {
                        tracing::warn!("asking the DR primary to stop serving clients");
                        until = self.end_of_wait(DISPLACED_TIMEOUT);
                    }
                    match self.ask(&state, Purpose::Promoted, point, TIMEOUT).await {
                        Primary::Refusing(why) | Primary::Failing(why) => {
                            Obstacle::PrimaryFailing(why)
                        }
                        // The next probe shows the result.
                        Primary::Serving | Primary::Demoted(_) | Primary::Unreachable => {
                            Obstacle::NotDrained
                        }
                    }
                }
            };
            if Instant::now() < until {
                tokio::time::sleep(PAUSE).await;
            } else if has_displaced {
                return self.restore_service(&obstacle, &link.error).await;
            } else {
                return Err(ClusterError::Refused(obstacle.refusal(&link.error, "")));
            }
        }
    }

    /// Ends a wait that has failed after the primary was asked to step aside. `Ok`: the primary is
    /// lost, so this cluster takes over.
    async fn restore_service(
        &self,
        obstacle: &Obstacle,
        last_error: &str,
    ) -> Result<Point, ClusterError> {
        let state = self.state(self.deadline).await?;
        let point = self.position().await?.point;
        let level = self.dr.key_store.bundle.load().config.level();
        let mut may_have_resumed = false;
        if level >= Feature::ReplicationGuards.level() {
            let response = self.ask(&state, Purpose::Resume, &point, TIMEOUT).await;
            may_have_resumed = !matches!(response, Primary::Unreachable);
        }
        let service = match self
            .ask(&state, Purpose::Probe, &point, PROBE_TIMEOUT)
            .await
        {
            Primary::Unreachable if may_have_resumed => {
                ". The primary was asked to serve clients again, and has not responded since; check its status"
            }
            Primary::Unreachable => {
                return Ok(Point {
                    is_final: false,
                    ..point
                });
            }
            Primary::Serving | Primary::Refusing(_) => ". The primary serves clients",
            Primary::Demoted(_) | Primary::Failing(_) => NO_SERVICE,
        };
        Err(ClusterError::Refused(obstacle.refusal(last_error, service)))
    }

    /// Leaves half of the request's time for what follows the wait.
    pub(super) fn end_of_wait(&self, limit: Duration) -> Instant {
        let now = Instant::now();
        now + limit.min(self.deadline.saturating_duration_since(now) / 2)
    }

    /// The current state, while this node leads a secondary. Waits `until` then for the keys of a
    /// full copy that has just ended.
    async fn state(&self, until: Instant) -> Result<Arc<ReplicationState>, ClusterError> {
        let leads = || self.dr.cluster.raft.role().is_ready_leader;
        while leads() && self.dr.serving.active_core().is_none() && Instant::now() < until {
            tokio::time::sleep(PAUSE).await;
        }
        if !leads() {
            return Err(ClusterError::NotLeader);
        }
        let served = served(&self.dr.serving).map_err(ClusterError::Unavailable)?;
        let caught_up = served.keys.catch_up().await;
        caught_up.map_err(|error| ClusterError::Unavailable(error_text(error)))?;
        let state = served.keys.replication();
        require(&state, DrMode::Secondary).map_err(ClusterError::Refused)?;
        Ok(state)
    }
}

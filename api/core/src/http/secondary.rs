//! Admission on a node that takes its cluster for a DR secondary. The pipeline decides again: see [`secondary`].
//!
//! Invariant: before a request is refused, the node asks the leader whether the cluster has been promoted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Server,
    admit::{Admitted, Asks, Room},
    limits::TOO_MANY_UNAUTHENTICATED,
};
use crate::{
    dispatch::secondary::{self, Access},
    message::error::ApiError,
    ports::Role,
    state::core::Core,
};

/// How long the leader is waited for before this node's own state decides.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the newest state says about a request.
enum Finding {
    Promoted,
    Operator,
    Unauthenticated,
}

impl Server {
    /// `None`: the request is admitted as on any other cluster.
    pub(super) async fn admit_to_secondary(
        &self,
        core: &Arc<Core>,
        asks: &Asks<'_>,
        until: Instant,
    ) -> Result<Option<Admitted<'_>>, ApiError> {
        let token = match secondary::access(asks.operation, asks.path) {
            Access::Anybody => return Ok(None),
            Access::Operator => asks.token.map(|token| token.as_str()),
            Access::Nobody => {
                return match self.find(core, asks, None, until).await? {
                    Finding::Promoted => Ok(None),
                    Finding::Operator | Finding::Unauthenticated => Err(secondary::disabled()),
                };
            }
        };
        // Refused clients must not crowd out the operator who promotes the cluster.
        let is_known = token.is_some_and(|token| secondary::is_operation_token(&*self.node, token));
        let finding = if is_known {
            Finding::Operator
        } else {
            self.find(core, asks, token, until).await?
        };
        let limits = &self.settings.limits;
        let room = match finding {
            Finding::Promoted => return Ok(None),
            Finding::Operator => {
                asks.connection.is_trusted();
                Room::Known(limits.pool(self.from_follower).enter()?)
            }
            // Its token may be in the body.
            Finding::Unauthenticated => {
                Room::Unauthenticated(limits.unauthenticated(asks.client.ip(), true)?)
            }
        };
        Ok(Some(Admitted {
            core: Some(Arc::clone(core)),
            caller: None,
            room,
            held: true,
        }))
    }

    async fn find(
        &self,
        core: &Core,
        asks: &Asks<'_>,
        token: Option<&str>,
        until: Instant,
    ) -> Result<Finding, ApiError> {
        let (storage, client) = (core.storage(), asks.client.ip());
        let place = self.settings.limits.unauthenticated(client, false)?;
        let finding = place.hold(async {
            if self.node.role() != Role::NoLeader {
                let deadline = until.min(Instant::now() + LEADER_TIMEOUT);
                drop(storage.linearize(deadline).await);
            }
            storage.barrier().catch_up().await?;
            if !storage.barrier().dr_role().is_secondary() {
                return Ok(Finding::Promoted);
            }
            let operator = match token {
                Some(token) => secondary::operator(&*self.node, core, token, client).await?,
                None => None,
            };
            Ok::<_, ApiError>(operator.map_or(Finding::Unauthenticated, |_| Finding::Operator))
        });
        finding.await.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }
}

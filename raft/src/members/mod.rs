//! Membership changes, autopilot and leadership transfer.

pub(crate) mod autopilot;
pub(crate) mod candidacy;
pub(crate) mod failure_detector;
pub(crate) mod plan;
pub(crate) mod reconcile;
mod record;
pub(crate) mod transfer;
mod vote_transfer;

use std::sync::Arc;

use tokio::sync::Notify;

use self::{autopilot::AutopilotTracker, plan::AutopilotView};
use crate::{
    health::{drain::TransferDrain, vitals::RaftVitals},
    net::cluster::ClusterHandle,
};

/// The shared state on which membership decisions are based. Clones share it.
#[derive(Clone)]
pub(crate) struct MembershipManager {
    pub(crate) cluster: ClusterHandle,
    pub(crate) vitals: Arc<RaftVitals>,
    pub(crate) drain: TransferDrain,
    /// Autopilot's state between polls.
    pub(crate) tracker: Arc<AutopilotTracker>,
    /// Makes the leader poll the members' health now.
    pub(crate) poll_wakeup: Arc<Notify>,
    /// Makes autopilot execute its next action now.
    pub(crate) autopilot_wakeup: Arc<Notify>,
}

impl MembershipManager {
    /// The cluster as autopilot sees it; `None` unless this node is the leader.
    pub(crate) fn view(&self) -> Option<AutopilotView> {
        self.cluster
            .metrics(|metrics| self.tracker.view(metrics, self.cluster.timing))
    }
}

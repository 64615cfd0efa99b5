//! Finds the registered plugins that this node cannot run, and keeps leadership on a node that can.
//!
//! Their number is the node's penalty in Raft, so planned transfers prefer other nodes. Elections
//! ignore it, because a missing plugin must not prolong an outage of all mounts. A leader that lacks
//! a plugin then transfers leadership itself.
//!
//! Invariants
//! - The successor has just shown that it can run every plugin that this node can, and another one.
//!   So leadership stays where it is if no node has a plugin, or if nodes lack different ones.
//! - A failed start is only reported. Followers start no plugin, so none is known to do better.
//! - The successor has no fault for which it would transfer leadership back.
//! - Without `plugin_directory` and with an empty catalog, only a write wakes the task.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{ConditionSeverity, Conditions};
use strongroom_kit::backoff::Backoff;
use strongroom_raft::TransferError;
use tokio::{sync::Mutex, time::timeout};

use super::{seal_failover::SealFailoverState, transfer};
use crate::{
    handles::{NodeClusterHandle, ServingHandle},
    net::member_call::{self, MemberCall},
};

/// Returns the plugins that the member cannot run, or `None` if it should not lead.
pub(crate) const CALL: MemberCall<(), Option<Vec<String>>> = MemberCall::new("unavailable-plugins");
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The manual states this interval.
const INTERVAL: Duration = Duration::from_secs(10);
/// Just after an election, the other voters may not be ready to take over yet.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long `sys/check` waits for a current result.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(1500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The reason that a plugin cannot run, by the plugin's label.
type Causes = BTreeMap<String, String>;

pub(crate) struct PluginAvailability {
    cluster: Arc<NodeClusterHandle>,
    serving: Arc<ServingHandle>,
    unavailable: ArcSwap<Causes>,
    /// Held by the examination in flight, so that a file system that hangs is not called again.
    turn: Mutex<()>,
}

impl PluginAvailability {
    pub(crate) fn new(cluster: Arc<NodeClusterHandle>, serving: Arc<ServingHandle>) -> Self {
        Self {
            cluster,
            serving,
            unavailable: ArcSwap::default(),
            turn: Mutex::default(),
        }
    }

    /// Each plugin that was unavailable when it was last examined, or that fails to start, with the
    /// cause.
    pub(crate) fn problems(&self) -> Vec<String> {
        let core = self.serving.core();
        let host = core.as_ref().and_then(|core| core.plugin_host());
        let mut causes = host.map(|host| host.start_failures()).unwrap_or_default();
        causes.extend(Causes::clone(&self.unavailable.load()));
        let problems = causes.iter();
        problems
            .map(|(label, cause)| format!("{label}: {cause}"))
            .collect()
    }

    /// Updates [`Self::problems`], unless that takes long.
    pub(crate) async fn refresh(&self) {
        drop(timeout(REFRESH_TIMEOUT, self.examine()).await);
    }

    /// Handles [`CALL`].
    pub(crate) async fn respond(
        &self,
        conditions: Conditions,
        seal: &SealFailoverState,
    ) -> Option<Vec<String>> {
        let is_impaired = conditions.severity() >= Some(ConditionSeverity::Error);
        if is_impaired || seal.is_lost() || !self.cluster.raft.is_fit_to_lead() {
            return None;
        }
        Some(self.examine().await?.keys().cloned().collect())
    }

    /// Keeps the result current, and acts on it while this node leads.
    pub(super) async fn run(&self, has_directory: bool) -> ! {
        let raft = &self.cluster.raft;
        let mut role = raft.watch();
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, INTERVAL);
        loop {
            let applied = raft.state().applied();
            let is_leader = role.borrow_and_update().is_ready_leader;
            let unavailable = self.examine().await;
            let delay = match &unavailable {
                Some(lacking) if is_leader && !lacking.is_empty() => {
                    self.fail_over(lacking).await;
                    backoff.next_delay()
                }
                Some(_) | None => {
                    backoff = Backoff::new(MIN_RETRY_DELAY, INTERVAL);
                    INTERVAL
                }
            };
            tokio::select! {
                Ok(()) = role.changed() => {}
                () = tokio::time::sleep(delay) => {}
            }
            if !has_directory && unavailable.is_some_and(|lacking| lacking.is_empty()) {
                // A timeout only triggers the next examination.
                let _ = raft
                    .wait_applied(applied + 1, Instant::now() + IDLE_TIMEOUT)
                    .await;
            }
        }
    }

    /// Checks every registered plugin. If the catalog cannot be read, the last result stands.
    async fn examine(&self) -> Option<Arc<Causes>> {
        let _turn = self.turn.lock().await;
        let core = self.serving.core()?;
        let found = Box::pin(core.unavailable_plugins()).await.ok()?;
        let causes = found.iter();
        let causes = causes.map(|(entry, error)| (entry.label(), error.to_string()));
        let causes: Arc<Causes> = Arc::new(causes.collect());

        let previous = self.unavailable.swap(Arc::clone(&causes));
        for (plugin, cause) in causes.iter().filter(|it| previous.get(it.0) != Some(it.1)) {
            tracing::warn!(plugin, "this node cannot run a registered plugin: {cause}");
        }
        let penalty = u32::try_from(causes.len()).unwrap_or(u32::MAX);
        self.cluster.raft.set_leader_penalty(penalty);
        Some(causes)
    }

    async fn fail_over(&self, lacking: &Causes) {
        let cluster = &*self.cluster;
        let check = |member| async move {
            let deadline = Instant::now() + CALL_TIMEOUT;
            let theirs = member_call::send(&cluster.forwarder, member, &CALL, &(), deadline).await;
            matches!(theirs, Ok(Some(theirs)) if lacks_less(&theirs, lacking))
        };
        let on_failure = |to: String, error: TransferError| {
            let error = format_chain(&error);
            tracing::warn!(to, %error, "this node lacks a plugin, and transferring leadership failed");
        };
        // Check all candidates in parallel, so that a member that is down delays nothing.
        let candidates = transfer::candidates(cluster);
        let concurrency = candidates.len().max(1);
        let transfer =
            transfer::to_first_eligible(&cluster.raft, candidates, concurrency, check, on_failure);
        if let Some(to) = transfer.await {
            tracing::info!(to, "this node lacks a plugin; transferred leadership");
        }
    }
}

/// Whether `theirs` is a proper subset of the plugins in `ours`.
fn lacks_less(theirs: &[String], ours: &Causes) -> bool {
    theirs.len() < ours.len() && theirs.iter().all(|label| ours.contains_key(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_gains_a_plugin_and_loses_none() {
        for (ours, theirs, expected) in [
            ("a", "", true),
            ("ab", "b", true),
            ("a", "a", false),
            ("a", "b", false),
            ("ab", "c", false),
            ("a", "ab", false),
        ] {
            let labels: Vec<_> = theirs.chars().map(String::from).collect();
            let causes = ours.chars().map(|label| (label.into(), String::new()));
            assert_eq!(
                lacks_less(&labels, &causes.collect()),
                expected,
                "{ours} {theirs}"
            );
        }
    }
}

//! DR replication to a cluster with its own seal: starts and stops the tasks that the cluster's
//! state calls for.
//!
//! A secondary's leader ([`follow`]) connects to its primary's leader ([`source`]), which sends
//! barrier ciphertext without seal wrap ([`protocol::rows`]). [`operations`] change the
//! [state](crate::keys::replication). [`verification`] compares the data of the two clusters. Every
//! decision about the cluster's role is made in [`strongroom_dr`], and stored by [`shared::transition`].
//!
//! Invariants
//! - A secondary's replicated values equal the primary's at its [`protocol::position`], which is written in
//!   the same command.
//! - Every command of a secondary is conditional on its keyring, so no replicated change is applied
//!   after a promotion.
//! - A primary waits for a secondary only when it starts or was absent: see [`fence`].
//!   Changes of [`synchronous`] mounts wait too.

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod key_retention;
pub(crate) mod primary;
mod protocol;
pub(crate) mod rotation_guard;
pub(crate) mod secondary;
pub(crate) mod shared;
pub(crate) mod status;

use std::{sync::Arc, time::Duration};

use strongroom_raft::{GuestProtocol, PeerStream, Raft, next_tick};
use tokio::{sync::mpsc, task::JoinSet};
use tracing::Instrument as _;

use self::{
    primary::{lag, source, synchronous},
    protocol::{credentials, error, wire},
    secondary::{follow, operation_tokens, readiness},
    shared::{
        fence, measure, operations, reverse_link, state::Replication, takeover, verification,
    },
};
use crate::{
    keys::replication::{ReplicationState, Upstream},
    log_hold::ChangeStreamConsumer,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Authenticated connections that are served at once. Four per secondary leave room for its old and
/// new sessions to overlap, and for its probes and reports, which connect separately.
const MAX_SESSIONS: usize = 4 * operations::MAX_SECONDARIES;

/// A task that calls a primary or a former primary, and restarts when the certificate for that
/// primary changes. Dropping it stops the task.
#[derive(Default)]
struct UpstreamTask {
    certificate: Option<String>,
    task: JoinSet<()>,
}

impl UpstreamTask {
    fn reconcile<F>(&mut self, wanted: Option<&Upstream>, start: impl FnOnce(Upstream) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        reap(&mut self.task);
        if self.certificate.as_ref() == wanted.map(|upstream| &upstream.certificate) {
            return;
        }
        *self = Self::default();
        if let Some(upstream) = wanted {
            self.certificate = Some(upstream.certificate.clone());
            self.task
                .spawn(Box::pin(start(upstream.clone())).in_current_span());
        }
    }
}

/// Removes the tasks that have ended, and propagates a panic.
fn reap(tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.try_join_next() {
        if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
            std::panic::resume_unwind(panic);
        }
    }
}

/// Runs while the node is unsealed.
pub(crate) async fn run(dr: Arc<Replication>) {
    measure::describe();
    let (dr_connections, incoming) = mpsc::channel(MAX_SESSIONS);
    tokio::join!(
        accept(&dr, incoming),
        supervise(&dr, &dr_connections),
        observe(&dr),
        Box::pin(synchronous::run(&dr)),
        Box::pin(readiness::run(&dr)),
        Box::pin(key_retention::run(&dr)),
        Box::pin(fence::run(&dr)),
        operation_tokens::expire(&dr)
    );
}

async fn accept(dr: &Arc<Replication>, mut incoming: mpsc::Receiver<PeerStream>) {
    let mut sessions = JoinSet::new();
    while let Some(stream) = incoming.recv().await {
        reap(&mut sessions);
        if sessions.len() < MAX_SESSIONS {
            let session = source::serve(Arc::clone(dr), stream);
            sessions.spawn(Box::pin(session).in_current_span());
        }
    }
}

async fn supervise(dr: &Arc<Replication>, dr_connections: &mpsc::Sender<PeerStream>) {
    let mut follower = UpstreamTask::default();
    let mut former_primary_caller = UpstreamTask::default();
    let mut accepted_ca = None;
    loop {
        // Wait for the interval or a change of the replication state, whichever comes first.
        let _ = tokio::time::timeout_at(
            next_tick(POLL_INTERVAL).deadline(),
            dr.links.changed.notified(),
        )
        .await;
        let is_leader = dr.cluster.raft.role().is_ready_leader;
        let state = match dr.serving.active_core() {
            Some(active) => active.keys.replication(),
            // A full copy has just replaced the data; leave the tasks running until its keyring is
            // decrypted.
            None if is_leader => continue,
            None => Arc::default(),
        };
        listen(&dr.cluster.raft, &state, dr_connections, &mut accepted_ca);

        let primary = if is_leader {
            state.upstream.as_ref()
        } else {
            None
        };
        follower.reconcile(primary, |upstream| follow::run(Arc::clone(dr), upstream));

        let must_call_former_primary = is_leader && state.role().call_to_former_primary().is_some();
        let former = if must_call_former_primary {
            state.former.as_ref()
        } else {
            None
        };
        former_primary_caller.reconcile(former.map(|former| &former.upstream), |upstream| {
            takeover::call_former_primary(Arc::clone(dr), upstream)
        });
    }
}

/// Sets which non-members the cluster port accepts (its *guest protocol*). A cluster with a
/// replication CA accepts the secondaries that this CA has certified. Otherwise, a secondary
/// accepts its primary's [reachability test](reverse_link), and any other cluster accepts nobody.
///
/// `current` is the certificate that the previous call of this function used; nothing is done while
/// it stays the same.
fn listen(
    raft: &Raft,
    state: &ReplicationState,
    dr_connections: &mpsc::Sender<PeerStream>,
    current: &mut Option<String>,
) {
    let authority = state.authority.as_ref();
    let upstream = state.upstream.as_ref();
    let wanted = authority.map(|authority| &authority.ca_certificate);
    let wanted = wanted.or(upstream.map(|upstream| &upstream.certificate));
    if current.as_ref() == wanted {
        return;
    }
    *current = wanted.cloned();
    let (alpn, tls) = match (authority, upstream) {
        (Some(authority), _) => (wire::ALPN, credentials::server_tls(authority)),
        // `source::serve` closes the connection, which has no client certificate.
        (None, Some(upstream)) => (
            reverse_link::ALPN,
            reverse_link::server_tls(upstream).map_err(error::internal),
        ),
        (None, None) => return raft.set_guest_protocol(None),
    };
    let tls =
        tls.inspect_err(|error| tracing::error!(%error, "DR peers cannot connect to this node"));
    raft.set_guest_protocol(
        tls.ok()
            .map(|tls| GuestProtocol::new(alpn, tls, dr_connections.clone())),
    );
}

/// Keeps the log hold, the lag and the metrics current.
async fn observe(dr: &Replication) {
    let mut was_held = false;
    loop {
        next_tick(POLL_INTERVAL).await;
        let Some(active) = dr.serving.active_core() else {
            continue;
        };
        synchronous::record_metrics(&active).await;
        match Box::pin(lag::update(dr, &active)).await {
            Ok(held) => dr
                .log_hold
                .set(&dr.cluster.raft, ChangeStreamConsumer::Replication, held),
            Err(error) => tracing::debug!(%error, "reading the secondaries' positions failed"),
        }
        if let Ok(report) = status::report(dr, &active).await {
            let reports = verification::reports(dr, &active.keys.replication());
            let verified_ms = reports.iter().map(|(_, report)| report.verified_ms).min();
            let is_leader = dr.cluster.raft.role().is_ready_leader;
            let hold = report.status.rotations_postponed.as_deref();
            if is_leader && was_held != hold.is_some() {
                was_held = hold.is_some();
                rotation_guard::log_change(hold);
            }
            measure::record(
                &report.status,
                report.lacks_promotable_copy,
                verified_ms.unwrap_or_default(),
                is_leader,
            );
        }
    }
}

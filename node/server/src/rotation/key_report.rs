//! What a member reports about seal keys when it is asked: its configuration, its disk, its snapshots.
//!
//! Invariants
//! - A report is made after it was requested and is never stored, so none describes an earlier configuration of a node.
//! - Every member has an entry in a survey, with the reason if it has no report.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{join, join_all, join3};
use serde::{Deserialize, Serialize};
use strongroom_core::snapshot_auto;
use strongroom_raft::RaftMemberStatus;
use strongroom_seal::{
    config::SealKey,
    hsm::Hsm,
    physical::{ConfiguredKey, PhysicalKeyName},
};
use tokio::sync::Mutex;

use crate::{
    backup::{continuous::needs::RetainedChains, retained::RetainedSnapshot, state::Snapshots},
    cluster::staging::RestoreCoordinator,
    handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle},
    keys::{bundle::SealBundle, core_rows::error_text, trial},
    net::member_call::{self, MemberCallError},
};

/// The name of the call between members.
pub(crate) const CALL_NAME: &str = "seal-keys";
/// For a report that needs neither the HSM nor snapshots.
const BASIC_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// For a member to catch up, and then for each part of its [`KeyReportDetails`].
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const DETAILS_TIMEOUT: Duration = Duration::from_secs(3);
/// For a member's HSM or transit server to open keys.
const PROOF_TIMEOUT: Duration = Duration::from_secs(15);

/// What a member is asked for besides its configuration and its disk.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyReportQuery {
    /// Parts of seal keys that it must open as it would at a start.
    pub(super) prove: Vec<SealKey>,
    /// Asks for [`KeyReportDetails`], once this log index is applied.
    pub(super) details_at: Option<u64>,
}

/// A member's response.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyReport {
    pub(super) configured: Vec<ConfiguredKey>,
    /// `None`: `seal.json` cannot be read.
    pub(super) stored: Option<SealFileKeys>,
    /// Why a key of [`KeyReportQuery::prove`] does not open.
    pub(super) unproven: Option<String>,
    pub(super) details: Option<KeyReportDetails>,
}

/// What `seal.json` holds. After a crash the state can be older than that file, so the file is what a node is sure to have.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SealFileKeys {
    pub(super) index: u64,
    pub(super) restores: u64,
    /// The keys that unseal it.
    pub(super) keys: Vec<PhysicalKeyName>,
}

/// What only matters for destroying a key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KeyReportDetails {
    /// Whether it had applied the requested index. Otherwise its own copy of the data may still need an old key.
    pub(super) has_caught_up: bool,
    /// Why it could not unseal itself now.
    pub(super) unseal_error: Option<String>,
    pub(super) is_restoring: bool,
    /// The log index at which a scheduled snapshot that is still being written was started.
    pub(super) writing_since: Option<u64>,
    pub(super) snapshots: Vec<RetainedSnapshot>,
    /// Why `snapshots` is unknown.
    pub(super) snapshots_error: Option<String>,
    /// The chains of continuous backups, oldest first.
    #[serde(default)]
    pub(super) backups: Vec<RetainedSnapshot>,
    /// Changes after this log index may still be added to them.
    #[serde(default)]
    pub(super) backups_through: Option<u64>,
    /// Why `backups` is unknown.
    #[serde(default)]
    pub(super) backups_error: Option<String>,
}

/// One member of a survey.
pub(super) struct MemberKeyReport {
    pub(super) name: String,
    pub(super) report: Result<KeyReport, MemberCallError>,
}

impl KeyReportQuery {
    fn timeout(&self) -> Duration {
        if !self.prove.is_empty() {
            BASIC_REPORT_TIMEOUT + PROOF_TIMEOUT
        } else if self.details_at.is_some() {
            BASIC_REPORT_TIMEOUT + CATCH_UP_TIMEOUT + DETAILS_TIMEOUT
        } else {
            BASIC_REPORT_TIMEOUT
        }
    }
}

/// Asks all members at once, this node included.
pub(super) async fn collect_reports(
    reporter: &KeyReporter,
    query: &KeyReportQuery,
) -> Vec<MemberKeyReport> {
    let deadline = Instant::now() + query.timeout();
    let members = reporter.cluster.raft.status().members.into_iter();
    join_all(members.map(|member| request_report(reporter, member, query, deadline))).await
}

async fn request_report(
    reporter: &KeyReporter,
    member: RaftMemberStatus,
    query: &KeyReportQuery,
    deadline: Instant,
) -> MemberKeyReport {
    let report = if member.raft_id == reporter.cluster.raft_id {
        let report = local_report(reporter, query.clone()).await;
        report.map_err(MemberCallError::Failed)
    } else {
        member_call::call(
            &reporter.cluster.forwarder,
            member.raft_id,
            CALL_NAME,
            query,
            deadline,
        )
        .await
    };
    MemberKeyReport {
        name: member.info.name,
        report,
    }
}

/// Has another member's seal open `part` now. If it does, returns the log index of the keys on that member's disk, or 0.
pub(crate) async fn prove_on_member(
    cluster: &NodeClusterHandle,
    member: u64,
    part: &SealKey,
    deadline: Instant,
) -> Option<u64> {
    let query = KeyReportQuery {
        prove: vec![part.clone()],
        details_at: None,
    };
    let report = member_call::call(&cluster.forwarder, member, CALL_NAME, &query, deadline).await;
    let report: KeyReport = report.ok()?;
    let index = report.stored.map_or(0, |stored| stored.index);
    report.unproven.is_none().then_some(index)
}

/// Makes this node's report, and asks the other members for theirs.
pub(crate) struct KeyReporter {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) restorer: Arc<RestoreCoordinator>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) chains: RetainedChains,
    pub(crate) basic_reports: BasicReportCache,
}

/// The last brief survey, and when it began. One runs at a time, because unauthenticated requests cause them.
#[derive(Default)]
pub(crate) struct BasicReportCache(Mutex<Option<(Instant, Arc<[MemberKeyReport]>)>>);

impl KeyReporter {
    /// A brief survey that began after this call.
    pub(super) async fn collect_basic_reports(&self) -> Arc<[MemberKeyReport]> {
        let requested_at = Instant::now();
        let mut last = self.basic_reports.0.lock().await;
        if let Some((_, members)) = last.as_ref().filter(|(started, _)| *started > requested_at) {
            return Arc::clone(members);
        }
        let started = Instant::now();
        let members: Arc<[MemberKeyReport]> = collect_reports(self, &KeyReportQuery::default())
            .await
            .into();
        *last = Some((started, Arc::clone(&members)));
        members
    }
}

/// This node's report.
pub(crate) async fn local_report(
    reporter: &KeyReporter,
    query: KeyReportQuery,
) -> Result<KeyReport, String> {
    let unproven =
        match tokio::time::timeout(PROOF_TIMEOUT, prove_parts(&reporter.host.hsm, &query.prove))
            .await
        {
            Ok(proved) => proved.err(),
            Err(_elapsed) => Some("its seal did not respond in time".to_owned()),
        };
    let details = match query.details_at {
        Some(index) => Some(collect_details(reporter, index).await),
        None => None,
    };
    Ok(KeyReport {
        configured: reporter.host.hsm.configured_keys(),
        stored: stored_keys(reporter),
        unproven,
        details,
    })
}

async fn prove_parts(hsm: &Hsm, parts: &[SealKey]) -> Result<(), String> {
    for part in parts {
        hsm.prove_part(part).await.map_err(error_text)?;
    }
    Ok(())
}

/// Reads `seal.json`, and first rewrites it if a crash or a full disk has left it behind the keys in use.
fn stored_keys(reporter: &KeyReporter) -> Option<SealFileKeys> {
    let dir = &reporter.host.config.storage.path;
    let mut stored = SealBundle::load(dir).ok().flatten();
    let is_behind = |stored: &Option<SealBundle>| {
        let in_use = reporter.key_store.bundle.load().index;
        stored.as_ref().is_none_or(|stored| stored.index < in_use)
    };
    // Whoever else writes the file holds the turn, or runs while the node does not serve.
    if is_behind(&stored)
        && let Ok(_guard) = reporter.key_store.update_lock.try_lock()
        && reporter.serving.active_core().is_some()
    {
        let in_use = reporter.key_store.bundle.load_full();
        if in_use.save(dir).is_ok() {
            stored = Some(SealBundle::clone(&in_use));
        }
    }
    stored.map(|stored| SealFileKeys {
        index: stored.index,
        restores: stored.restores,
        keys: stored.config.active_keys(),
    })
}

async fn collect_details(reporter: &KeyReporter, index: u64) -> KeyReportDetails {
    let applied = reporter
        .cluster
        .raft
        .wait_applied(index, Instant::now() + CATCH_UP_TIMEOUT);
    let has_caught_up = applied.await.is_ok();
    let is_restoring = reporter.restorer.lock_current_restore().is_some();
    // Before the files are listed: a snapshot that is finished in between is then among them.
    let writing_since = reporter.snapshots.retained.writing_since();
    let deadline = Instant::now() + DETAILS_TIMEOUT;
    let backups = async {
        let core = reporter
            .serving
            .core()
            .ok_or("the node cannot read the backup configuration yet")?;
        let data_dir = &reporter.host.config.storage.path;
        reporter
            .chains
            .list(&reporter.snapshots, &core, data_dir, deadline)
            .await
    };
    let (unseal_error, snapshots, backups) = join3(
        unseal_error(&reporter.host, &reporter.key_store),
        list_retained_snapshots(&reporter.snapshots, deadline),
        Box::pin(backups),
    )
    .await;
    let backups_error = backups.as_ref().err().cloned();
    let (backups, backups_through) = backups.unwrap_or_default();
    KeyReportDetails {
        backups,
        backups_through,
        backups_error,
        has_caught_up,
        unseal_error,
        is_restoring,
        writing_since,
        snapshots_error: snapshots.as_ref().err().cloned(),
        snapshots: snapshots.unwrap_or_default(),
    }
}

async fn unseal_error(host: &HostHandle, key_store: &KeyStore) -> Option<String> {
    if host.config.seal.needs_unseal_keys() {
        return None;
    }
    let bundle = key_store.bundle.load_full();
    let trial = tokio::time::timeout(
        DETAILS_TIMEOUT,
        trial::unseal_failure_reason(&host.hsm, &bundle),
    );
    let timed_out = |_| Some("its seal did not respond in time".to_owned());
    trial.await.unwrap_or_else(timed_out)
}

async fn list_retained_snapshots(
    snapshots: &Snapshots,
    deadline: Instant,
) -> Result<Vec<RetainedSnapshot>, String> {
    let core = snapshots
        .serving
        .core()
        .ok_or("the node cannot read the schedules yet")?;
    let schedules = snapshot_auto::schedules(&core).await.map_err(error_text)?;
    let schedules: Vec<_> = schedules
        .into_iter()
        .map(|(_, schedule, _)| schedule)
        .collect();
    let data_dir = &snapshots.host.config.storage.path;
    let (local, remote) = join(
        snapshots.retained.list(data_dir, &schedules, deadline),
        snapshots.retained.buckets.list(&core, data_dir, deadline),
    )
    .await;
    Ok([local?, remote?].concat())
}

/// `` `a`, `b` ``: the labels that a node's enabled seals name.
pub(super) fn format_configured_labels(configured: &[ConfiguredKey]) -> String {
    format_labels(strongroom_seal::physical::enabled(configured).map(|stanza| &stanza.key))
}

/// The labels of `keys` and their seals, without HMAC keys.
pub(super) fn format_labels<'k>(keys: impl IntoIterator<Item = &'k PhysicalKeyName>) -> String {
    let keys = keys.into_iter().filter(|key| !key.is_hmac);
    let labels: Vec<_> = keys
        .map(|key| format!("`{}` (seal `{}`)", key.label, key.seal))
        .collect();
    labels.join(", ")
}

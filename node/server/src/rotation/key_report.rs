//! A member's report on seal keys: those that its configuration names, and those that its
//! `seal.json`, snapshots and backups need.
//!
//! Invariants
//! - A report is built after it was requested and is never written to storage, so none describes an
//!   earlier configuration of a node.
//! - The collected reports have an entry for every member that was asked, with the reason if its
//!   report is missing.
//! - A member that has left delays no key change, but counts in deciding whether a key may be
//!   destroyed: it can return, and needs the keys of its `seal.json` and its snapshots.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join4;
use serde::{Deserialize, Serialize};
use strongroom_base::errors::format_chain;
use strongroom_raft::{LogIndex, RaftId};
use strongroom_seal::{
    config::{SealKey, SealKeyState},
    hsm::{Hsm, HsmError},
    physical::{ConfiguredKey, PhysicalKeyName},
    report::KeyPresence,
};
use tokio::sync::Mutex;

use crate::{
    backup::{
        continuous::needs::RetainedChains,
        retained::{RetainedSnapshot, ScanError},
        state::Snapshots,
    },
    cluster::staging::RestoreCoordinator,
    handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle},
    keys::{bundle::SealBundle, trial},
    net::member_call::{self, MemberCall, MemberCallError},
};

pub(crate) const CALL: MemberCall<KeyReportQuery, KeyReport> = MemberCall::new("seal-keys");
/// Timeout for a *basic* report: one that names only the keys of the configuration and of
/// `seal.json`, which needs neither the HSM nor snapshots.
const BASIC_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member may take to apply the requested index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for each part of a member's [`KeyReportDetails`].
const DETAILS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member's HSM or transit server may take to open keys.
const PROOF_TIMEOUT: Duration = Duration::from_secs(15);

/// What a report must include in addition to the keys of the member's configuration and
/// `seal.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyReportQuery {
    /// Parts of seal keys that the member must open as it would at startup.
    #[serde(rename = "prove")]
    pub(super) parts_to_prove: Vec<SealKey>,
    /// Requests [`KeyReportDetails`], once this log index is applied.
    #[serde(rename = "details_at")]
    pub(super) details_at_index: Option<LogIndex>,
}

/// A member's response to a [`KeyReportQuery`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyReport {
    /// The keys that the `seal` stanzas of the member's configuration name.
    pub(super) configured: Vec<ConfiguredKey>,
    /// The keys that `seal.json` is wrapped with; `None` if that file cannot be read.
    #[serde(rename = "stored")]
    pub(super) seal_file: Option<SealFileKeys>,
    /// Why a key of [`KeyReportQuery::parts_to_prove`] could not be opened; `None` if all were
    /// opened.
    #[serde(rename = "unproven")]
    pub(super) proof_error: Option<String>,
    pub(super) details: Option<KeyReportDetails>,
}

/// The keys that `seal.json` is wrapped with. A crash can lose the latest changes to the state, so
/// only that file shows which keys the node needs at its next start.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SealFileKeys {
    /// The log index of the bundle in the file.
    pub(super) index: LogIndex,
    /// The restore count of that bundle.
    pub(super) restores: u64,
    /// The keys that unseal the node.
    pub(super) keys: Vec<PhysicalKeyName>,
}

/// The part of a report that is needed only to decide whether a key may be destroyed.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KeyReportDetails {
    /// Whether the member had applied the requested index. If not, its copy of the data may still
    /// need an old key.
    pub(super) has_caught_up: bool,
    /// Why the member could not auto-unseal now.
    pub(super) unseal_error: Option<String>,
    pub(super) is_restoring: bool,
    /// The log index at which a scheduled snapshot that is still being written was started.
    #[serde(rename = "writing_since")]
    pub(super) in_flight_snapshot_index: Option<LogIndex>,
    /// The snapshots that the member retains, with the keys that each needs.
    pub(super) snapshots: Vec<RetainedSnapshot>,
    /// Why `snapshots` is unknown.
    pub(super) snapshots_error: Option<String>,
    /// The chains of continuous backups, oldest first.
    #[serde(default)]
    pub(super) backups: Vec<RetainedSnapshot>,
    /// Changes after this log index may still be added to the chains.
    #[serde(default, rename = "backups_through")]
    pub(super) backed_up_through_index: Option<LogIndex>,
    /// Why `backups` is unknown.
    #[serde(default)]
    pub(super) backups_error: Option<String>,
    /// The retired keys that a search of the member's HSMs has not found.
    #[serde(default)]
    pub(super) missing_keys: Vec<PhysicalKeyName>,
}

/// One member's report, or the reason why it is missing.
pub(super) struct MemberKeyReport {
    pub(super) raft_id: RaftId,
    pub(super) name: String,
    pub(super) report: Result<KeyReport, MemberCallError>,
}

impl KeyReportQuery {
    fn timeout(&self) -> Duration {
        if !self.parts_to_prove.is_empty() {
            BASIC_REPORT_TIMEOUT + PROOF_TIMEOUT
        } else if self.details_at_index.is_some() {
            BASIC_REPORT_TIMEOUT + CATCH_UP_TIMEOUT + DETAILS_TIMEOUT
        } else {
            BASIC_REPORT_TIMEOUT
        }
    }
}

/// Requests a report from the members in parallel, including this node. Those that have left are
/// asked only for [`KeyReportDetails`].
pub(super) async fn collect_reports(
    reporter: &KeyReporter,
    query: &KeyReportQuery,
) -> Vec<MemberKeyReport> {
    let deadline = Instant::now() + query.timeout();
    let raft = &reporter.cluster.raft;
    let members = match query.details_at_index {
        Some(_) => raft.all_members(),
        None => raft.status().members,
    };
    let local = || local_report(reporter, query.clone());
    let responses = reporter
        .cluster
        .ask_members(members, &CALL, query, deadline, local)
        .await;
    let reports = responses
        .into_iter()
        .map(|(member, report)| MemberKeyReport {
            raft_id: RaftId(member.raft_id),
            name: member.info.name,
            report,
        });
    reports.collect()
}

/// Requires another member's seal to open `part` now. On success, returns the log index of the seal
/// bundle in that member's `seal.json`, or 0 if it is unknown.
pub(crate) async fn prove_on_member(
    cluster: &NodeClusterHandle,
    member: RaftId,
    part: &SealKey,
    deadline: Instant,
) -> Option<LogIndex> {
    let query = KeyReportQuery {
        parts_to_prove: vec![part.clone()],
        details_at_index: None,
    };
    let report = member_call::send(&cluster.forwarder, member, &CALL, &query, deadline).await;
    let report = report.ok()?;
    let index = report
        .seal_file
        .map_or(LogIndex::ZERO, |stored| stored.index);
    report.proof_error.is_none().then_some(index)
}

/// Builds this node's report, and requests those of the other members.
pub(crate) struct KeyReporter {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) restore_coordinator: Arc<RestoreCoordinator>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) chains: RetainedChains,
    pub(crate) basic_reports: BasicReportCache,
}

/// The last round of basic reports. Only one round runs at a time, because unauthenticated requests
/// trigger them.
#[derive(Default)]
pub(crate) struct BasicReportCache(Mutex<Option<BasicReportRound>>);

struct BasicReportRound {
    started: Instant,
    members: Arc<[MemberKeyReport]>,
}

impl KeyReporter {
    /// Returns basic reports from a round that started after this call.
    pub(super) async fn collect_basic_reports(&self) -> Arc<[MemberKeyReport]> {
        let requested_at = Instant::now();
        let mut last = self.basic_reports.0.lock().await;
        if let Some(round) = last.as_ref()
            && round.started > requested_at
        {
            return Arc::clone(&round.members);
        }
        let started = Instant::now();
        let members: Arc<[MemberKeyReport]> = collect_reports(self, &KeyReportQuery::default())
            .await
            .into();
        *last = Some(BasicReportRound {
            started,
            members: Arc::clone(&members),
        });
        members
    }
}

/// Builds this node's report.
pub(crate) async fn local_report(reporter: &KeyReporter, query: KeyReportQuery) -> KeyReport {
    let proof_error = match tokio::time::timeout(
        PROOF_TIMEOUT,
        prove_parts(&reporter.host.hsm, &query.parts_to_prove),
    )
    .await
    {
        Ok(proved) => proved.err().map(|error| format_chain(&error)),
        Err(_elapsed) => Some("its seal did not respond in time".to_owned()),
    };
    let details = match query.details_at_index {
        Some(index) => Some(collect_details(reporter, index).await),
        None => None,
    };
    KeyReport {
        configured: reporter.host.hsm.configured_keys(),
        seal_file: read_seal_file_keys(reporter),
        proof_error,
        details,
    }
}

async fn prove_parts(hsm: &Hsm, parts: &[SealKey]) -> Result<(), HsmError> {
    for part in parts {
        hsm.prove_part(part).await?;
    }
    Ok(())
}

/// Reads `seal.json`, and rewrites it if a crash or a full disk has left it older than the seal
/// bundle in use.
fn read_seal_file_keys(reporter: &KeyReporter) -> Option<SealFileKeys> {
    let dir = &reporter.host.config.storage.path;
    let mut stored = SealBundle::load_file(dir).ok().flatten();
    let is_behind = |stored: &Option<SealBundle>| {
        let in_use = reporter.key_store.bundle.load().index;
        stored.as_ref().is_none_or(|stored| stored.index < in_use)
    };

    // Every other writer of the file holds `update_lock`, or runs while the node does not serve.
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

async fn collect_details(reporter: &KeyReporter, index: LogIndex) -> KeyReportDetails {
    let applied = reporter
        .cluster
        .raft
        .wait_applied(index.0, Instant::now() + CATCH_UP_TIMEOUT);
    let has_caught_up = applied.await.is_ok();
    let is_restoring = reporter
        .restore_coordinator
        .lock_current_restore()
        .is_some();
    // Read before the files are listed, so that a snapshot that finishes in between is among them.
    let in_flight_snapshot_index = reporter.snapshots.retained.writing_since();

    let deadline = Instant::now() + DETAILS_TIMEOUT;
    let backups = async {
        let core = reporter
            .serving
            .core()
            .ok_or(ScanError::NotServing("backup configuration"))?;
        let data_dir = &reporter.host.config.storage.path;
        reporter
            .chains
            .list(&reporter.snapshots, &core, data_dir, deadline)
            .await
    };
    let (unseal_error, snapshots, backups, missing_keys) = join4(
        unseal_error(&reporter.host, &reporter.key_store),
        reporter.snapshots.list_retained(deadline),
        Box::pin(backups),
        Box::pin(missing_keys(reporter, deadline)),
    )
    .await;

    let backups_error = backups.as_ref().err().map(|error| format_chain(error));
    let backups = backups.unwrap_or_default();
    KeyReportDetails {
        backups: backups.chains,
        backed_up_through_index: backups.through,
        backups_error,
        missing_keys,
        has_caught_up,
        unseal_error,
        is_restoring,
        in_flight_snapshot_index,
        snapshots_error: snapshots.as_ref().err().map(|error| format_chain(error)),
        snapshots: snapshots.unwrap_or_default(),
    }
}

/// A key whose search fails is not listed.
async fn missing_keys(reporter: &KeyReporter, deadline: Instant) -> Vec<PhysicalKeyName> {
    let bundle = reporter.key_store.bundle.load_full();
    let config = &bundle.config;
    let mut retired: Vec<&SealKey> = config.parts().collect();
    retired.retain(|part| part.state == SealKeyState::DecryptOnly && !part.is_software_key());

    let mut missing = Vec::new();
    for part in retired.into_iter().rev() {
        let search = reporter.host.hsm.inspect_key(config, part);
        let Ok(outcome) = tokio::time::timeout_at(deadline.into(), search).await else {
            break;
        };
        let Ok(found) = outcome else { continue };
        for name in config.physical_keys(part) {
            let presence = if name.is_hmac {
                found.hmac
            } else {
                Some(found.key)
            };
            if presence == Some(KeyPresence::Missing) {
                missing.push(name);
            }
        }
    }
    missing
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

/// Formats the key labels of a node's enabled seals, as [`format_labels`] does.
pub(super) fn format_configured_labels(configured: &[ConfiguredKey]) -> String {
    format_labels(strongroom_seal::physical::enabled(configured).map(|stanza| &stanza.key))
}

/// Formats the labels of `keys` with their seals, omitting HMAC keys.
pub(super) fn format_labels<'k>(keys: impl IntoIterator<Item = &'k PhysicalKeyName>) -> String {
    let keys = keys.into_iter().filter(|key| !key.is_hmac);
    let labels: Vec<_> = keys
        .map(|key| format!("`{}` (seal `{}`)", key.label, key.seal))
        .collect();
    labels.join(", ")
}

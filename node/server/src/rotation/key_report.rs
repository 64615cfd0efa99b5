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
use strongroom_raft::MemberStatus;
use strongroom_seal::{
    config::SealKey,
    hsm::Hsm,
    physical::{ConfiguredKey, KeyName},
};
use tokio::sync::Mutex;

use crate::{
    backup::{continuous::needs::RetainedChains, retained::RetainedSnapshot, state::Snapshots},
    cluster::staging::Restorer,
    handles::{Cluster, Host, KeyStore, Serving},
    keys::{bundle::SealBundle, rows::failed, trial},
    net::member_call::{self, CallError},
};

/// The name of the call between members.
pub(crate) const CALL: &str = "seal-keys";
/// For a report that needs neither the HSM nor snapshots.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
/// For a member to catch up, and then for each part of its [`Details`].
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const DETAILS_TIMEOUT: Duration = Duration::from_secs(3);
/// For a member's HSM or transit server to open keys.
const PROOF_TIMEOUT: Duration = Duration::from_secs(15);

/// What a member is asked for besides its configuration and its disk.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyQuery {
    /// Parts of seal keys that it must open as it would at a start.
    pub(super) prove: Vec<SealKey>,
    /// Asks for [`Details`], once this log index is applied.
    pub(super) details_at: Option<u64>,
}

/// A member's response.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyReport {
    pub(super) configured: Vec<ConfiguredKey>,
    /// `None`: `seal.json` cannot be read.
    pub(super) stored: Option<StoredKeys>,
    /// Why a key of [`KeyQuery::prove`] does not open.
    pub(super) unproven: Option<String>,
    pub(super) details: Option<Details>,
}

/// What `seal.json` holds. After a crash the state can be older than that file, so the file is what a node is sure to have.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredKeys {
    pub(super) index: u64,
    pub(super) restores: u64,
    /// The keys that unseal it.
    pub(super) keys: Vec<KeyName>,
}

/// What only matters for destroying a key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Details {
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
pub(super) struct Member {
    pub(super) name: String,
    pub(super) report: Result<KeyReport, CallError>,
}

impl KeyQuery {
    fn timeout(&self) -> Duration {
        if !self.prove.is_empty() {
            BRIEF_TIMEOUT + PROOF_TIMEOUT
        } else if self.details_at.is_some() {
            BRIEF_TIMEOUT + CATCH_UP_TIMEOUT + DETAILS_TIMEOUT
        } else {
            BRIEF_TIMEOUT
        }
    }
}

/// Asks all members at once, this node included.
pub(super) async fn survey(reporter: &KeyReporter, query: &KeyQuery) -> Vec<Member> {
    let deadline = Instant::now() + query.timeout();
    let members = reporter.cluster.raft.status().members.into_iter();
    join_all(members.map(|member| ask(reporter, member, query, deadline))).await
}

async fn ask(
    reporter: &KeyReporter,
    member: MemberStatus,
    query: &KeyQuery,
    deadline: Instant,
) -> Member {
    let report = if member.raft_id == reporter.cluster.raft_id {
        let report = local(reporter, query.clone()).await;
        report.map_err(CallError::Failed)
    } else {
        member_call::call(
            &reporter.cluster.forwarder,
            member.raft_id,
            CALL,
            query,
            deadline,
        )
        .await
    };
    Member {
        name: member.info.name,
        report,
    }
}

/// Has another member's seal open `part` now. If it does, returns the log index of the keys on that member's disk, or 0.
pub(crate) async fn prove_on(
    cluster: &Cluster,
    member: u64,
    part: &SealKey,
    deadline: Instant,
) -> Option<u64> {
    let query = KeyQuery {
        prove: vec![part.clone()],
        details_at: None,
    };
    let report = member_call::call(&cluster.forwarder, member, CALL, &query, deadline).await;
    let report: KeyReport = report.ok()?;
    let index = report.stored.map_or(0, |stored| stored.index);
    report.unproven.is_none().then_some(index)
}

/// Makes this node's report, and asks the other members for theirs.
pub(crate) struct KeyReporter {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) restorer: Arc<Restorer>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) chains: RetainedChains,
    pub(crate) brief: BriefSurveys,
}

/// The last brief survey, and when it began. One runs at a time, because unauthenticated requests cause them.
#[derive(Default)]
pub(crate) struct BriefSurveys(Mutex<Option<(Instant, Arc<[Member]>)>>);

impl KeyReporter {
    /// A brief survey that began after this call.
    pub(super) async fn brief_survey(&self) -> Arc<[Member]> {
        let arrived = Instant::now();
        let mut last = self.brief.0.lock().await;
        if let Some((_, members)) = last.as_ref().filter(|(began, _)| *began > arrived) {
            return Arc::clone(members);
        }
        let began = Instant::now();
        let members: Arc<[Member]> = survey(self, &KeyQuery::default()).await.into();
        *last = Some((began, Arc::clone(&members)));
        members
    }
}

/// This node's report.
pub(crate) async fn local(reporter: &KeyReporter, query: KeyQuery) -> Result<KeyReport, String> {
    let unproven =
        match tokio::time::timeout(PROOF_TIMEOUT, prove(&reporter.host.hsm, &query.prove)).await {
            Ok(proved) => proved.err(),
            Err(_elapsed) => Some("its seal did not respond in time".to_owned()),
        };
    let details = match query.details_at {
        Some(index) => Some(details(reporter, index).await),
        None => None,
    };
    Ok(KeyReport {
        configured: reporter.host.hsm.configured_keys(),
        stored: stored_keys(reporter),
        unproven,
        details,
    })
}

async fn prove(hsm: &Hsm, parts: &[SealKey]) -> Result<(), String> {
    for part in parts {
        hsm.prove_part(part).await.map_err(failed)?;
    }
    Ok(())
}

/// Reads `seal.json`, and first rewrites it if a crash or a full disk has left it behind the keys in use.
fn stored_keys(reporter: &KeyReporter) -> Option<StoredKeys> {
    let dir = &reporter.host.config.storage.path;
    let mut stored = SealBundle::load(dir).ok().flatten();
    let is_behind = |stored: &Option<SealBundle>| {
        let in_use = reporter.key_store.bundle.load().index;
        stored.as_ref().is_none_or(|stored| stored.index < in_use)
    };
    // Whoever else writes the file holds the turn, or runs while the node does not serve.
    if is_behind(&stored)
        && let Ok(_turn) = reporter.key_store.turn.try_lock()
        && reporter.serving.served().is_some()
    {
        let in_use = reporter.key_store.bundle.load_full();
        if in_use.save(dir).is_ok() {
            stored = Some(SealBundle::clone(&in_use));
        }
    }
    stored.map(|stored| StoredKeys {
        index: stored.index,
        restores: stored.restores,
        keys: stored.config.active_keys(),
    })
}

async fn details(reporter: &KeyReporter, index: u64) -> Details {
    let applied = reporter
        .cluster
        .raft
        .wait_applied(index, Instant::now() + CATCH_UP_TIMEOUT);
    let has_caught_up = applied.await.is_ok();
    let is_restoring = reporter.restorer.lock().is_some();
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
        snapshots(&reporter.snapshots, deadline),
        Box::pin(backups),
    )
    .await;
    let backups_error = backups.as_ref().err().cloned();
    let (backups, backups_through) = backups.unwrap_or_default();
    Details {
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

async fn unseal_error(host: &Host, key_store: &KeyStore) -> Option<String> {
    if host.config.seal.is_opened_by_hand() {
        return None;
    }
    let bundle = key_store.bundle.load_full();
    let trial = tokio::time::timeout(DETAILS_TIMEOUT, trial::obstacle(&host.hsm, &bundle));
    let timed_out = |_| Some("its seal did not respond in time".to_owned());
    trial.await.unwrap_or_else(timed_out)
}

async fn snapshots(
    snapshots: &Snapshots,
    deadline: Instant,
) -> Result<Vec<RetainedSnapshot>, String> {
    let core = snapshots
        .serving
        .core()
        .ok_or("the node cannot read the schedules yet")?;
    let schedules = snapshot_auto::schedules(&core).await.map_err(failed)?;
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
pub(super) fn configured_labels(configured: &[ConfiguredKey]) -> String {
    labels(strongroom_seal::physical::enabled(configured).map(|stanza| &stanza.key))
}

/// The labels of `keys` and their seals, without HMAC keys.
pub(super) fn labels<'k>(keys: impl IntoIterator<Item = &'k KeyName>) -> String {
    let keys = keys.into_iter().filter(|key| !key.is_hmac);
    let labels: Vec<_> = keys
        .map(|key| format!("`{}` (seal `{}`)", key.label, key.seal))
        .collect();
    labels.join(", ")
}

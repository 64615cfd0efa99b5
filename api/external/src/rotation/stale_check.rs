//! Finds the credentials whose rotation a restore, a quorum recovery or a DR promotion has undone.
//!
//! Each of these starts a new timeline, which the core names in the fields of the periodic task.
//! Every scheduled credential is then tested once. A stale one is reported and retried like a
//! failed rotation; one in doubt is only reported. Credentials without a schedule are listed and
//! repaired by their engine.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Cx, Failure, Page, StoredRecord, lease::EXTERNAL_CALL_TIMEOUT};
use tokio::time::timeout;

use super::{
    attempt::{MAX_RETRY_DELAY, concerns_credential, rotation_counter, timed_out},
    credential::RotatedCredential,
    due_index,
    records::CredentialKind,
    rotator::Rotator,
};

const ENTRIES_PER_POLL: usize = 256;
const MAX_TIME_PER_POLL: Duration = Duration::from_secs(5);
/// The names of the two [`StaleCheckProgress`] records.
const SCHEDULED: &str = "scheduled";
const UNSCHEDULED: &str = "unscheduled";
const STALE: &str =
    "the stored credential no longer works; it may predate a restore or a promotion";
/// Begins the stored report of a [`CredentialVerdict::Unknown`].
const UNCONFIRMED: &str = "the stored credential may be outdated, and was not rotated";

/// What the other system shows about a stored credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialVerdict {
    /// It has not been replaced.
    Current,
    /// It has been replaced, and can be rotated without harm.
    Stale,
    /// An operator has to decide, for this reason.
    Unknown(&'static str),
}

/// A rotator that can test its credentials.
#[async_trait]
pub trait StaleCredentialCheck: Rotator {
    /// Whether the stored credential is known to have been replaced. Changes nothing.
    async fn is_stale(&self, cx: Cx<'_>, name: &str) -> Result<bool, Failure>;

    /// Overridden for a system whose responses can be inconclusive.
    async fn verdict(&self, cx: Cx<'_>, name: &str) -> Result<CredentialVerdict, Failure> {
        if self.is_stale(cx, name).await? {
            return Ok(CredentialVerdict::Stale);
        }
        Ok(CredentialVerdict::Current)
    }
}

/// A rotator whose credentials have no schedule, and so are not in the due index.
#[async_trait]
pub trait UnscheduledCredentialRepair: Rotator {
    /// A page of the names of their records.
    async fn record_names(&self, cx: Cx<'_>, page: &Page) -> Result<Vec<String>, Failure>;

    /// Makes the credential due if a lost write may have changed it, and commits that.
    async fn repair(&self, cx: Cx<'_>, record_name: &str) -> Result<(), Failure>;
}

/// How far the mount's credentials have been tested on a timeline.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StaleCheckProgress {
    timeline: String,
    /// The due time at which the check continues. `None` once it is complete.
    due: Option<u64>,
    /// The last tested key with that due time.
    key: String,
    /// After an outage, when to continue, in seconds since the Unix epoch.
    retry_at: u64,
    /// Whether a credential could not be tested, for example because it was not found.
    has_skipped: bool,
}

impl StoredRecord for StaleCheckProgress {
    const FOLDER: &str = "rotation-check";
}

/// Continues the check of the current timeline. For a mount's periodic task.
pub async fn check_for_stale(
    cx: Cx<'_>,
    rotator: &dyn StaleCredentialCheck,
) -> Result<(), Failure> {
    if let Some(mut progress) = StaleCheckProgress::load_unless_paused(cx, SCHEDULED).await?
        && let Some(start) = progress.due
    {
        progress.advance(cx, rotator, start).await?;
        cx.store.put(SCHEDULED, &progress)?;
    }
    Ok(())
}

/// Like [`check_for_stale`], for credentials without a schedule.
pub async fn repair_unscheduled(
    cx: Cx<'_>,
    rotator: &dyn UnscheduledCredentialRepair,
) -> Result<(), Failure> {
    if let Some(mut progress) = StaleCheckProgress::load_unless_paused(cx, UNSCHEDULED).await?
        && progress.due.is_some()
    {
        progress.advance_unscheduled(cx, rotator).await?;
        cx.store.put(UNSCHEDULED, &progress)?;
    }
    Ok(())
}

/// Ends the pause after an outage, and restarts a check that has skipped a credential, because the
/// mount's configuration was written.
pub(super) async fn resume(cx: Cx<'_>) -> Result<(), Failure> {
    for name in [SCHEDULED, UNSCHEDULED] {
        if let Some(mut progress) = cx.store.get::<StaleCheckProgress>(name).await?
            && (progress.retry_at > 0 || progress.has_skipped)
        {
            if std::mem::take(&mut progress.has_skipped) {
                progress.due = Some(0);
                progress.key.clear();
            }
            progress.retry_at = 0;
            cx.store.put(name, &progress)?;
        }
    }
    Ok(())
}

/// Whether a credential that was set at `time_ms` needs no test, because the mount is new and this
/// leader has set it. Once a mount has been polled, times are not trusted: clocks can be wrong.
pub async fn was_set_in_new_mount(cx: Cx<'_>, time_ms: u64) -> Result<bool, Failure> {
    if cx.store.contains::<StaleCheckProgress>(SCHEDULED).await? {
        return Ok(false);
    }
    let since_ms = cx
        .request
        .fields
        .get("leading_since_ms")
        .and_then(Value::as_u64);
    // A time in the future comes from a clock that was ahead, and so may be of any age.
    Ok(since_ms.is_some_and(|since_ms| (since_ms..=cx.request.now_ms).contains(&time_ms)))
}

impl StaleCheckProgress {
    async fn load_unless_paused(cx: Cx<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(timeline) = cx.request.fields.get("timeline").and_then(Value::as_str) else {
            return Ok(None);
        };
        let progress = match cx.store.get::<Self>(name).await? {
            Some(progress) if progress.timeline == timeline => progress,
            Some(_) | None => Self {
                timeline: timeline.to_owned(),
                due: Some(0),
                ..Self::default()
            },
        };
        // A longer wait comes from a clock that has since been set back.
        let wait = progress.retry_at.saturating_sub(cx.now());
        Ok((wait == 0 || wait > MAX_RETRY_DELAY.as_secs()).then_some(progress))
    }

    fn pause(&mut self, cx: Cx<'_>, kind: CredentialKind) {
        report_untested(cx, kind);
        self.retry_at = cx.now() + MAX_RETRY_DELAY.as_secs();
    }

    async fn advance_unscheduled(
        &mut self,
        cx: Cx<'_>,
        rotator: &dyn UnscheduledCredentialRepair,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + MAX_TIME_PER_POLL;
        let page = Page {
            after: self.key.clone(),
            limit: Some(ENTRIES_PER_POLL),
        };
        let names = rotator.record_names(cx, &page).await?;
        let is_last_page = !page.is_full(names.len());
        for name in names {
            let store = &cx.store.independent();
            match rotator.repair(Cx { store, ..cx }, &name).await {
                Err(Failure::Away(_)) => {
                    self.pause(cx, rotator.kind());
                    return Ok(());
                }
                Err(Failure::NotFound) => {}
                Err(failure) if concerns_credential(&failure) => {
                    self.has_skipped = true;
                    report_untested(cx, rotator.kind());
                }
                result => result?,
            }
            self.key = name;
            if Instant::now() > deadline {
                return Ok(());
            }
        }
        if is_last_page {
            self.due = None;
            self.key.clear();
        }
        Ok(())
    }

    async fn advance(
        &mut self,
        cx: Cx<'_>,
        rotator: &dyn StaleCredentialCheck,
        start: u64,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + MAX_TIME_PER_POLL;
        let entries = due_index::entries(cx, start..=u64::MAX, ENTRIES_PER_POLL).await?;
        let next = match entries.last() {
            Some(last) if entries.len() >= ENTRIES_PER_POLL => last.due.checked_add(1),
            Some(_) | None => None,
        };
        for entry in entries {
            let (kind, name) = CredentialKind::decode(&entry.key);
            if kind != rotator.kind() || (entry.due == start && entry.key <= self.key) {
                continue;
            }
            match check(cx, rotator, &name).await {
                Err(Failure::Away(_)) => {
                    self.pause(cx, kind);
                    return Ok(());
                }
                // Its next rotation reports what is wrong with it.
                Err(failure) if concerns_credential(&failure) => self.has_skipped = true,
                result => result?,
            }
            self.due = Some(entry.due);
            self.key = entry.key;
            if Instant::now() > deadline {
                return Ok(());
            }
        }
        self.due = next;
        self.key.clear();
        Ok(())
    }
}

fn report_untested(cx: Cx<'_>, kind: CredentialKind) {
    tracing::warn!(
        mount = cx.request.mount.accessor,
        "stored credentials may be stale, and cannot be tested; check the mount's connection and \
         root credential"
    );
    rotation_counter(kind, "failure").increment(1);
}

async fn check(cx: Cx<'_>, rotator: &dyn StaleCredentialCheck, name: &str) -> Result<(), Failure> {
    let store = &cx.store.independent();
    let cx = Cx { store, ..cx };
    let credential = RotatedCredential::new(rotator, name);
    let _lock = credential.lock(cx).await?;
    let rotated_ms = credential.timing(cx).await?.rotated_ms;
    // What is being retried will be current.
    let is_retried = credential.unfinished(cx).await?.is_some_and(|unfinished| {
        unfinished.is_uncertain || !unfinished.error.starts_with(UNCONFIRMED)
    });
    if is_retried || was_set_in_new_mount(cx, rotated_ms).await? {
        return Ok(());
    }
    let verdict = timeout(EXTERNAL_CALL_TIMEOUT, rotator.verdict(cx, name)).await;
    match verdict.map_err(|_| timed_out())?? {
        CredentialVerdict::Current if !credential.has_unfinished_rotation(cx).await? => {
            return Ok(());
        }
        CredentialVerdict::Current => credential.set_unfinished(cx, None)?,
        CredentialVerdict::Unknown(reason) => credential.report_unconfirmed(cx, reason).await?,
        CredentialVerdict::Stale => {
            let mount = cx.request.mount.accessor;
            tracing::warn!(
                mount,
                "a stored credential no longer works, and will be rotated"
            );
            rotation_counter(rotator.kind(), "failure").increment(1);
            return credential
                .postpone(cx, &Failure::Refused(STALE.to_owned()))
                .await;
        }
    }
    store.commit_now().await
}

impl RotatedCredential<'_> {
    /// Lists the credential in `rotation-failures` until its next rotation, without making it due.
    pub async fn report_unconfirmed(self, cx: Cx<'_>, reason: &str) -> Result<(), Failure> {
        tracing::warn!(mount = cx.request.mount.accessor, reason, "{UNCONFIRMED}");
        rotation_counter(self.rotator.kind(), "failure").increment(1);
        let mut unfinished = self.unfinished(cx).await?.unwrap_or_default();
        unfinished.add_failure(&format!("{UNCONFIRMED}: {reason}"), cx.request.now_ms);
        self.set_unfinished(cx, Some(&unfinished))
    }
}

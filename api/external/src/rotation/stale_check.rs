//! Finds the credentials whose rotation a restore, a quorum recovery or a DR promotion has undone.
//!
//! Each of these starts a new timeline, which the core names in the fields of the periodic task.
//! Every scheduled credential is then tested once. A stale one is reported and retried like a
//! failed rotation.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Cx, Failure, StoredRecord, lease::EXTERNAL_CALL_TIMEOUT};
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
const STALE: &str =
    "the stored credential no longer works; it may predate a restore or a promotion";

/// A rotator that can test its credentials.
#[async_trait]
pub trait StaleCredentialCheck: Rotator {
    /// Whether the other system refuses the stored credential. Changes nothing.
    async fn is_stale(&self, cx: Cx<'_>, name: &str) -> Result<bool, Failure>;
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
}

impl StoredRecord for StaleCheckProgress {
    const FOLDER: &str = "rotation-check";
}

/// Continues the check of the current timeline. For a mount's periodic task.
pub async fn check_for_stale(
    cx: Cx<'_>,
    rotator: &dyn StaleCredentialCheck,
) -> Result<(), Failure> {
    let Some(timeline) = cx.request.fields.get("timeline").and_then(Value::as_str) else {
        return Ok(());
    };
    let mut progress = match cx.store.get::<StaleCheckProgress>("").await? {
        Some(progress) if progress.timeline == timeline => progress,
        Some(_) | None => StaleCheckProgress {
            timeline: timeline.to_owned(),
            due: Some(0),
            ..StaleCheckProgress::default()
        },
    };
    // A longer wait comes from a clock that has since been set back.
    let wait = progress.retry_at.saturating_sub(cx.now());
    match progress.due {
        Some(start) if wait == 0 || wait > MAX_RETRY_DELAY.as_secs() => {
            progress.advance(cx, rotator, start).await?;
            cx.store.put("", &progress)
        }
        Some(_) | None => Ok(()),
    }
}

impl StaleCheckProgress {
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
                    tracing::warn!(
                        mount = cx.request.mount.accessor,
                        "stored credentials may be stale, and cannot be tested; check the mount's \
                         connection and root credential"
                    );
                    rotation_counter(kind, "failure").increment(1);
                    self.retry_at = cx.now() + MAX_RETRY_DELAY.as_secs();
                    return Ok(());
                }
                // Its next rotation reports what is wrong with it.
                Err(failure) if concerns_credential(&failure) => {}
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

async fn check(cx: Cx<'_>, rotator: &dyn StaleCredentialCheck, name: &str) -> Result<(), Failure> {
    let store = &cx.store.independent();
    let cx = Cx { store, ..cx };
    let credential = RotatedCredential::new(rotator, name);
    let _lock = credential.lock(cx).await?;
    // What this leader has rotated is current, and what it is retrying will be.
    let leading_since_ms = cx
        .request
        .fields
        .get("leading_since_ms")
        .and_then(Value::as_u64);
    let rotated_ms = credential.timing(cx).await?.rotated_ms;
    if leading_since_ms.is_some_and(|since_ms| rotated_ms >= since_ms)
        || credential.unfinished(cx).await?.is_some()
    {
        return Ok(());
    }
    let is_stale = timeout(EXTERNAL_CALL_TIMEOUT, rotator.is_stale(cx, name)).await;
    if is_stale.map_err(|_| timed_out())?? {
        let mount = cx.request.mount.accessor;
        tracing::warn!(
            mount,
            "a stored credential no longer works, and will be rotated"
        );
        rotation_counter(rotator.kind(), "failure").increment(1);
        credential
            .postpone(cx, &Failure::Refused(STALE.to_owned()))
            .await?;
    }
    Ok(())
}

//! `config/auto-tidy`, and the leader's periodic tidy.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, PartialUpdate, Response, StoredRecord};

use crate::{acme, tidy, tidy_settings::PkiAutoTidyConfig};

/// How often the leader checks whether automatic tidying is due.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the automatic tidy settings.
pub(crate) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    cx.store
        .get::<PkiAutoTidyConfig>("")
        .await?
        .unwrap_or_default()
        .to_response()
}

/// Updates the automatic tidy settings that the request contains.
pub(crate) async fn update_config(
    cx: Cx<'_>,
    change: PartialUpdate<PkiAutoTidyConfig>,
) -> Result<Response, Failure> {
    let old = cx
        .store
        .get::<PkiAutoTidyConfig>("")
        .await?
        .unwrap_or_default();
    let mut config = change.apply_to(Some(old.clone()))?;

    // `revoked_safety_buffer` follows `safety_buffer` unless it was set to another value.
    if change.has_field("safety_buffer") && !change.has_field("revoked_safety_buffer") {
        if old.revoked_safety_buffer == old.safety_buffer {
            config.revoked_safety_buffer = config.safety_buffer;
        } else if old.revoked_safety_buffer == PkiAutoTidyConfig::default().revoked_safety_buffer {
            // Version 0.1.0 left `revoked_safety_buffer` at its default, which an operator may also
            // have chosen. So it follows `safety_buffer` only upwards.
            config.revoked_safety_buffer = config.safety_buffer.max(old.revoked_safety_buffer);
        }
    }
    config.validate()?;

    let mut warnings = Vec::new();
    if cx.store.feature_level() < Feature::VaultSettings.level() {
        warnings = config.clear_feature_gated_settings();
    }
    cx.store.put("", &config)?;
    Ok(Response {
        warnings,
        ..config.to_response()?
    })
}

/// The start of the last run of [`run_periodic_tasks`] in which automatic tidy finished, in
/// milliseconds since the Unix epoch.
#[derive(Serialize, Deserialize)]
struct LastAutoTidyTime(u64);

impl StoredRecord for LastAutoTidyTime {
    const FOLDER: &str = "auto-tidy";
}

/// How long one poll, a run of [`run_periodic_tasks`], may remove certificates. All its CRL changes
/// carry the time of its start, and their `Last-Modified` may be up to 300 seconds later. They must
/// be committed before that date is reached: see `next_last_modified` in `crl_log.rs`.
const MAX_POLL_DURATION: Duration = Duration::from_secs(200);

/// The leader's periodic task: removes expired ACME nonces, continues a tidy that a request left
/// unfinished, and runs automatic tidy.
pub(crate) async fn run_periodic_tasks(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let deadline = Instant::now() + MAX_POLL_DURATION;
    // A failure here must not hold up tidy, so it is returned at the end.
    let nonce_result = acme::remove_expired_nonces(cx).await;
    Box::pin(tidy::resume_background_operation(cx, deadline)).await?;
    Box::pin(tidy_if_due(cx, deadline)).await?;
    cx.store.commit_now().await?;
    nonce_result
}

/// Runs automatic tidy if it is due. A run that reaches the deadline continues [`POLL_INTERVAL`]
/// later.
async fn tidy_if_due(cx: Cx<'_>, deadline: Instant) -> Result<(), Failure> {
    // The startup backoff counts from this process's first poll, of any mount.
    static FIRST_POLL_MS: OnceLock<u64> = OnceLock::new();
    let now_ms = cx.request.now_ms;
    let secs_since_first_poll = FIRST_POLL_MS.get_or_init(|| now_ms).abs_diff(now_ms) / 1000;
    let config = cx.store.get::<PkiAutoTidyConfig>("").await?;
    let Some(config) = config.filter(|config| config.enabled) else {
        return Ok(());
    };
    if secs_since_first_poll < config.startup_backoff_secs(cx.request.mount.accessor) {
        return Ok(());
    }
    let last_run = cx.store.get::<LastAutoTidyTime>("").await?;
    // The difference is absolute, so that a time recorded by a clock that was ahead does not delay
    // tidy by that much.
    if last_run
        .is_some_and(|last_run| last_run.0.abs_diff(now_ms) / 1000 < config.interval_duration.0)
    {
        return Ok(());
    }
    if tidy::run_unlimited(cx, &config.tidy_options(), deadline).await? {
        cx.store.put("", &LastAutoTidyTime(now_ms))?;
    }
    Ok(())
}

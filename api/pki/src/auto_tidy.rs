//! `config/auto-tidy`, and the leader's periodic tidy.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Failure, Feature, Kept};

use crate::{acme, tidy, tidy_settings::Auto};

/// How often the leader checks whether automatic tidying is due.
pub(crate) const POLL: Duration = Duration::from_secs(60);

/// Reads the settings.
pub(crate) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    cx.store
        .get::<Auto>("")
        .await?
        .unwrap_or_default()
        .response()
}

/// Changes the settings that the request names.
pub(crate) async fn write(cx: Cx<'_>, change: Change<Auto>) -> Result<Answer, Failure> {
    let old = cx.store.get::<Auto>("").await?.unwrap_or_default();
    let mut auto = change.onto(Some(old.clone()))?;
    if change.names("safety_buffer") && !change.names("revoked_safety_buffer") {
        if old.revoked_safety_buffer == old.safety_buffer {
            auto.revoked_safety_buffer = auto.safety_buffer;
        } else if old.revoked_safety_buffer == Auto::default().revoked_safety_buffer {
            // Version 0.1.0 left it at its default. If the operator chose that value, it must not shrink.
            auto.revoked_safety_buffer = auto.safety_buffer.max(old.revoked_safety_buffer);
        }
    }
    auto.check()?;
    let mut warnings = Vec::new();
    if cx.store.feature_level() < Feature::VaultSettings.level() {
        warnings = auto.clear_newer_settings();
    }
    cx.store.put("", &auto)?;
    Ok(Answer {
        warnings,
        ..auto.response()?
    })
}

/// When automatic tidying last finished, milliseconds since the Unix epoch.
#[derive(Serialize, Deserialize)]
struct LastAuto(u64);

impl Kept for LastAuto {
    const FOLDER: &str = "auto-tidy";
}

/// How long one poll removes certificates. Its `now_ms` stands still, and a CRL's `Last-Modified` is at most 300 seconds later than that.
const POLL_TIME: Duration = Duration::from_secs(200);

/// The leader's periodic work.
pub(crate) async fn periodically(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let until = Instant::now() + POLL_TIME;
    // A failure here must not hold up tidy.
    let nonces = acme::clear_nonces(cx).await;
    Box::pin(tidy::resume(cx, until)).await?;
    Box::pin(automatically(cx, until)).await?;
    cx.store.save().await?;
    nonces
}

/// Tidies as `config/auto-tidy` says, if it is due. A round that is cut off goes on [`POLL`] later.
async fn automatically(cx: Cx<'_>, until: Instant) -> Result<(), Failure> {
    static FIRST_POLL_MS: OnceLock<u64> = OnceLock::new();
    let now_ms = cx.request.now_ms;
    let since_startup = FIRST_POLL_MS.get_or_init(|| now_ms).abs_diff(now_ms) / 1000;
    let auto = cx.store.get::<Auto>("").await?;
    let Some(auto) = auto.filter(|auto| auto.enabled) else {
        return Ok(());
    };
    if since_startup < auto.startup_backoff(cx.request.mount.accessor) {
        return Ok(());
    }
    let last = cx.store.get::<LastAuto>("").await?;
    // In both directions: a clock that was ahead must not stop it for as long.
    if last.is_some_and(|last| last.0.abs_diff(now_ms) / 1000 < auto.interval_duration.0) {
        return Ok(());
    }
    if tidy::completely(cx, &auto.tidy(), until).await? {
        cx.store.put("", &LastAuto(now_ms))?;
    }
    Ok(())
}

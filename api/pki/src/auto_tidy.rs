//! `config/auto-tidy`: the settings, and the leader's periodic tidy.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::OnceLock,
    time::{Duration, Instant},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Failure, Feature, Kept, Seconds, duration, fields};

use crate::{
    acme,
    tidy::{self, NOTHING, Tidy},
};

/// How often the leader checks whether automatic tidying is due.
pub(crate) const POLL: Duration = Duration::from_secs(60);

// Vault's defaults, in seconds, for settings that are stored only if they are set.
const MIN_BACKOFF: u64 = 300;
const MAX_BACKOFF: u64 = 900;
const QUEUE_BUFFER: u64 = 172_800;

/// Automatic tidy configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Auto {
    /// Enables automatic tidy.
    enabled: bool,
    /// Interval between automatic tidy operations.
    interval_duration: Seconds,
    /// Makes `tidy-status` report the numbers of stored and revoked certificates, which it counts on each read.
    pub(crate) maintain_stored_certificate_counts: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    publish_stored_certificate_count_metrics: bool,
    /// Deletes expired certificates that are not revoked from storage.
    tidy_cert_store: bool,
    /// Deletes expired revoked certificates from storage and from the CRL.
    tidy_revoked_certs: bool,
    /// Deletes expired issuers, except the default issuer. Their keys are kept.
    tidy_expired_issuers: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    tidy_invalid_certs: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    tidy_move_legacy_ca_bundle: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    tidy_revoked_cert_issuer_associations: bool,
    /// Deletes expired ACME orders, and ACME accounts that have no orders or certificates left.
    tidy_acme: bool,
    /// How long a certificate is kept after it expires.
    safety_buffer: Seconds,
    /// How long a revoked certificate is kept after it expires. Follows `safety_buffer` unless it is set to another value.
    revoked_safety_buffer: Seconds,
    /// How long an issuer is kept after it expires.
    issuer_safety_buffer: Seconds,
    /// How long an ACME account is kept after it was created or revoked, and after its last certificate expired.
    acme_account_safety_buffer: Seconds,
    /// Accepted for compatibility with Vault. Has no effect.
    #[schemars(extend("format" = "duration"))]
    pause_duration: String,
    /// Accepted for compatibility with Vault. Has no effect.
    page_size: u64,
    /// Minimum delay before the first automatic tidy after a node first becomes the leader. There is no delay unless this or
    /// `max_startup_backoff_duration` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 300))]
    min_startup_backoff_duration: Option<Seconds>,
    /// Maximum delay before the first automatic tidy after a node first becomes the leader. There is no delay unless this or
    /// `min_startup_backoff_duration` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 900))]
    max_startup_backoff_duration: Option<Seconds>,
    /// Has no effect: there is no cross-cluster revocation queue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tidy_revocation_queue: bool,
    /// Has no effect: there is no cross-cluster revocation queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 172800))]
    revocation_queue_safety_buffer: Option<Seconds>,
    /// Has no effect: there are no cross-cluster revocations.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tidy_cross_cluster_revoked_certs: bool,
}

impl Kept for Auto {
    const FOLDER: &str = "config/auto-tidy";
}

impl Default for Auto {
    fn default() -> Self {
        Self {
            enabled: false,
            interval_duration: Seconds(43_200),
            maintain_stored_certificate_counts: false,
            publish_stored_certificate_count_metrics: false,
            tidy_cert_store: false,
            tidy_revoked_certs: false,
            tidy_expired_issuers: false,
            tidy_invalid_certs: false,
            tidy_move_legacy_ca_bundle: false,
            tidy_revoked_cert_issuer_associations: false,
            tidy_acme: false,
            safety_buffer: Seconds(259_200),
            revoked_safety_buffer: Seconds(259_200),
            issuer_safety_buffer: Seconds(31_536_000),
            acme_account_safety_buffer: Seconds(2_592_000),
            pause_duration: "0s".to_owned(),
            page_size: 1000,
            min_startup_backoff_duration: None,
            max_startup_backoff_duration: None,
            tidy_revocation_queue: false,
            revocation_queue_safety_buffer: None,
            tidy_cross_cluster_revoked_certs: false,
        }
    }
}

impl Auto {
    /// What it would do.
    fn tidy(&self) -> Tidy {
        Tidy {
            tidy_cert_store: self.tidy_cert_store,
            tidy_revoked_certs: self.tidy_revoked_certs,
            tidy_expired_issuers: self.tidy_expired_issuers,
            tidy_invalid_certs: self.tidy_invalid_certs,
            tidy_move_legacy_ca_bundle: self.tidy_move_legacy_ca_bundle,
            tidy_revoked_cert_issuer_associations: self.tidy_revoked_cert_issuer_associations,
            tidy_acme: self.tidy_acme,
            safety_buffer: self.safety_buffer,
            revoked_safety_buffer: Some(self.revoked_safety_buffer),
            issuer_safety_buffer: self.issuer_safety_buffer,
            acme_account_safety_buffer: self.acme_account_safety_buffer,
            ..Tidy::default()
        }
    }

    /// The shortest and the longest startup backoff, in seconds.
    fn backoff_range(&self) -> (u64, u64) {
        (
            self.min_startup_backoff_duration
                .map_or(MIN_BACKOFF, |min| min.0),
            self.max_startup_backoff_duration
                .map_or(MAX_BACKOFF, |max| max.0),
        )
    }

    /// Seconds for which the mount with this accessor waits.
    fn startup_backoff(&self, accessor: &str) -> u64 {
        if self
            .min_startup_backoff_duration
            .or(self.max_startup_backoff_duration)
            .is_none()
        {
            return 0;
        }
        let (min, max) = self.backoff_range();
        let mut hasher = DefaultHasher::new();
        accessor.hash(&mut hasher);
        min + hasher.finish() % max.saturating_sub(min).saturating_add(1)
    }

    fn check(&self) -> Result<(), Failure> {
        let has_operation = self.tidy().wants_something()
            || self.tidy_revocation_queue
            || self.tidy_cross_cluster_revoked_certs;
        if self.enabled && !has_operation {
            return Err(Failure::BadRequest(format!(
                "Auto-tidy enabled but {NOTHING}"
            )));
        }
        let (min, max) = self.backoff_range();
        if max < min {
            let [min, max] = [min, max].map(|seconds| duration::go(Duration::from_secs(seconds)));
            return Err(Failure::BadRequest(format!(
                "max_startup_backoff_duration {max} must be greater or equal to min_startup_backoff_duration {min}"
            )));
        }
        Ok(())
    }

    /// Clears the settings that feature level 1 cannot store, none of which is a restriction. Returns a warning for each that was set.
    fn clear_newer_settings(&mut self) -> Vec<String> {
        let take = |value: &mut Option<Seconds>, default| {
            value.take().is_some_and(|value| value.0 != default)
        };
        let settings = [
            (
                "min_startup_backoff_duration",
                take(&mut self.min_startup_backoff_duration, MIN_BACKOFF),
            ),
            (
                "max_startup_backoff_duration",
                take(&mut self.max_startup_backoff_duration, MAX_BACKOFF),
            ),
            (
                "revocation_queue_safety_buffer",
                take(&mut self.revocation_queue_safety_buffer, QUEUE_BUFFER),
            ),
            (
                "tidy_revocation_queue",
                std::mem::take(&mut self.tidy_revocation_queue),
            ),
            (
                "tidy_cross_cluster_revoked_certs",
                std::mem::take(&mut self.tidy_cross_cluster_revoked_certs),
            ),
        ];
        let level = Feature::VaultSettings.level();
        let set = settings.into_iter().filter(|(_, was_set)| *was_set);
        set.map(|(name, _)| format!("{name} is ignored: it needs feature level {level}"))
            .collect()
    }

    /// The settings with the defaults that are not stored.
    fn response(&self) -> Result<Answer, Failure> {
        let mut data = fields::json(self)?;
        for (name, default) in [
            ("min_startup_backoff_duration", MIN_BACKOFF),
            ("max_startup_backoff_duration", MAX_BACKOFF),
            ("revocation_queue_safety_buffer", QUEUE_BUFFER),
        ] {
            data.entry(name).or_insert(default.into());
        }
        for name in [
            "tidy_revocation_queue",
            "tidy_cross_cluster_revoked_certs",
            "tidy_cert_metadata",
            "tidy_cmpv2_nonce_store",
        ] {
            data.entry(name).or_insert(false.into());
        }
        Answer::of(&data)
    }
}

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

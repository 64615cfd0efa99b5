//! What a tidy operation removes: the fields of a request, and the stored settings of automatic
//! tidy.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::RangeInclusive,
    time::Duration,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, Response, Seconds, StoredRecord, duration, fields};

use crate::{tidy_bounds::TidyCutoffs, time};

/// Options of a tidy operation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiTidyOptions {
    /// Deletes expired certificates that are not revoked from storage.
    pub(crate) tidy_cert_store: bool,
    /// Deletes expired revoked certificates from storage and from the CRL.
    pub(crate) tidy_revoked_certs: bool,
    /// Older name of `tidy_revoked_certs`.
    pub(crate) tidy_revocation_list: bool,
    /// Deletes expired issuers, except the default issuer. Their keys are kept.
    pub(crate) tidy_expired_issuers: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_invalid_certs: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_move_legacy_ca_bundle: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_revoked_cert_issuer_associations: bool,
    /// Deletes expired ACME orders, and ACME accounts that have no orders or certificates left.
    pub(crate) tidy_acme: bool,
    /// How long a certificate is kept after it expires.
    pub(crate) safety_buffer: Seconds,
    /// How long a revoked certificate is kept after it expires. Defaults to `safety_buffer`.
    pub(crate) revoked_safety_buffer: Option<Seconds>,
    /// How long an issuer is kept after it expires.
    pub(crate) issuer_safety_buffer: Seconds,
    /// How long an ACME account is kept after it was created or revoked, and after its last
    /// certificate expired.
    pub(crate) acme_account_safety_buffer: Seconds,
    /// Accepted for compatibility with Vault. Has no effect.
    #[schemars(extend("format" = "duration"))]
    pub(crate) pause_duration: String,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) page_size: u64,
}

impl Default for PkiTidyOptions {
    fn default() -> Self {
        Self {
            tidy_cert_store: false,
            tidy_revoked_certs: false,
            tidy_revocation_list: false,
            tidy_expired_issuers: false,
            tidy_invalid_certs: false,
            tidy_move_legacy_ca_bundle: false,
            tidy_revoked_cert_issuer_associations: false,
            tidy_acme: false,
            safety_buffer: Seconds(259_200),
            revoked_safety_buffer: None,
            issuer_safety_buffer: Seconds(31_536_000),
            acme_account_safety_buffer: Seconds(2_592_000),
            pause_duration: "0s".to_owned(),
            page_size: 1000,
        }
    }
}

impl PkiTidyOptions {
    pub(crate) fn effective_revoked_buffer(&self) -> Seconds {
        self.revoked_safety_buffer.unwrap_or(self.safety_buffer)
    }

    pub(crate) fn cutoffs(&self, cx: Cx<'_>) -> TidyCutoffs {
        let tidies_revoked = self.tidy_revoked_certs || self.tidy_revocation_list;
        TidyCutoffs {
            certificates: self
                .tidy_cert_store
                .then(|| cutoff_secs(cx, self.safety_buffer)),
            revoked: tidies_revoked.then(|| cutoff_secs(cx, self.effective_revoked_buffer())),
            acme: self
                .tidy_acme
                .then(|| cutoff_secs(cx, self.acme_account_safety_buffer)),
        }
    }

    pub(crate) fn selects_anything(&self) -> bool {
        self.tidy_cert_store
            || self.tidy_revoked_certs
            || self.tidy_revocation_list
            || self.tidy_expired_issuers
            || self.tidy_invalid_certs
            || self.tidy_move_legacy_ca_bundle
            || self.tidy_revoked_cert_issuer_associations
            || self.tidy_acme
    }
}

pub(crate) const NOTHING_TO_TIDY_MESSAGE: &str = "nothing to tidy: set at least one of \
    tidy_cert_store, tidy_revoked_certs, tidy_invalid_certs, tidy_expired_issuers, \
    tidy_move_legacy_ca_bundle and tidy_acme";

/// The time of the request minus a safety `buffer`, in seconds since the Unix epoch.
pub(crate) fn cutoff_secs(cx: Cx<'_>, buffer: Seconds) -> i64 {
    time::ms_to_secs(cx.request.now_ms).saturating_sub_unsigned(buffer.0)
}

// Vault's defaults, in seconds, for settings that are stored only if they are set.
const DEFAULT_MIN_BACKOFF_SECS: u64 = 300;
const DEFAULT_MAX_BACKOFF_SECS: u64 = 900;
const DEFAULT_REVOCATION_QUEUE_BUFFER_SECS: u64 = 172_800;

/// Automatic tidy configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiAutoTidyConfig {
    /// Enables automatic tidy.
    pub(crate) enabled: bool,
    /// Interval between automatic tidy operations.
    pub(crate) interval_duration: Seconds,
    /// Makes `tidy-status` report the numbers of stored and revoked certificates, which it counts
    /// on each read.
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
    pub(crate) safety_buffer: Seconds,
    /// How long a revoked certificate is kept after it expires. Follows `safety_buffer` unless it
    /// is set to another value.
    pub(crate) revoked_safety_buffer: Seconds,
    /// How long an issuer is kept after it expires.
    issuer_safety_buffer: Seconds,
    /// How long an ACME account is kept after it was created or revoked, and after its last
    /// certificate expired.
    acme_account_safety_buffer: Seconds,
    /// Accepted for compatibility with Vault. Has no effect.
    #[schemars(extend("format" = "duration"))]
    pause_duration: String,
    /// Accepted for compatibility with Vault. Has no effect.
    page_size: u64,
    /// Minimum delay before the first automatic tidy after a node first becomes the leader. There
    /// is no delay unless this or `max_startup_backoff_duration` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = 300))]
    min_startup_backoff_duration: Option<Seconds>,
    /// Maximum delay before the first automatic tidy after a node first becomes the leader. There
    /// is no delay unless this or `min_startup_backoff_duration` is set.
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

impl StoredRecord for PkiAutoTidyConfig {
    const FOLDER: &str = "config/auto-tidy";
}

impl Default for PkiAutoTidyConfig {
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

impl PkiAutoTidyConfig {
    /// The options of the tidy operation that these settings start.
    pub(crate) fn tidy_options(&self) -> PkiTidyOptions {
        PkiTidyOptions {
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
            ..PkiTidyOptions::default()
        }
    }

    /// The shortest and the longest startup backoff, in seconds.
    fn backoff_range(&self) -> RangeInclusive<u64> {
        let min = self
            .min_startup_backoff_duration
            .map_or(DEFAULT_MIN_BACKOFF_SECS, |min| min.0);
        let max = self
            .max_startup_backoff_duration
            .map_or(DEFAULT_MAX_BACKOFF_SECS, |max| max.0);
        min..=max
    }

    /// How long automatic tidy of a mount waits after the periodic task first ran in this process,
    /// in seconds. A hash of the mount's `accessor` selects it from the configured range, which
    /// spreads the mounts out.
    pub(crate) fn startup_backoff_secs(&self, accessor: &str) -> u64 {
        if self
            .min_startup_backoff_duration
            .or(self.max_startup_backoff_duration)
            .is_none()
        {
            return 0;
        }
        let (min, max) = self.backoff_range().into_inner();
        let mut hasher = DefaultHasher::new();
        accessor.hash(&mut hasher);
        min + hasher.finish() % max.saturating_sub(min).saturating_add(1)
    }

    pub(crate) fn validate(&self) -> Result<(), Failure> {
        let has_operation = self.tidy_options().selects_anything()
            || self.tidy_revocation_queue
            || self.tidy_cross_cluster_revoked_certs;
        if self.enabled && !has_operation {
            return Err(Failure::BadRequest(format!(
                "Auto-tidy enabled but {NOTHING_TO_TIDY_MESSAGE}"
            )));
        }
        let (min, max) = self.backoff_range().into_inner();
        if max < min {
            let [min, max] =
                [min, max].map(|seconds| duration::format_go(Duration::from_secs(seconds)));
            return Err(Failure::BadRequest(format!(
                "max_startup_backoff_duration {max} must be greater or equal to \
                 min_startup_backoff_duration {min}"
            )));
        }
        Ok(())
    }

    /// Clears the settings that need [`Feature::VaultSettings`], which is safe because none of them
    /// restricts what is allowed. Returns a warning for each that differed from its default.
    pub(crate) fn clear_feature_gated_settings(&mut self) -> Vec<String> {
        let clear_and_was_custom = |value: &mut Option<Seconds>, default| {
            value.take().is_some_and(|value| value.0 != default)
        };
        let settings = [
            (
                "min_startup_backoff_duration",
                clear_and_was_custom(
                    &mut self.min_startup_backoff_duration,
                    DEFAULT_MIN_BACKOFF_SECS,
                ),
            ),
            (
                "max_startup_backoff_duration",
                clear_and_was_custom(
                    &mut self.max_startup_backoff_duration,
                    DEFAULT_MAX_BACKOFF_SECS,
                ),
            ),
            (
                "revocation_queue_safety_buffer",
                clear_and_was_custom(
                    &mut self.revocation_queue_safety_buffer,
                    DEFAULT_REVOCATION_QUEUE_BUFFER_SECS,
                ),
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
        let cleared = settings.into_iter().filter(|(_, was_set)| *was_set);
        cleared
            .map(|(name, _)| format!("{name} is ignored: it needs feature level {level}"))
            .collect()
    }

    /// The settings as a response, with defaults filled in for the fields that are not stored.
    pub(crate) fn to_response(&self) -> Result<Response, Failure> {
        let mut data = fields::to_object(self)?;
        for (name, default) in [
            ("min_startup_backoff_duration", DEFAULT_MIN_BACKOFF_SECS),
            ("max_startup_backoff_duration", DEFAULT_MAX_BACKOFF_SECS),
            (
                "revocation_queue_safety_buffer",
                DEFAULT_REVOCATION_QUEUE_BUFFER_SECS,
            ),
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
        Response::from_data(&data)
    }
}

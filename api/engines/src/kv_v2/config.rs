//! Settings for all secrets of a mount.

use std::{sync::Arc, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Feature, Seconds, StoredRecord, duration};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KvConfig {
    /// Number of versions to keep. 0 leaves it to each secret's `max_versions`.
    pub(super) max_versions: u32,
    pub(super) cas_required: bool,
    pub(super) metadata_cas_required: bool,
    /// Age at which versions are soft-deleted. 0 sets no limit for the mount.
    delete_version_after: Seconds,
    /// Disables timed deletion, including the `delete_version_after` of individual secrets.
    never_delete: bool,
    /// See `attribution.rs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) record_attribution: bool,
}

impl StoredRecord for KvConfig {
    const FOLDER: &str = "./config";
}

impl KvConfig {
    pub(super) async fn load(cx: Cx<'_>) -> Result<Arc<Self>, Failure> {
        Ok(cx.store.get_cached("").await?.unwrap_or_default())
    }

    /// Returns when a version that is created or undeleted now is to be soft-deleted, if ever.
    /// `secret_limit` is the secret's own `delete_version_after`.
    pub(super) fn deletion_time_ms(&self, now_ms: u64, secret_limit: Seconds) -> Option<u64> {
        if self.never_delete {
            return None;
        }
        let limits = [self.delete_version_after, secret_limit];
        let shortest = limits.into_iter().filter(|limit| limit.0 > 0).min()?;
        Some(now_ms.saturating_add(shortest.0.saturating_mul(1000)))
    }
}

/// Configuration of the mount.
#[derive(Serialize, JsonSchema)]
pub(super) struct KvConfigResponse {
    /// Requires the check-and-set parameter `options.cas` on every write to a secret in this mount.
    cas_required: bool,
    /// How long after its creation a version is soft-deleted. `0s` sets no limit for the mount, and
    /// `-1s` also disables the limits of individual secrets.
    delete_version_after: String,
    /// Number of versions kept for each secret. The larger of this and the secret's `max_versions`
    /// applies. If both are 0, 10 versions are kept.
    max_versions: u32,
    /// Requires the check-and-set parameter `metadata_cas` on every metadata update in this mount.
    metadata_cas_required: bool,
    /// Whether metadata has `created_by`, `deleted_by` and `last_updated_by`. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    record_attribution: bool,
}

pub(super) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Data<KvConfigResponse>, Failure> {
    let config = KvConfig::load(cx).await?;
    let delete_after = duration::format_go(Duration::from_secs(config.delete_version_after.0));
    Ok(Data(KvConfigResponse {
        cas_required: config.cas_required,
        delete_version_after: if config.never_delete {
            "-1s".to_owned()
        } else {
            delete_after
        },
        max_versions: config.max_versions,
        metadata_cas_required: config.metadata_cas_required,
        record_attribution: config.record_attribution,
    }))
}

/// Configuration of the mount. Omitted fields keep their values.
#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateKvConfigRequest {
    /// Requires the check-and-set parameter `options.cas` on every write to a secret in this mount.
    cas_required: Option<bool>,
    /// How long after its creation a version is soft-deleted. 0 sets no limit for the mount, and a
    /// negative value also disables the limits of individual secrets.
    #[schemars(extend("format" = "duration"))]
    delete_version_after: Option<String>,
    /// Number of versions kept for each secret. The larger of this and the secret's `max_versions`
    /// applies. If both are 0, 10 versions are kept.
    max_versions: Option<u32>,
    /// Requires the check-and-set parameter `metadata_cas` on every metadata update in this mount.
    metadata_cas_required: Option<bool>,
    /// Records who writes and deletes each version, as `created_by`, `deleted_by` and
    /// `last_updated_by` in metadata, for the newest 500 versions. Cannot be disabled later.
    record_attribution: Option<bool>,
}

pub(super) async fn update_config(
    cx: Cx<'_>,
    params: UpdateKvConfigRequest,
) -> Result<(), Failure> {
    let mut config = Arc::unwrap_or_clone(KvConfig::load(cx).await?);

    if let Some(delete_after) = params.delete_version_after {
        let delete_after = parse_signed_duration(&delete_after).ok_or_else(|| {
            Failure::bad_request(
                "Field validation failed: error converting input for field \
                 \"delete_version_after\": expected seconds, or a duration such as 1h30m",
            )
        })?;
        config.never_delete = delete_after.is_negative;
        config.delete_version_after = Seconds(if delete_after.is_negative {
            0
        } else {
            delete_after.seconds
        });
    }

    config.cas_required = params.cas_required.unwrap_or(config.cas_required);
    config.max_versions = params.max_versions.unwrap_or(config.max_versions);
    let metadata_cas_required = params.metadata_cas_required;
    config.metadata_cas_required = metadata_cas_required.unwrap_or(config.metadata_cas_required);

    if let Some(record_attribution) = params.record_attribution {
        if config.record_attribution && !record_attribution {
            return Err(Failure::bad_request(
                "record_attribution cannot be disabled",
            ));
        }
        Feature::VaultSettings.require_for(
            "record_attribution",
            record_attribution,
            cx.store.feature_level(),
        )?;
        config.record_attribution = record_attribution;
    }

    cx.store.put("", &config)
}

struct KvSignedDuration {
    /// False for `-0`.
    is_negative: bool,
    /// The absolute value.
    seconds: u64,
}

/// Parses a duration with an optional minus sign. An empty string is 0.
fn parse_signed_duration(text: &str) -> Option<KvSignedDuration> {
    let text = text.trim();
    let magnitude = text.strip_prefix('-').unwrap_or(text);
    let seconds = match magnitude {
        "" if text.is_empty() => 0,
        magnitude => duration::parse(magnitude)?,
    };
    Some(KvSignedDuration {
        is_negative: magnitude.len() < text.len() && seconds > 0,
        seconds,
    })
}

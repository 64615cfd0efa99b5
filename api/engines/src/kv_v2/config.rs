//! Settings for all secrets of a mount.

use std::{sync::Arc, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Feature, Kept, Seconds, duration};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Config {
    /// 0: as many as a secret says.
    pub(super) max_versions: u32,
    pub(super) cas_required: bool,
    pub(super) metadata_cas_required: bool,
    /// 0: no such limit.
    delete_version_after: Seconds,
    /// Versions are never deleted by time, whatever a secret says.
    never_delete: bool,
    /// See `attribution.rs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) record_attribution: bool,
}

impl Kept for Config {
    const FOLDER: &str = "./config";
}

impl Config {
    pub(super) async fn of(cx: Cx<'_>) -> Result<Arc<Self>, Failure> {
        Ok(cx.store.shared("").await?.unwrap_or_default())
    }

    /// When a version is deleted that comes to life now, in milliseconds; `of_secret` is what the secret says.
    pub(super) fn deletion(&self, now_ms: u64, of_secret: Seconds) -> Option<u64> {
        let limits = [self.delete_version_after, of_secret];
        let limits = limits.into_iter().filter(|limit| limit.0 > 0);
        let soonest = limits.min().filter(|_| !self.never_delete)?;
        Some(now_ms.saturating_add(soonest.0.saturating_mul(1000)))
    }
}

/// Configuration of the mount.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
    /// Requires the check-and-set parameter `options.cas` on every write to a secret in this mount.
    cas_required: bool,
    /// How long after its creation a version is soft-deleted. `0s` sets no limit for the mount, and `-1s` also disables the limits of
    /// individual secrets.
    delete_version_after: String,
    /// Number of versions kept for each secret. The larger of this and the secret's `max_versions` applies. If both are 0, 10 versions are
    /// kept.
    max_versions: u32,
    /// Requires the check-and-set parameter `metadata_cas` on every metadata update in this mount.
    metadata_cas_required: bool,
    /// Whether metadata has `created_by`, `deleted_by` and `last_updated_by`. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    record_attribution: bool,
}

pub(super) async fn show(cx: Cx<'_>, (): ()) -> Result<Data<Shown>, Failure> {
    let config = Config::of(cx).await?;
    let after = duration::go(Duration::from_secs(config.delete_version_after.0));
    Ok(Data(Shown {
        cas_required: config.cas_required,
        delete_version_after: if config.never_delete {
            "-1s".to_owned()
        } else {
            after
        },
        max_versions: config.max_versions,
        metadata_cas_required: config.metadata_cas_required,
        record_attribution: config.record_attribution,
    }))
}

/// Configuration of the mount. Omitted fields keep their values.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Changes {
    /// Requires the check-and-set parameter `options.cas` on every write to a secret in this mount.
    cas_required: Option<bool>,
    /// How long after its creation a version is soft-deleted. 0 sets no limit for the mount, and a negative value also disables the limits
    /// of individual secrets.
    #[schemars(extend("format" = "duration"))]
    delete_version_after: Option<String>,
    /// Number of versions kept for each secret. The larger of this and the secret's `max_versions` applies. If both are 0, 10 versions are
    /// kept.
    max_versions: Option<u32>,
    /// Requires the check-and-set parameter `metadata_cas` on every metadata update in this mount.
    metadata_cas_required: Option<bool>,
    /// Records who writes and deletes each version, as `created_by`, `deleted_by` and `last_updated_by` in metadata, for the newest 500 versions. Cannot be disabled later.
    record_attribution: Option<bool>,
}

pub(super) async fn change(cx: Cx<'_>, new: Changes) -> Result<(), Failure> {
    let mut config = Arc::unwrap_or_clone(Config::of(cx).await?);
    if let Some(after) = new.delete_version_after {
        let (is_negative, after) = signed(&after).ok_or_else(|| {
            Failure::bad(
                "Field validation failed: error converting input for field \"delete_version_after\": expected seconds, or a duration such \
                 as 1h30m",
            )
        })?;
        config.never_delete = is_negative;
        config.delete_version_after = Seconds(if is_negative { 0 } else { after });
    }
    config.cas_required = new.cas_required.unwrap_or(config.cas_required);
    config.max_versions = new.max_versions.unwrap_or(config.max_versions);
    let required = new.metadata_cas_required;
    config.metadata_cas_required = required.unwrap_or(config.metadata_cas_required);
    if let Some(records) = new.record_attribution {
        if config.record_attribution && !records {
            return Err(Failure::bad("record_attribution cannot be disabled"));
        }
        Feature::VaultSettings.require_for(
            "record_attribution",
            records,
            cx.store.feature_level(),
        )?;
        config.record_attribution = records;
    }
    cx.store.put("", &config)
}

/// Whether a time span is below zero, and how long it is.
fn signed(text: &str) -> Option<(bool, u64)> {
    let text = text.trim();
    let positive = text.strip_prefix('-').unwrap_or(text);
    let seconds = match positive {
        "" if text.is_empty() => 0,
        positive => duration::parse(positive)?,
    };
    Some((positive.len() < text.len() && seconds > 0, seconds))
}

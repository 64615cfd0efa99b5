//! Settings of the mount.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{Answer, Change, Cx, Failure, Feature, Kept};

use crate::response::with_defaults;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Settings {
    /// Allows a token to be renewed without presenting the client certificate that it was issued for.
    pub(super) disable_binding: bool,
    /// Copies the token's certificate metadata to the entity alias, where templated policies can use it.
    pub(super) enable_identity_alias_metadata: bool,
    /// Adds the common name, serial number and key IDs of a rejected certificate to the login error, and therefore to the audit log.
    #[schemars(extend("default" = false))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) enable_metadata_on_failures: bool,
    /// Size of the OCSP response cache, from 2 to 100000. Stored for compatibility and has no effect: all mounts share one cache.
    ocsp_cache_size: u64,
    /// Size of the role cache. Stored for compatibility and has no effect: roles are cached with all other data.
    #[serde(skip_serializing_if = "is_zero")]
    role_cache_size: i64,
}

fn is_zero(size: &i64) -> bool {
    *size == 0
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            disable_binding: false,
            enable_identity_alias_metadata: false,
            enable_metadata_on_failures: false,
            ocsp_cache_size: 100,
            role_cache_size: 0,
        }
    }
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

pub(super) async fn show(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings: Settings = cx.store.get("").await?.unwrap_or_default();
    with_defaults(
        &settings,
        json!({"enable_metadata_on_failures": false, "role_cache_size": 0}),
    )
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let mut new = change.onto(cx.store.get("").await?)?;
    if !(2..=100_000).contains(&new.ocsp_cache_size) {
        return Err(Failure::bad(
            "invalid cache size, must be >= 2 and <= 100000",
        ));
    }
    let level = cx.store.feature_level();
    Feature::VaultSettings.require_for(
        "enable_metadata_on_failures",
        new.enable_metadata_on_failures,
        level,
    )?;
    let mut answer = Answer::default();
    if let Err(why) =
        Feature::VaultSettings.require_for("role_cache_size", new.role_cache_size != 0, level)
    {
        new.role_cache_size = 0;
        answer = answer.warn(format!("ignored {why}"));
    }
    cx.store.put("", &new)?;
    Ok(answer)
}

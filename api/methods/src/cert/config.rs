//! The configuration of a certificate auth mount.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{Cx, Failure, Feature, PartialUpdate, Response, StoredRecord};

use crate::response::response_with_defaults;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CertAuthConfig {
    /// Allows a token to be renewed without presenting the client certificate that it was issued
    /// for.
    pub(super) disable_binding: bool,
    /// Copies the token's certificate metadata to the entity alias, where templated policies can
    /// use it.
    pub(super) enable_identity_alias_metadata: bool,
    /// Adds the common name, serial number and key IDs of a rejected certificate to the login
    /// error, and therefore to the audit log.
    #[schemars(extend("default" = false))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) enable_metadata_on_failures: bool,
    /// Size of the OCSP response cache, from 2 to 100000. Stored for compatibility and has no
    /// effect: all mounts share one cache.
    ocsp_cache_size: u64,
    /// Size of the role cache. Stored for compatibility and has no effect: roles are cached with
    /// all other data.
    #[serde(skip_serializing_if = "is_zero")]
    role_cache_size: i64,
}

fn is_zero(size: &i64) -> bool {
    *size == 0
}

impl Default for CertAuthConfig {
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

impl StoredRecord for CertAuthConfig {
    const FOLDER: &str = "config";
}

pub(super) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config: CertAuthConfig = cx.store.get("").await?.unwrap_or_default();
    response_with_defaults(
        &config,
        json!({"enable_metadata_on_failures": false, "role_cache_size": 0}),
    )
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    change: PartialUpdate<CertAuthConfig>,
) -> Result<Response, Failure> {
    let mut config = change.apply_to(cx.store.get("").await?)?;
    if !(2..=100_000).contains(&config.ocsp_cache_size) {
        return Err(Failure::bad_request(
            "invalid cache size, must be >= 2 and <= 100000",
        ));
    }

    let feature_level = cx.store.feature_level();
    Feature::VaultSettings.require_for(
        "enable_metadata_on_failures",
        config.enable_metadata_on_failures,
        feature_level,
    )?;

    let mut response = Response::default();
    if let Err(reason) = Feature::VaultSettings.require_for(
        "role_cache_size",
        config.role_cache_size != 0,
        feature_level,
    ) {
        config.role_cache_size = 0;
        response = response.with_warning(format!("ignored {reason}"));
    }

    cx.store.put("", &config)?;
    Ok(response)
}

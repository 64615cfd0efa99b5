//! The quotas of `sys/quotas`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Seconds;

/// `sys/quotas/rate-limit/{name}`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct RateLimitQuotaResponse {
    /// Always `rate-limit`.
    pub r#type: String,
    /// The name of the quota.
    pub name: String,
    /// The namespace, mount, or path within a mount that the quota applies to. A trailing `*`
    /// matches a prefix within a mount. Empty means a global quota.
    pub path: String,
    /// The number of requests that one group of clients may send per `interval`. Must be positive.
    pub rate: f64,
    /// The period over which requests are counted, in seconds.
    pub interval: Seconds,
    /// How long all requests of a client are rejected after it exceeds the rate, in seconds. 0
    /// disables blocking.
    pub block_interval: Seconds,
    /// Limits the quota to logins with this role of the auth method in `path`. Empty means all
    /// requests.
    pub role: String,
    /// Whether a quota on a namespace also applies to its descendants.
    pub inheritable: bool,
    /// Which requests share the rate: `ip`, `none`, `entity_then_ip` or `entity_then_none`.
    pub group_by: String,
    /// The rate for requests that have no entity. 0 unless requests are grouped by entity.
    #[serde(serialize_with = "serialize_rate")]
    #[schemars(with = "f64")]
    pub secondary_rate: f64,
}

/// Writes zero without a fraction, for clients that decode it as an integer.
fn serialize_rate<S: serde::Serializer>(rate: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    if *rate == 0.0 {
        serializer.serialize_u8(0)
    } else {
        serializer.serialize_f64(*rate)
    }
}

/// `sys/quotas/lease-count/{name}`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct LeaseCountQuotaResponse {
    /// Always `lease-count`.
    pub r#type: String,
    /// The name of the quota.
    pub name: String,
    /// The namespace or mount that the quota applies to. Empty means a global quota.
    pub path: String,
    /// The maximum number of leases.
    pub max_leases: usize,
    /// Always empty: lease count quotas for a role are not supported.
    pub role: String,
    /// Whether a quota on a namespace also applies to its descendants.
    pub inheritable: bool,
}

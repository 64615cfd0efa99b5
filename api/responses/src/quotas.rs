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
    /// The number of requests that one client address may send per `interval`. Must be positive.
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
    /// How requests are grouped for counting. Always `ip`.
    pub group_by: String,
    /// Always 0, because grouping by entity is not supported.
    pub secondary_rate: u8,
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

//! The internal data of leases, and `config/lease`.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Lease, Seconds, StoredRecord, duration::format_go};

use super::origin::AwsOrigin;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsLease {
    /// A session from STS, which can be neither renewed nor revoked.
    pub(super) is_sts: bool,
    pub(super) username: String,
    /// When the user was requested, in Unix seconds. 0 for an imported lease.
    pub(super) created_at: u64,
    /// `None` for a session or an imported lease.
    pub(super) origin: Option<AwsOrigin>,
    /// The ID of the user's access key. Empty for a provisional or imported lease.
    pub(super) access_key: String,
}

/// TTLs of generated IAM users.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsLeaseConfig {
    /// Default TTL of an IAM user's lease. 0 uses the mount's default lease TTL.
    pub(super) lease: Seconds,
    /// Maximum TTL of an IAM user's lease, including renewals. 0 uses the mount's maximum lease
    /// TTL.
    pub(super) lease_max: Seconds,
}

impl StoredRecord for AwsLeaseConfig {
    const FOLDER: &str = "config/lease";
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AwsLeaseConfigResponse {
    /// Default TTL of an IAM user's lease, such as `1h0m0s`.
    lease: String,
    /// Maximum TTL of an IAM user's lease, including renewals.
    lease_max: String,
}

pub(super) async fn read_config(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<AwsLeaseConfigResponse>, Failure> {
    let config: AwsLeaseConfig = cx.store.get_or_not_found("").await?;
    Ok(Data(AwsLeaseConfigResponse {
        lease: format_go(Duration::from_secs(config.lease.0)),
        lease_max: format_go(Duration::from_secs(config.lease_max.0)),
    }))
}

/// The lease of an IAM user, with the current TTLs.
pub(super) async fn for_user(cx: Cx<'_>, user: AwsLease) -> Result<Lease, Failure> {
    let config: AwsLeaseConfig = cx.store.get("").await?.unwrap_or_default();
    Ok(Lease::new(&user)?.with_ttl(config.lease.0, config.lease_max.0))
}

pub(super) fn for_session(ttl: u64) -> Result<Lease, Failure> {
    let session = AwsLease {
        is_sts: true,
        ..AwsLease::default()
    };
    Ok(Lease {
        renewable: false,
        ..Lease::new(&session)?.with_ttl(ttl, ttl)
    })
}

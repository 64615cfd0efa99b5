//! Stores the ACME settings, accounts and external account binding keys that
//! `strongroom operator import` reads from another server.
//!
//! `tidy_index` lists records by the time from which tidy may remove them.
//!
//! `LocalNetworkPolicy` says whether challenge validation may connect to loopback, link-local and
//! cloud metadata addresses.

use strongroom_kit::{Cx, Failure, RequestFields, fields, jose::encode_base64url};

use super::{
    bindings::AcmeEabKey,
    challenge_client,
    jws::AcmeJwk,
    records::{AcmeAccountKeyIndex, AcmeAccountRecord, AcmeCertificateOwner},
    request::{ensure_nonce_key, thumbprint_hex},
    settings::AcmeConfig,
    targets::LocalNetworkPolicy,
    tidy_index,
};
use crate::import::serial_and_expiry;

/// An ACME account of the other server. Times are milliseconds since the Unix epoch.
pub struct AcmeAccount {
    /// The account's public key, as a JWK in JSON.
    pub key: Vec<u8>,
    /// `valid`, `deactivated` or `revoked`.
    pub status: String,
    /// Contact URLs.
    pub contact: Vec<String>,
    /// Path of the account's directory, such as `roles/web/acme/`.
    pub directory: String,
    /// Creation time of the account.
    pub created_ms: u64,
    /// Revocation time, if the account is revoked.
    pub revoked_ms: Option<u64>,
    /// The ID and the creation time of its external account binding.
    pub binding: Option<(String, u64)>,
    /// When its last certificate expires, in seconds since the Unix epoch.
    pub last_expiry: Option<i64>,
}

/// Stores the fields of `config/acme`. Unlike the endpoint, it accepts roles and issuers that have
/// been deleted.
pub async fn acme_settings(cx: Cx<'_>, config_fields: &RequestFields) -> Result<(), Failure> {
    let config: AcmeConfig = fields::from_object((**config_fields).clone())?;
    let policy = config.default_directory_policy.as_str();
    if !matches!(policy, "sign-verbatim" | "forbid") && !policy.starts_with("role:") {
        return Err(Failure::bad_request(
            "its default_directory_policy is not supported",
        ));
    }
    if !matches!(
        config.eab_policy.as_str(),
        "not-required" | "new-account-required" | "always-required"
    ) {
        return Err(Failure::bad_request("its eab_policy is not supported"));
    }
    let resolver = &config.dns_resolver;
    if !resolver.is_empty() && resolver.parse::<std::net::SocketAddr>().is_err() {
        return Err(Failure::bad_request(
            "its dns_resolver is not an IP address and a port",
        ));
    }

    challenge_client::check_ip_ranges(&config.challenge_excluded_ip_ranges)?;
    challenge_client::check_ip_ranges(&config.challenge_permitted_ip_ranges)?;
    ensure_nonce_key(cx).await?;
    LocalNetworkPolicy::restrict_on_first_acme_config(cx).await?;
    cx.store.put("", &config)
}

/// Stores and indexes an account.
pub fn acme_account(cx: Cx<'_>, id: &str, imported: AcmeAccount) -> Result<(), Failure> {
    let unsupported = || Failure::bad_request("the account's key is not a supported JWK");
    let key: AcmeJwk = serde_json::from_slice(&imported.key).map_err(|_| unsupported())?;
    let key_index_name = thumbprint_hex(&key).map_err(|_| unsupported())?;
    let (eab, eab_created_ms) = imported.binding.unzip();
    let account = AcmeAccountRecord {
        key,
        status: imported.status,
        contact: imported.contact,
        eab,
        created_ms: imported.created_ms,
        directory: Some(imported.directory),
        eab_created_ms,
        revoked_ms: imported.revoked_ms,
    };

    cx.store.put(id, &account)?;
    tidy_index::ACCOUNTS.add(cx, id, account.revoked_or_created_secs());
    if let Some(not_after) = imported.last_expiry {
        tidy_index::set_last_expiry(cx, id, not_after)?;
    }
    let account = id.to_owned();
    cx.store
        .put(&key_index_name, &AcmeAccountKeyIndex { account })
}

/// Records that `account_id` owns a DER-encoded certificate, and so may revoke it. Returns the
/// certificate's expiry, in seconds since the Unix epoch.
pub fn acme_certificate(cx: Cx<'_>, account_id: &str, der: &[u8]) -> Result<i64, Failure> {
    let (serial, not_after) = serial_and_expiry(der)?;
    let account_id = account_id.to_owned();
    cx.store.put(
        &serial,
        &AcmeCertificateOwner {
            account: account_id,
        },
    )?;
    tidy_index::CERTIFICATE_OWNERS.add(cx, &serial, not_after);
    Ok(not_after)
}

/// Stores an unused external account binding key for a `directory` such as `roles/web/acme/`.
pub fn acme_binding(
    cx: Cx<'_>,
    id: &str,
    key: &[u8],
    directory: &str,
    created_ms: u64,
) -> Result<(), Failure> {
    let eab_key = AcmeEabKey {
        key: encode_base64url(key).into(),
        directory: [directory, "directory"].concat(),
        created_ms,
    };
    cx.store.put(id, &eab_key)
}

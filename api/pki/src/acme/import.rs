//! Stores the ACME settings, accounts and bindings of another server.

use strongroom_kit::{Cx, Failure, Fields, fields};

use super::{
    bindings::Binding,
    jws::{Jwk, encode},
    reach,
    records::{Account, AccountKey, Owner},
    request::{keep_nonce_key, name_of},
    schedule,
    settings::Settings,
    targets::Local,
};
use crate::import::serial_and_expiry;

/// An ACME account of the other server. Times are milliseconds since the Unix epoch.
pub struct AcmeAccount {
    /// Its public key, as a JWK in JSON.
    pub key: Vec<u8>,
    /// `valid`, `deactivated` or `revoked`.
    pub status: String,
    /// Contact URLs.
    pub contact: Vec<String>,
    /// As `roles/web/acme/`.
    pub directory: String,
    /// When it was created.
    pub created_ms: u64,
    /// When it was revoked.
    pub revoked_ms: Option<u64>,
    /// The ID and the creation time of its external account binding.
    pub binding: Option<(String, u64)>,
    /// When its last certificate expires, in seconds since the Unix epoch.
    pub last_expiry: Option<i64>,
}

/// Stores the fields of `config/acme`. Unlike the endpoint, it accepts roles and issuers that have been deleted.
pub async fn acme_settings(cx: Cx<'_>, given: &Fields) -> Result<(), Failure> {
    let settings: Settings = fields::from_json((**given).clone())?;
    let policy = settings.default_directory_policy.as_str();
    if !matches!(policy, "sign-verbatim" | "forbid") && !policy.starts_with("role:") {
        return Err(Failure::bad(
            "its default_directory_policy is not supported",
        ));
    }
    if !matches!(
        settings.eab_policy.as_str(),
        "not-required" | "new-account-required" | "always-required"
    ) {
        return Err(Failure::bad("its eab_policy is not supported"));
    }
    let resolver = &settings.dns_resolver;
    if !resolver.is_empty() && resolver.parse::<std::net::SocketAddr>().is_err() {
        return Err(Failure::bad(
            "its dns_resolver is not an IP address and a port",
        ));
    }
    reach::check_ranges(&settings.challenge_excluded_ip_ranges)?;
    reach::check_ranges(&settings.challenge_permitted_ip_ranges)?;
    keep_nonce_key(cx).await?;
    Local::restrict_if_new(cx).await?;
    cx.store.put("", &settings)
}

/// Stores and indexes an account.
pub fn acme_account(cx: Cx<'_>, id: &str, new: AcmeAccount) -> Result<(), Failure> {
    let unsupported = || Failure::bad("the account's key is not a supported JWK");
    let key: Jwk = serde_json::from_slice(&new.key).map_err(|_| unsupported())?;
    let name = name_of(&key).map_err(|_| unsupported())?;
    let (eab, eab_created_ms) = new.binding.unzip();
    let account = Account {
        key,
        status: new.status,
        contact: new.contact,
        eab,
        created_ms: new.created_ms,
        directory: Some(new.directory),
        eab_created_ms,
        revoked_ms: new.revoked_ms,
    };
    cx.store.put(id, &account)?;
    schedule::ACCOUNTS.add(cx, id, account.changed_at());
    if let Some(not_after) = new.last_expiry {
        schedule::set_last_expiry(cx, id, not_after)?;
    }
    let account = id.to_owned();
    cx.store.put(&name, &AccountKey { account })
}

/// Lets `account` revoke a certificate, which is in DER. Returns when that expires, in seconds since the Unix epoch.
pub fn acme_certificate(cx: Cx<'_>, account: &str, der: &[u8]) -> Result<i64, Failure> {
    let (serial, not_after) = serial_and_expiry(der)?;
    let account = account.to_owned();
    cx.store.put(&serial, &Owner { account })?;
    schedule::OWNERS.add(cx, &serial, not_after);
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
    let binding = Binding {
        key: encode(key).into(),
        directory: [directory, "directory"].concat(),
        created_ms,
    };
    cx.store.put(id, &binding)
}

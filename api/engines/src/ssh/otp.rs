//! `creds/…`, `verify` and `lookup`: one-time passwords (OTPs), each valid for one login to one
//! host. The host calls `verify` to learn which user an OTP belongs to.
//!
//! An OTP is stored under its hash, in a folder for the 32-day period in which it expires, so that
//! unused ones can be found and removed.
//!
//! A *zero-address* role issues OTPs for any IP address.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Response, Secret, StoredRecord, crypto::Sha256, random};

use super::{
    roles::{SshRole, split_commas},
    zero_address::SshZeroAddressConfig,
};
use crate::names::check_name_allowing_at_sign;

/// The host, role and user for which an OTP was issued.
#[derive(Serialize, Deserialize)]
struct SshOtpRecord {
    ip: String,
    role_name: String,
    username: String,
    /// Expiry time, in seconds since the Unix epoch.
    #[serde(rename = "until")]
    expires_at: u64,
}

impl StoredRecord for SshOtpRecord {
    const FOLDER: &str = "otp";
}

/// Maximum TTL of an OTP (32 days). It is also the length of a period, so a valid OTP is in the
/// folder of the current period or the next.
const MAX_OTP_TTL_SECS: u64 = 2_764_800;

/// Returns the storage path of an OTP that expires in `period`.
fn otp_path(period: u64, otp: &str) -> String {
    format!("{period}/{}", hex::encode(Sha256::digest(otp)))
}

/// Removes unused OTPs of past periods, at most 1,000 per period in one call.
async fn remove_expired_otps(cx: Cx<'_>) -> Result<(), Failure> {
    for folder in cx.store.names::<SshOtpRecord>("").await? {
        let period = folder.trim_end_matches('/').parse::<u64>();
        if period.is_ok_and(|period| period < cx.now() / MAX_OTP_TTL_SECS) {
            for hash in cx
                .store
                .names::<SshOtpRecord>(&folder)
                .await?
                .iter()
                .take(1000)
            {
                cx.store.remove::<SshOtpRecord>(&format!("{folder}{hash}"));
            }
        }
    }
    Ok(())
}

/// The host and user of a one-time password.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct GenerateSshOtpRequest {
    /// Name of the role.
    role: String,
    /// IP address of the target host.
    ip: String,
    /// User to log in as on the host. Empty uses the role's `default_user`.
    username: String,
}

#[derive(Serialize, JsonSchema)]
struct SshOtpResponse {
    /// IP address of the target host.
    ip: String,
    /// The one-time password.
    key: Secret,
    /// Type of credential. Always `otp`.
    key_type: &'static str,
    /// SSH port of the host, from the role.
    port: u16,
    /// User that the OTP is valid for.
    username: String,
}

fn parse_ip(text: &str) -> Result<IpAddr, Failure> {
    if text.is_empty() {
        return Err(Failure::bad_request("Missing ip"));
    }
    let address = text.parse();
    address.map_err(|_| Failure::BadRequest(format!("Invalid IP {text:?}")))
}

pub(super) async fn generate_otp(
    cx: Cx<'_>,
    params: GenerateSshOtpRequest,
) -> Result<Response, Failure> {
    check_name_allowing_at_sign(&params.role)?;
    let host = parse_ip(&params.ip)?;
    let role = cx.store.get::<SshRole>(&params.role).await?;
    let role =
        role.ok_or_else(|| Failure::BadRequest(format!("Role {:?} not found", params.role)))?;

    if role.is_ca() {
        // Without `-mode`, `vault ssh` switches to certificates when it finds the first words.
        return Err(Failure::bad_request(
            "key type unknown for one-time passwords: this role signs certificates",
        ));
    }

    let username = match (params.username.as_str(), role.default_user.as_str()) {
        ("", "") => {
            return Err(Failure::bad_request(
                "No default username registered. Use 'username' option",
            ));
        }
        ("", default_user) => default_user.to_owned(),
        (requested_user, _) => requested_user.to_owned(),
    };

    let allowed = split_commas(&role.allowed_users);
    let is_allowed = role.allowed_users == "*" || allowed.contains(&username);
    if username != role.default_user && !is_allowed {
        return Err(Failure::bad_request(if allowed.is_empty() {
            "username is neither the role's default_user nor in its allowed_users"
        } else {
            "Username is not present is allowed users list"
        }));
    }

    let zero_address_config = cx
        .store
        .get::<SshZeroAddressConfig>("")
        .await?
        .unwrap_or_default();
    if !(zero_address_config.roles.contains(&params.role) || role.covers_host(host)) {
        return Err(Failure::bad_request(
            "Error validating IP: IP does not belong to role",
        ));
    }

    remove_expired_otps(cx).await?;
    let otp = random::uuid()?;
    let ttl = cx.request.mount.default_lease_ttl.min(MAX_OTP_TTL_SECS);
    let expires_at = cx.now().saturating_add(ttl);
    let stored = SshOtpRecord {
        ip: host.to_string(),
        role_name: params.role,
        username,
        expires_at,
    };
    cx.store
        .put(&otp_path(expires_at / MAX_OTP_TTL_SECS, &otp), &stored)?;

    let response = Response::from_data(&SshOtpResponse {
        ip: stored.ip,
        key: otp.into(),
        key_type: "otp",
        port: role.port,
        username: stored.username,
    })?;
    Ok(Response {
        lease_duration: ttl,
        ..response
    })
}

/// A one-time password to verify.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct VerifySshOtpRequest {
    /// One-time password to verify.
    otp: Secret,
}

/// The OTP that hosts send to check that they can reach the server.
const ECHO_REQUEST: &str = "verify-echo-request";
const ECHO_RESPONSE: &str = "verify-echo-response";

#[derive(Serialize, JsonSchema)]
struct SshEchoResponse {
    /// `verify-echo-response`, the reply to the connectivity check `verify-echo-request`.
    message: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct VerifySshOtpResponse {
    /// IP address of the target host.
    ip: String,
    /// Name of the role that issued the OTP.
    role_name: String,
    /// User that the OTP is valid for.
    username: String,
}

/// Consumes an OTP, and returns the host, role and user for which it was issued.
pub(super) async fn verify_otp(
    cx: Cx<'_>,
    params: VerifySshOtpRequest,
) -> Result<Response, Failure> {
    let otp = params.otp.reveal();
    if otp == ECHO_REQUEST {
        return Response::from_data(&SshEchoResponse {
            message: ECHO_RESPONSE,
        });
    }

    let period = cx.now() / MAX_OTP_TTL_SECS;
    for path in [otp_path(period, otp), otp_path(period + 1, otp)] {
        let Some(record) = cx.store.get::<SshOtpRecord>(&path).await? else {
            continue;
        };
        if record.expires_at <= cx.now() {
            break;
        }
        cx.store.remove::<SshOtpRecord>(&path);
        return Response::from_data(&VerifySshOtpResponse {
            ip: record.ip,
            role_name: record.role_name,
            username: record.username,
        });
    }
    Err(Failure::bad_request("OTP not found"))
}

/// Selects a host.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LookupSshRolesRequest {
    /// IP address of the target host.
    ip: String,
}

/// Names of roles.
#[derive(Serialize, JsonSchema)]
pub(super) struct LookupSshRolesResponse {
    /// Names of the roles that issue OTPs for the address. `null` if there are none.
    roles: Option<Vec<String>>,
}

/// Lists the roles that issue OTPs for a host.
pub(super) async fn lookup_roles(
    cx: Cx<'_>,
    params: LookupSshRolesRequest,
) -> Result<Data<LookupSshRolesResponse>, Failure> {
    let host = parse_ip(&params.ip)?;
    let zero_address_config = cx
        .store
        .get::<SshZeroAddressConfig>("")
        .await?
        .unwrap_or_default();
    let mut roles = Vec::new();
    for name in cx.store.names::<SshRole>("").await? {
        let role = cx.store.get::<SshRole>(&name).await?;
        let covers_host = |role: &SshRole| !role.is_ca() && role.covers_host(host);
        if zero_address_config.roles.contains(&name) || role.as_ref().is_some_and(covers_host) {
            roles.push(name);
        }
    }
    let roles = if roles.is_empty() { None } else { Some(roles) };
    Ok(Data(LookupSshRolesResponse { roles }))
}

pub(super) async fn read_zero_address(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<SshZeroAddressConfig>, Failure> {
    cx.store.get_or_not_found("").await.map(Data)
}

pub(super) async fn write_zero_address(
    cx: Cx<'_>,
    params: SshZeroAddressConfig,
) -> Result<(), Failure> {
    if params.roles.is_empty() {
        return Err(Failure::bad_request("Missing roles"));
    }
    for name in &params.roles {
        if cx.store.get::<SshRole>(name).await?.is_none() {
            return Err(Failure::BadRequest(format!("Role {name:?} does not exist")));
        }
    }
    cx.store.put("", &params)
}

//! `creds/…`, `verify`, `lookup`: passwords that are good for one login to one host. The host asks here whose a password is.
//!
//! A password is found by its hash and by the time until when it is good, so that unused ones can be found.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept, Secret, crypto::Sha256, made};

use super::{
    roles::{Role, split},
    zero_address::ZeroAddress,
};
use crate::names::check_name_with_at as check_name;

/// What a password is for.
#[derive(Serialize, Deserialize)]
struct Otp {
    ip: String,
    role_name: String,
    username: String,
    /// Seconds since the Unix epoch.
    until: u64,
}

impl Kept for Otp {
    const FOLDER: &str = "otp";
}

/// The longest that a password is good, seconds.
const LONGEST: u64 = 2_764_800;

/// Where a password is whose end lies in this period.
fn place(period: u64, otp: &str) -> String {
    format!("{period}/{}", hex::encode(Sha256::digest(otp)))
}

/// Removes passwords that nobody has used in time, some of them.
async fn tidy(cx: Cx<'_>) -> Result<(), Failure> {
    for folder in cx.store.names::<Otp>("").await? {
        let period = folder.trim_end_matches('/').parse::<u64>();
        if period.is_ok_and(|period| period < cx.now() / LONGEST) {
            for hash in cx.store.names::<Otp>(&folder).await?.iter().take(1000) {
                cx.store.remove::<Otp>(&format!("{folder}{hash}"));
            }
        }
    }
    Ok(())
}

/// The host and user of a one-time password.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Wanted {
    /// Name of the role.
    role: String,
    /// IP address of the target host.
    ip: String,
    /// User to log in as on the host. Empty uses the role's `default_user`.
    username: String,
}

#[derive(Serialize, JsonSchema)]
struct Made {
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

fn address(text: &str) -> Result<IpAddr, Failure> {
    if text.is_empty() {
        return Err(Failure::bad("Missing ip"));
    }
    let address = text.parse();
    address.map_err(|_| Failure::BadRequest(format!("Invalid IP {text:?}")))
}

/// Makes one.
pub(super) async fn make(cx: Cx<'_>, ask: Wanted) -> Result<Answer, Failure> {
    check_name(&ask.role)?;
    let host = address(&ask.ip)?;
    let role = cx.store.get::<Role>(&ask.role).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("Role {:?} not found", ask.role)))?;
    let username = match (ask.username.as_str(), role.default_user.as_str()) {
        ("", "") => {
            return Err(Failure::bad(
                "No default username registered. Use 'username' option",
            ));
        }
        ("", usual) => usual.to_owned(),
        (wanted, _) => wanted.to_owned(),
    };
    let allowed = split(&role.allowed_users);
    let is_allowed = role.allowed_users == "*" || allowed.contains(&username);
    if username != role.default_user && !is_allowed {
        return Err(Failure::bad(if allowed.is_empty() {
            "username is neither the role's default_user nor in its allowed_users"
        } else {
            "Username is not present is allowed users list"
        }));
    }
    let everywhere = cx.store.get::<ZeroAddress>("").await?.unwrap_or_default();
    if role.is_ca() || !(everywhere.roles.contains(&ask.role) || role.has(host)) {
        return Err(Failure::bad(
            "Error validating IP: IP does not belong to role",
        ));
    }
    tidy(cx).await?;
    let otp = made::uuid()?;
    let ttl = cx.request.mount.default_lease_ttl.min(LONGEST);
    let until = cx.now().saturating_add(ttl);
    let stored = Otp {
        ip: host.to_string(),
        role_name: ask.role,
        username,
        until,
    };
    cx.store.put(&place(until / LONGEST, &otp), &stored)?;
    let answer = Answer::of(&Made {
        ip: stored.ip,
        key: otp.into(),
        key_type: "otp",
        port: role.port,
        username: stored.username,
    })?;
    Ok(Answer {
        lease_duration: ttl,
        ..answer
    })
}

/// A one-time password to verify.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Used {
    /// One-time password to verify.
    otp: Secret,
}

/// What hosts ask to see whether they reach the server.
const ECHO: (&str, &str) = ("verify-echo-request", "verify-echo-response");

#[derive(Serialize, JsonSchema)]
struct Echo {
    /// `verify-echo-response`, the reply to the connectivity check `verify-echo-request`.
    message: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct Verified {
    /// IP address of the target host.
    ip: String,
    /// Name of the role that issued the OTP.
    role_name: String,
    /// User that the OTP is valid for.
    username: String,
}

/// Says whose it is, once.
pub(super) async fn verify(cx: Cx<'_>, ask: Used) -> Result<Answer, Failure> {
    let otp = ask.otp.reveal();
    if otp == ECHO.0 {
        return Answer::of(&Echo { message: ECHO.1 });
    }
    let period = cx.now() / LONGEST;
    for place in [place(period, otp), place(period + 1, otp)] {
        let Some(found) = cx.store.get::<Otp>(&place).await? else {
            continue;
        };
        if found.until <= cx.now() {
            break;
        }
        cx.store.remove::<Otp>(&place);
        return Answer::of(&Verified {
            ip: found.ip,
            role_name: found.role_name,
            username: found.username,
        });
    }
    Err(Failure::bad("OTP not found"))
}

/// Selects a host.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Host {
    /// IP address of the target host.
    ip: String,
}

/// Names of roles.
#[derive(Serialize, JsonSchema)]
pub(super) struct Roles {
    /// Names of the roles that issue OTPs for the address. `null` if there are none.
    roles: Option<Vec<String>>,
}

/// Lists roles that give passwords for a host.
pub(super) async fn lookup(cx: Cx<'_>, ask: Host) -> Result<Data<Roles>, Failure> {
    let host = address(&ask.ip)?;
    let everywhere = cx.store.get::<ZeroAddress>("").await?.unwrap_or_default();
    let mut roles = Vec::new();
    for name in cx.store.names::<Role>("").await? {
        let role = cx.store.get::<Role>(&name).await?;
        let gives = |role: &Role| !role.is_ca() && role.has(host);
        if everywhere.roles.contains(&name) || role.as_ref().is_some_and(gives) {
            roles.push(name);
        }
    }
    let roles = (!roles.is_empty()).then_some(roles);
    Ok(Data(Roles { roles }))
}

/// Shows them.
pub(super) async fn zero_address(cx: Cx<'_>, (): ()) -> Result<Data<ZeroAddress>, Failure> {
    cx.store.need("").await.map(Data)
}

/// Changes which there are.
pub(super) async fn set_zero_address(cx: Cx<'_>, ask: ZeroAddress) -> Result<(), Failure> {
    if ask.roles.is_empty() {
        return Err(Failure::bad("Missing roles"));
    }
    for name in &ask.roles {
        if cx.store.get::<Role>(name).await?.is_none() {
            return Err(Failure::BadRequest(format!("Role {name:?} does not exist")));
        }
    }
    cx.store.put("", &ask)
}

//! Decides whether the directory still has a stored password.
//!
//! A directory also refuses the right password of a locked or restricted account. A password is
//! therefore stale only if the directory reports a later change too.

use serde::{Deserialize, Serialize};
use strongroom_external::rotation::CredentialVerdict;
use strongroom_kit::{Cx, Failure, Secret, StoredRecord};

use super::{
    claims::username_key,
    config::LdapEngineConfig,
    directory::{LdapAccount, LdapDirectory},
};

/// The difference between two clocks that Kerberos tolerates.
const MAX_CLOCK_SKEW_MS: u64 = 5 * 60_000;

pub(super) const LOCKED: &str = "the account is locked, and a new password could unlock it";
const REFUSED: &str = "the directory refuses it, but shows no later change in pwdChangedTime or \
    pwdLastSet, so the account may only be restricted";
const STILL_ACCEPTED: &str = "the directory shows a later change, but still accepts it";

/// The time of an account's last rotation by both clocks, so that they need not agree.
#[derive(Serialize, Deserialize)]
struct PasswordChangeTime {
    rotated_ms: u64,
    directory_ms: u64,
}

impl StoredRecord for PasswordChangeTime {
    const FOLDER: &str = "password-change-time";
}

/// Records the directory's time of this request's rotation, if it has one.
pub(super) fn record_change(
    cx: Cx<'_>,
    username: &str,
    directory_ms: Option<u64>,
) -> Result<(), Failure> {
    let rotated_ms = cx.request.now_ms;
    directory_ms.map_or(Ok(()), |directory_ms| {
        cx.store.put(
            &username_key(username),
            &PasswordChangeTime {
                rotated_ms,
                directory_ms,
            },
        )
    })
}

pub(super) fn forget(cx: Cx<'_>, username: &str) {
    cx.store
        .remove::<PasswordChangeTime>(&username_key(username));
}

/// `rotated_ms` is when `password` was set, or 0 if that is unknown. An empty one was never set.
pub(super) async fn verdict(
    cx: Cx<'_>,
    account: LdapAccount<'_>,
    password: &Secret,
    rotated_ms: u64,
) -> Result<CredentialVerdict, Failure> {
    if password.reveal().is_empty() {
        return Ok(CredentialVerdict::Current);
    }
    let recorded: Option<PasswordChangeTime> =
        cx.store.get(&username_key(account.username)).await?;
    // An import and a rotation by version 0.3.0 record no time of the directory.
    let (set_ms, tolerance_ms) = match recorded.filter(|time| time.rotated_ms == rotated_ms) {
        Some(time) => (Some(time.directory_ms), 0),
        None => (
            (1..=cx.request.now_ms)
                .contains(&rotated_ms)
                .then_some(rotated_ms),
            MAX_CLOCK_SKEW_MS,
        ),
    };
    let mut directory = LdapDirectory::connect(cx, &LdapEngineConfig::load(cx).await?).await?;
    let (dn, state) = directory.password_state(account).await?;
    let later_by_ms = state
        .changed_ms
        .zip(set_ms)
        .map(|(changed, set)| changed.saturating_sub(set));
    if later_by_ms == Some(0) {
        return Ok(CredentialVerdict::Current);
    }
    if state.is_locked {
        return Ok(CredentialVerdict::Unknown(LOCKED));
    }
    let is_changed = later_by_ms > Some(tolerance_ms);
    Ok(
        match (is_changed, directory.accepts(&dn, password).await?) {
            (false, true) => CredentialVerdict::Current,
            (false, false) => CredentialVerdict::Unknown(REFUSED),
            // Active Directory accepts the previous password for an hour.
            (true, true) => CredentialVerdict::Unknown(STILL_ACCEPTED),
            (true, false) => CredentialVerdict::Stale,
        },
    )
}

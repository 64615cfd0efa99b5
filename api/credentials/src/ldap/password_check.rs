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
    directory::{BindOutcome, LdapAccount, LdapDirectory},
};

/// The difference between two clocks that Kerberos tolerates.
const MAX_CLOCK_SKEW_MS: u64 = 5 * 60_000;

pub(super) const LOCKED: &str = "the account is locked, and a new password could unlock it";
const REFUSED: &str = "the directory refuses it, but shows no later change in pwdChangedTime or \
    pwdLastSet, so the account may only be restricted";
const STILL_ACCEPTED: &str = "the directory shows a later change, but still accepts it";

/// The time of an account's last rotation by both clocks, so that they need not agree.
#[derive(Serialize, Deserialize)]
pub(super) struct PasswordChangeTime {
    rotated_ms: u64,
    pub(super) directory_ms: Option<u64>,
    pub(super) timeline: String,
}

impl StoredRecord for PasswordChangeTime {
    const FOLDER: &str = "password-change-time";
}

impl PasswordChangeTime {
    /// That of the rotation at `rotated_ms`. An import and version 0.3.0 record none.
    pub(super) async fn load(
        cx: Cx<'_>,
        username: &str,
        rotated_ms: u64,
    ) -> Result<Option<Self>, Failure> {
        let recorded: Option<Self> = cx.store.get(&username_key(username)).await?;
        Ok(recorded.filter(|time| time.rotated_ms == rotated_ms))
    }
}

/// Records this request's rotation.
pub(super) fn record_change(
    cx: Cx<'_>,
    username: &str,
    directory_ms: Option<u64>,
) -> Result<(), Failure> {
    let time = PasswordChangeTime {
        rotated_ms: cx.request.now_ms,
        directory_ms,
        timeline: cx.store.timeline(),
    };
    cx.store.put(&username_key(username), &time)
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
    let recorded = PasswordChangeTime::load(cx, account.username, rotated_ms).await?;
    let (set_ms, tolerance_ms) = match recorded.and_then(|time| time.directory_ms) {
        Some(directory_ms) => (Some(directory_ms), 0),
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
    let is_changed = later_by_ms > Some(tolerance_ms);
    Ok(match directory.test_password(&dn, password).await? {
        BindOutcome::Locked => CredentialVerdict::Unknown(LOCKED),
        // Active Directory accepts the previous password for an hour.
        BindOutcome::Accepted if is_changed => CredentialVerdict::Unknown(STILL_ACCEPTED),
        BindOutcome::Accepted => CredentialVerdict::Current,
        BindOutcome::Refused if is_changed => CredentialVerdict::Stale,
        BindOutcome::Refused => CredentialVerdict::Unknown(REFUSED),
    })
}

//! Locks out the borrowers whose check-outs a restore or a DR promotion has lost, and ends the
//! check-outs that it has revived.
//!
//! A check-out leaves no trace in the directory, so any available account may have a borrower.

use async_trait::async_trait;
use strongroom_external::rotation::{
    CredentialVerdict, RotationLock, UnscheduledCredentialRepair, was_set_in_new_mount,
};
use strongroom_kit::{Cx, Failure, Page, with_external_timeout};

use super::accounts::{LibraryAccount, LibraryRotator};
use crate::ldap::{
    config::LdapEngineConfig,
    directory::{BindOutcome, LdapDirectory},
    password_check::{self, LOCKED, PasswordChangeTime},
};

#[async_trait]
impl UnscheduledCredentialRepair for LibraryRotator {
    async fn record_names(&self, cx: Cx<'_>, page: &Page) -> Result<Vec<String>, Failure> {
        cx.store.names_page::<LibraryAccount>("", page).await
    }

    async fn repair(&self, cx: Cx<'_>, record_name: &str) -> Result<(), Failure> {
        let found: LibraryAccount = cx.store.independent().get_or_not_found(record_name).await?;
        let _lock = found.credential().lock(cx).await?;
        let mut account: LibraryAccount = cx.store.get_or_not_found(record_name).await?;
        if was_set_in_new_mount(cx, account.confirmed_ms).await? {
            return Ok(());
        }
        let verdict = match &account.check_out {
            Some(check_out) if check_out.is_ending => CredentialVerdict::Stale,
            None if account.confirmed_ms > 0 => match is_locked(cx, &account).await {
                Ok(true) => CredentialVerdict::Unknown(LOCKED),
                // The rotation reports an account that cannot be found.
                Ok(false) | Err(Failure::BadRequest(_)) => CredentialVerdict::Stale,
                Err(failure) => return Err(failure),
            },
            // Its borrower needs this password, and so would the source of an import after a
            // rollback.
            Some(_) | None => verdict(cx, &account).await?,
        };
        match verdict {
            CredentialVerdict::Stale => {
                if let Some(check_out) = &mut account.check_out {
                    check_out.is_ending = true;
                }
                account.credential().resume_soon(cx).await?;
            }
            CredentialVerdict::Unknown(reason) => {
                account.credential().report_unconfirmed(cx, reason).await?
            }
            CredentialVerdict::Current if account.confirmed_ms == 0 => {
                account.confirmed_ms = cx.request.now_ms
            }
            CredentialVerdict::Current => {}
        }
        account.put(cx)?;
        cx.store.commit_now().await
    }
}

/// Before a check-out, replaces a password that may not work, or that a borrower may have. Any other
/// is lent as it is: under a minimum password age, a change would make the check-in fail.
pub(super) async fn rotate_if_in_doubt(
    cx: Cx<'_>,
    account: &LibraryAccount,
    lock: &RotationLock,
) -> Result<(), Failure> {
    let store = &cx.store.independent();
    let cx = Cx { store, ..cx };
    if with_external_timeout(Box::pin(may_lend_stored(cx, account))).await? {
        return Ok(());
    }
    // If the rotation fails, later check-outs must not repeat the bind until the account is locked.
    password_check::forget(cx, &account.username);
    store.commit_now().await?;
    account.credential().rotate_locked(cx, lock).await
}

/// Whether the stored password works and has never been lent. Fails for a locked account.
async fn may_lend_stored(cx: Cx<'_>, account: &LibraryAccount) -> Result<bool, Failure> {
    let mut directory = LdapDirectory::connect(cx, &LdapEngineConfig::load(cx).await?).await?;
    let (dn, state) = directory.password_state(account.entry()).await?;
    // Only on the timeline on which a password was set are all its check-outs known.
    let change = PasswordChangeTime::load(cx, &account.username, account.confirmed_ms).await?;
    let is_unused = !account.credential().has_unfinished_rotation(cx).await?
        && change.is_some_and(|change| {
            change.timeline == cx.store.timeline() && state.changed_ms <= change.directory_ms
        });
    if !is_unused && !state.shows_lock {
        return Ok(false);
    }
    match directory.test_password(&dn, &account.password).await? {
        BindOutcome::Accepted => Ok(is_unused),
        BindOutcome::Refused => Ok(false),
        BindOutcome::Locked => Err(Failure::Refused(format!(
            "cannot lend {:?}: {LOCKED}",
            account.username
        ))),
    }
}

async fn verdict(cx: Cx<'_>, account: &LibraryAccount) -> Result<CredentialVerdict, Failure> {
    let check =
        password_check::verdict(cx, account.entry(), &account.password, account.confirmed_ms);
    with_external_timeout(Box::pin(check)).await
}

async fn is_locked(cx: Cx<'_>, account: &LibraryAccount) -> Result<bool, Failure> {
    let mut directory = LdapDirectory::connect(cx, &LdapEngineConfig::load(cx).await?).await?;
    let (dn, state) = directory.password_state(account.entry()).await?;
    Ok(state.shows_lock
        && directory.test_password(&dn, &account.password).await? == BindOutcome::Locked)
}

//! Locks out the borrowers whose check-outs a restore or a DR promotion has lost, and ends the
//! check-outs that it has revived.
//!
//! A check-out leaves no trace in the directory, so any available account may have a borrower.

use std::collections::BTreeMap;

use async_trait::async_trait;
use strongroom_external::rotation::{
    CredentialVerdict, RotationLock, UnscheduledCredentialRepair, is_repair_unfinished,
    was_set_in_new_mount,
};
use strongroom_kit::{Cx, Failure, Page, crypto::Sha256, with_external_timeout};
use tokio::sync::Mutex;

use super::accounts::{LibraryAccount, LibraryRotator};
use crate::ldap::{
    config::LdapEngineConfig,
    directory::LdapDirectory,
    password_check::{self, LOCKED},
};

/// The hash of the last password that this node has lent, by mount accessor and username. It covers
/// the seconds between a restore and its repair.
static LAST_LOANS: Mutex<BTreeMap<[String; 2], [u8; 32]>> = Mutex::const_new(BTreeMap::new());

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
    let (key, hash) = loan(cx, account);
    let was_lent = LAST_LOANS.lock().await.get(&key) == Some(&hash);
    let is_in_doubt = was_lent
        || account.is_new()
        || account.credential().has_unfinished_rotation(cx).await?
        || is_repair_unfinished(cx).await?
        || verdict(cx, account).await? != CredentialVerdict::Current;
    if !is_in_doubt {
        return Ok(());
    }
    if is_locked(cx, account).await? {
        return Err(Failure::Refused(format!(
            "cannot lend {:?}: {LOCKED}",
            account.username
        )));
    }
    account.credential().rotate_locked(cx, lock).await
}

pub(super) async fn remember_loan(cx: Cx<'_>, account: &LibraryAccount) {
    let (key, hash) = loan(cx, account);
    LAST_LOANS.lock().await.insert(key, hash);
}

fn loan(cx: Cx<'_>, account: &LibraryAccount) -> ([String; 2], [u8; 32]) {
    let key = [
        cx.request.mount.accessor.to_owned(),
        account.username.clone(),
    ];
    (key, Sha256::digest(account.password.reveal()))
}

async fn verdict(cx: Cx<'_>, account: &LibraryAccount) -> Result<CredentialVerdict, Failure> {
    let check =
        password_check::verdict(cx, account.entry(), &account.password, account.confirmed_ms);
    with_external_timeout(Box::pin(check)).await
}

async fn is_locked(cx: Cx<'_>, account: &LibraryAccount) -> Result<bool, Failure> {
    let mut directory = LdapDirectory::connect(cx, &LdapEngineConfig::load(cx).await?).await?;
    let (_, state) = directory.password_state(account.entry()).await?;
    Ok(state.is_locked)
}

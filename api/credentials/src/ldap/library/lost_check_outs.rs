//! Locks out the borrowers whose check-outs a restore or a DR promotion has lost, and ends the
//! check-outs that it has revived.

use async_trait::async_trait;
use strongroom_external::rotation::{UnscheduledCredentialRepair, was_set_in_new_mount};
use strongroom_kit::{Cx, Failure, Page, with_external_timeout};

use super::accounts::{LibraryAccount, LibraryRotator};
use crate::ldap::directory::{LdapAccount, is_password_stale};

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
        if needs_rotation(cx, &account).await? {
            if let Some(check_out) = &mut account.check_out {
                check_out.is_ending = true;
            }
            account.credential().resume_soon(cx).await?;
        } else if account.confirmed_ms == 0 {
            account.confirmed_ms = cx.request.now_ms;
        }
        account.put(cx)?;
        cx.store.commit_now().await
    }
}

/// A password that nobody needs is replaced without a test: Active Directory accepts the previous
/// password for an hour, which would hide one lost check-out.
async fn needs_rotation(cx: Cx<'_>, account: &LibraryAccount) -> Result<bool, Failure> {
    let is_needed = match &account.check_out {
        Some(check_out) => !check_out.is_ending,
        // The source of an import would lend this password after a rollback.
        None => account.confirmed_ms == 0,
    };
    if !is_needed {
        return Ok(true);
    }
    let entry = LdapAccount {
        username: &account.username,
        dn: "",
    };
    with_external_timeout(is_password_stale(cx, entry, &account.password)).await
}

//! `tidy_acme`: removes expired orders and unused accounts.
//!
//! Invariant: an account stays until `acme_account_safety_buffer` has passed since it was created,
//! since it was revoked, and since its last certificate expired. A client could not replace a
//! removed account by itself, because its external account binding key is single-use.
//!
//! `OPEN_ORDERS` indexes orders by their own expiry, and `ISSUED_ORDERS` by their certificate's. An
//! *owner* record names the account that ordered a certificate.

use std::collections::BTreeSet;

use strongroom_kit::{Cx, Failure};

use super::{
    now_secs,
    records::{
        AcmeAccountKeyIndex, AcmeAccountRecord, AcmeAuthorization, AcmeCertificateOwner, AcmeOrder,
        order_or_authorization_path, stored_certificate_expiry,
    },
    request::thumbprint_hex,
    tidy_index::{self, ACCOUNTS, CERTIFICATE_OWNERS, ISSUED_ORDERS, OPEN_ORDERS},
};
use crate::{
    tidy_bounds::{TidyCutoffs, TidyLimits, is_cancelled},
    time_index,
};

/// Approximate number of records that one command removes.
const BATCH_SIZE: usize = 200;

/// One [round](crate::tidy), a bounded part of an ACME tidy operation, and the counts of what it
/// has removed.
#[derive(Default)]
pub(crate) struct AcmeTidyRound {
    pub(crate) removed_orders: u64,
    pub(crate) removed_accounts: u64,
    /// The cutoff times that identify the tidy operation which this round continues in the
    /// background, if any. A batch commits only if that operation has not been cancelled or
    /// replaced.
    pub(crate) background_operation: Option<TidyCutoffs>,
}

#[derive(Clone, Copy)]
enum AcmeTidyRecordType {
    Order,
    CertificateOwner,
    Account,
}

impl AcmeTidyRound {
    /// Removes expired orders, and accounts that have been unused since before `cutoff` (in seconds
    /// since the Unix epoch), unless they have a certificate that expires after it. Returns whether
    /// nothing is left to remove.
    pub(crate) async fn run(
        &mut self,
        cx: Cx<'_>,
        cutoff: i64,
        limits: TidyLimits,
    ) -> Result<bool, Failure> {
        if !time_index::is_enabled(cx) {
            let removed = tidy_by_scan(cx, cutoff, limits.max_removals).await?;
            self.removed_orders = removed.orders;
            self.removed_accounts = removed.accounts;
            return Ok(self.removed_orders.max(self.removed_accounts) < limits.max_removals);
        }

        // Until the backfill has indexed the records from before feature level 2, the index may
        // lack an account's certificates.
        if !tidy_index::backfill(cx, limits.max_backfill).await? {
            return Ok(false);
        }

        let mut visited_count = 0;
        for (index, due_before, record_type) in [
            (OPEN_ORDERS, now_secs(cx), AcmeTidyRecordType::Order),
            (ISSUED_ORDERS, cutoff, AcmeTidyRecordType::Order),
            (
                CERTIFICATE_OWNERS,
                cutoff,
                AcmeTidyRecordType::CertificateOwner,
            ),
            (ACCOUNTS, cutoff, AcmeTidyRecordType::Account),
        ] {
            let mut due_entries = index.entries_before(due_before);
            let mut batch_len = 0;
            while let Some((name, due_at)) = due_entries.next(cx).await? {
                if visited_count >= limits.max_removals
                    || (batch_len == 0 && is_cancelled(cx, self.background_operation).await?)
                {
                    cx.store.commit_now().await?;
                    return Ok(false);
                }

                visited_count += 1;
                index.remove(cx, &name, due_at);
                batch_len += 1;
                match record_type {
                    AcmeTidyRecordType::Order => {
                        batch_len += self.tidy_order(cx, &name, cutoff).await?
                    }
                    // The record need not be read: the entry is due because the certificate has
                    // expired or is no longer stored.
                    AcmeTidyRecordType::CertificateOwner => {
                        cx.store.remove::<AcmeCertificateOwner>(&name)
                    }
                    AcmeTidyRecordType::Account => {
                        batch_len += self.tidy_account(cx, &name, cutoff).await?
                    }
                }

                if batch_len >= BATCH_SIZE {
                    cx.store.commit_now().await?;
                    batch_len = 0;
                }
            }
            cx.store.commit_now().await?;
        }
        Ok(true)
    }

    /// Removes the order of the index entry `name` (`ACCOUNT,ORDER`) if it is due, and otherwise
    /// indexes it again. Returns the approximate number of records written.
    async fn tidy_order(&mut self, cx: Cx<'_>, name: &str, cutoff: i64) -> Result<usize, Failure> {
        let Some((account_id, id)) = name.split_once(',') else {
            return Ok(0);
        };
        let Some(order) = remove_order_if_expired(cx, account_id, id, cutoff).await? else {
            tidy_index::reindex_order(cx, account_id, id).await?;
            return Ok(1);
        };
        self.removed_orders += 1;
        // The account may now be unused. Time 0 makes its entry due at once.
        ACCOUNTS.add(cx, account_id, 0);
        Ok(order.authorizations.len() + 2)
    }

    /// Removes an unused account that has no orders, or indexes a recently used one again. An
    /// unused account with orders is indexed again when an order is removed. Returns the
    /// approximate number of records written.
    async fn tidy_account(&mut self, cx: Cx<'_>, id: &str, cutoff: i64) -> Result<usize, Failure> {
        let Some(account) = cx.store.get::<AcmeAccountRecord>(id).await? else {
            return Ok(0);
        };
        let last_expiry = tidy_index::last_expiry(cx, id).await?;
        let unused_since = account
            .revoked_or_created_secs()
            .max(last_expiry.unwrap_or(0));
        if unused_since >= cutoff {
            ACCOUNTS.add(cx, id, unused_since);
        } else if !tidy_index::has_orders(cx, id).await? {
            remove_account(cx, id, &account);
            tidy_index::remove_recent_order_and_last_expiry(cx, id);
            self.removed_accounts += 1;
        }
        Ok(4)
    }
}

fn remove_account(cx: Cx<'_>, id: &str, account: &AcmeAccountRecord) {
    if let Ok(key_index_name) = thumbprint_hex(&account.key) {
        cx.store.remove::<AcmeAccountKeyIndex>(&key_index_name);
    }
    cx.store.remove::<AcmeAccountRecord>(id);
}

/// The counts of what a scan has removed.
#[derive(Default)]
struct AcmeRemovals {
    orders: u64,
    accounts: u64,
}

/// Tidies at feature level 1, which has no index. Removes up to `max_removals` orders and as many
/// accounts, each in a command of its own.
async fn tidy_by_scan(cx: Cx<'_>, cutoff: i64, max_removals: u64) -> Result<AcmeRemovals, Failure> {
    let mut removed = AcmeRemovals::default();
    // The accounts that still own certificates. Loaded when first needed.
    let mut certificate_owners = None;
    for id in cx.store.names::<AcmeAccountRecord>("").await? {
        let mut has_orders = false;
        for order_id in cx.store.names::<AcmeOrder>(&id).await? {
            if removed.orders < max_removals
                && remove_order_if_expired(cx, &id, &order_id, cutoff)
                    .await?
                    .is_some()
            {
                removed.orders += 1;
            } else {
                has_orders = true;
            }
            // Commit even if nothing was removed, so that the next command is not conditional on
            // all earlier reads.
            cx.store.commit_now().await?;
        }

        if !has_orders
            && removed.accounts < max_removals
            && load_account_if_older_than(cx, &id, cutoff).await?.is_some()
        {
            if certificate_owners.is_none() {
                certificate_owners = Some(accounts_with_certificates(cx, cutoff).await?);
            }
            let owns_certificate = certificate_owners
                .as_ref()
                .is_some_and(|account_ids| account_ids.contains(&id));
            // Read the account again, so that the removal commits only if it is unchanged.
            if !owns_certificate
                && let Some(account) = load_account_if_older_than(cx, &id, cutoff).await?
            {
                remove_account(cx, &id, &account);
                removed.accounts += 1;
            }
        }
        cx.store.commit_now().await?;
    }
    Ok(removed)
}

/// Removes an expired order, unless its certificate expires after `cutoff`. Returns the removed
/// order.
async fn remove_order_if_expired(
    cx: Cx<'_>,
    account_id: &str,
    id: &str,
    cutoff: i64,
) -> Result<Option<AcmeOrder>, Failure> {
    let path = order_or_authorization_path(account_id, id);
    let order = cx.store.get::<AcmeOrder>(&path).await?;
    let Some(order) = order.filter(|order| order.expires < now_secs(cx)) else {
        return Ok(None);
    };

    let expiry = order.certificate_expiry(cx).await?;
    if expiry.is_some_and(|expiry| expiry >= cutoff) {
        return Ok(None);
    }

    for id in &order.authorizations {
        cx.store
            .remove::<AcmeAuthorization>(&order_or_authorization_path(account_id, id));
    }
    if let Some(serial) = &order.serial {
        cx.store.remove::<AcmeCertificateOwner>(serial);
    }
    cx.store.remove::<AcmeOrder>(&path);
    Ok(Some(order))
}

/// The account, if it was neither created nor revoked since `cutoff`.
async fn load_account_if_older_than(
    cx: Cx<'_>,
    id: &str,
    cutoff: i64,
) -> Result<Option<AcmeAccountRecord>, Failure> {
    let account = cx.store.get::<AcmeAccountRecord>(id).await?;
    Ok(account.filter(|account| account.revoked_or_created_secs() < cutoff))
}

/// The accounts with a certificate that expires after `cutoff`. It also removes the owner records
/// that it finds to be obsolete. The orders do not show these accounts, because version 0.1.0
/// removed them after a day.
async fn accounts_with_certificates(cx: Cx<'_>, cutoff: i64) -> Result<BTreeSet<String>, Failure> {
    let mut account_ids = BTreeSet::new();
    for serial in cx.store.names::<AcmeCertificateOwner>("").await? {
        if let Some(owner) = cx.store.get::<AcmeCertificateOwner>(&serial).await?
            && !account_ids.contains(&owner.account)
        {
            match stored_certificate_expiry(cx, &serial).await? {
                Some(expiry) if expiry >= cutoff => {
                    account_ids.insert(owner.account);
                }
                Some(_) | None => cx.store.remove::<AcmeCertificateOwner>(&serial),
            }
        }
        cx.store.commit_now().await?;
    }
    Ok(account_ids)
}

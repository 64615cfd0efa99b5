//! The [time indexes](crate::time_index) that tell `tidy_acme` which orders and accounts may be due
//! for removal, from feature level 2 on.
//!
//! Invariants, once the *backfill* has indexed the records from before feature level 2
//! - An order is in [`OPEN_ORDERS`] or in [`ISSUED_ORDERS`].
//! - An account without orders is in [`ACCOUNTS`]: removing an order adds an entry for its account.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, StoredRecord};

use super::{
    now_secs,
    records::{
        AcmeAccountRecord, AcmeCertificateOwner, AcmeOrder, order_or_authorization_path,
        stored_certificate_expiry,
    },
};
use crate::time_index::{self, TimeIndex, TimeIndexBackfill};

/// Orders, by their own expiry.
pub(super) const OPEN_ORDERS: TimeIndex = TimeIndex("acme-orders");
/// Orders, by the expiry of their certificate.
pub(super) const ISSUED_ORDERS: TimeIndex = TimeIndex("acme-issued");
/// The [`AcmeCertificateOwner`] records that are imported or from before feature level 2, by the
/// expiry of their certificate. They may have no order.
pub(super) const CERTIFICATE_OWNERS: TimeIndex = TimeIndex("acme-owners");
/// Accounts, by the time of their last known use, or by 0 to have tidy examine them at once.
pub(super) const ACCOUNTS: TimeIndex = TimeIndex("acme-accounts");

/// A recent order of an account. While it exists, the account is known to have orders without
/// listing them.
#[derive(Serialize, Deserialize)]
struct AcmeRecentOrder {
    id: String,
}

impl StoredRecord for AcmeRecentOrder {
    const FOLDER: &str = "acme/recent-order";
}

/// The latest expiry of the certificates that an account obtained before feature level 2, or before
/// it was imported.
#[derive(Serialize, Deserialize)]
struct AcmeLastExpiry {
    /// Seconds since the Unix epoch.
    not_after: i64,
}

impl StoredRecord for AcmeLastExpiry {
    const FOLDER: &str = "acme/last-expiry";
}

/// The name of an order in an index: `ACCOUNT,ORDER`.
fn order_entry_name(account_id: &str, id: &str) -> String {
    [account_id, ",", id].concat()
}

/// Indexes a new order.
pub(super) fn add_order(
    cx: Cx<'_>,
    account_id: &str,
    id: &str,
    order: &AcmeOrder,
) -> Result<(), Failure> {
    if !time_index::is_enabled(cx) {
        return Ok(());
    }
    OPEN_ORDERS.add(cx, &order_entry_name(account_id, id), order.expires);
    cx.store
        .put(account_id, &AcmeRecentOrder { id: id.to_owned() })
}

/// Moves an order to [`ISSUED_ORDERS`]. Its certificate expires at `not_after`.
pub(super) fn mark_issued(
    cx: Cx<'_>,
    account_id: &str,
    id: &str,
    order: &AcmeOrder,
    not_after: i64,
) {
    let name = order_entry_name(account_id, id);
    OPEN_ORDERS.remove(cx, &name, order.expires);
    ISSUED_ORDERS.add(cx, &name, not_after);
}

/// Indexes an existing order by its own expiry or, once that has passed, by the expiry of its
/// certificate.
pub(super) async fn reindex_order(cx: Cx<'_>, account_id: &str, id: &str) -> Result<(), Failure> {
    let Some(order) = cx
        .store
        .get::<AcmeOrder>(&order_or_authorization_path(account_id, id))
        .await?
    else {
        return Ok(());
    };
    let name = order_entry_name(account_id, id);
    match order.certificate_expiry(cx).await? {
        Some(not_after) if order.expires < now_secs(cx) => ISSUED_ORDERS.add(cx, &name, not_after),
        Some(_) | None => OPEN_ORDERS.add(cx, &name, order.expires),
    }
    Ok(())
}

/// Whether an account has an order. A concurrent new order makes the transaction fail, because it
/// writes the [`AcmeRecentOrder`] that is read here.
pub(super) async fn has_orders(cx: Cx<'_>, account_id: &str) -> Result<bool, Failure> {
    if let Some(recent) = cx.store.get::<AcmeRecentOrder>(account_id).await?
        && cx
            .store
            .contains::<AcmeOrder>(&order_or_authorization_path(account_id, &recent.id))
            .await?
    {
        return Ok(true);
    }
    for id in cx.store.names::<AcmeOrder>(account_id).await? {
        if cx
            .store
            .contains::<AcmeOrder>(&order_or_authorization_path(account_id, &id))
            .await?
        {
            cx.store.put(account_id, &AcmeRecentOrder { id })?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads the account's [`AcmeLastExpiry`].
pub(super) async fn last_expiry(cx: Cx<'_>, account_id: &str) -> Result<Option<i64>, Failure> {
    let record = cx.store.get::<AcmeLastExpiry>(account_id).await?;
    Ok(record.map(|record| record.not_after))
}

/// Stores the account's [`AcmeLastExpiry`].
pub(super) fn set_last_expiry(cx: Cx<'_>, account_id: &str, not_after: i64) -> Result<(), Failure> {
    cx.store.put(account_id, &AcmeLastExpiry { not_after })
}

/// Removes the account's [`AcmeRecentOrder`] and [`AcmeLastExpiry`].
pub(super) fn remove_recent_order_and_last_expiry(cx: Cx<'_>, account_id: &str) {
    cx.store.remove::<AcmeRecentOrder>(account_id);
    cx.store.remove::<AcmeLastExpiry>(account_id);
}

/// Marks the backfill as complete, for a mount that has never served ACME.
pub(super) fn skip_backfill(cx: Cx<'_>) -> Result<(), Failure> {
    if time_index::is_enabled(cx) {
        TimeIndexBackfill::mark_complete(cx, ACCOUNTS.0)?;
        TimeIndexBackfill::mark_complete(cx, CERTIFICATE_OWNERS.0)?;
    }
    Ok(())
}

/// Indexes up to `limit` further accounts and orders, and as many [`AcmeCertificateOwner`] records.
/// Returns whether all are indexed.
pub(super) async fn backfill(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    Ok(backfill_accounts(cx, limit).await? && backfill_owners(cx, limit).await?)
}

/// Indexes accounts and their orders. All IDs have the same length, so the names `ACCOUNT` and
/// `ACCOUNT/ORDER` are visited in sorted order.
async fn backfill_accounts(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = TimeIndexBackfill::resume(cx, ACCOUNTS.0, limit).await? else {
        return Ok(true);
    };

    for account_id in cx.store.names::<AcmeAccountRecord>("").await? {
        if account_id.as_str() > backfill.last_indexed_name() {
            if let Some(stored) = cx.store.get::<AcmeAccountRecord>(&account_id).await? {
                ACCOUNTS.add(cx, &account_id, stored.revoked_or_created_secs());
            }
            if !backfill.advance(cx, &account_id).await? {
                return Ok(false);
            }
        } else if !backfill.last_indexed_name().starts_with(&account_id) {
            continue;
        }

        for id in cx.store.names::<AcmeOrder>(&account_id).await? {
            let name = order_or_authorization_path(&account_id, &id);
            if name.as_str() > backfill.last_indexed_name() {
                reindex_order(cx, &account_id, &id).await?;
                if !backfill.advance(cx, &name).await? {
                    return Ok(false);
                }
            }
        }
    }

    backfill.finish(cx).await?;
    Ok(true)
}

/// Indexes the owner records of certificates, and computes each account's [`AcmeLastExpiry`] from
/// them.
async fn backfill_owners(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = TimeIndexBackfill::resume(cx, CERTIFICATE_OWNERS.0, limit).await?
    else {
        return Ok(true);
    };

    let mut serials = cx.store.names::<AcmeCertificateOwner>("").await?;
    serials.retain(|serial| serial.as_str() > backfill.last_indexed_name());
    for serial in serials {
        if let Some(AcmeCertificateOwner {
            account: account_id,
        }) = cx.store.get::<AcmeCertificateOwner>(&serial).await?
        {
            let expiry = stored_certificate_expiry(cx, &serial).await?;
            CERTIFICATE_OWNERS.add(cx, &serial, expiry.unwrap_or(0));
            if let Some(not_after) = expiry
                && expiry > last_expiry(cx, &account_id).await?
                && cx.store.contains::<AcmeAccountRecord>(&account_id).await?
            {
                set_last_expiry(cx, &account_id, not_after)?;
            }
        }
        if !backfill.advance(cx, &serial).await? {
            return Ok(false);
        }
    }

    backfill.finish(cx).await?;
    Ok(true)
}

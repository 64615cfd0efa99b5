//! The indexes that tell `tidy_acme` which orders and accounts may be due, from feature level 2 on.
//!
//! Invariants
//! - An order is in [`OPEN_ORDERS`] or in [`ISSUED_ORDERS`].
//! - An account without orders is in [`ACCOUNTS`]: removing an order nominates its account.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept};

use super::{
    now,
    records::{Account, Order, Owner, expiry_of, place},
};
use crate::time_index::{self, Backfill, Index};

/// Orders, by their own expiry.
pub(super) const OPEN_ORDERS: Index = Index("acme-orders");
/// Orders, by the expiry of their certificate.
pub(super) const ISSUED_ORDERS: Index = Index("acme-issued");
/// The [`Owner`] records that are imported or from before feature level 2, by the expiry of their certificate. They may have no order.
pub(super) const OWNERS: Index = Index("acme-owners");
/// Accounts, by a time from which they may have been unused.
pub(super) const ACCOUNTS: Index = Index("acme-accounts");

/// A recent order of an account. While it exists, the account is known to have orders without listing them.
#[derive(Serialize, Deserialize)]
struct RecentOrder {
    id: String,
}

impl Kept for RecentOrder {
    const FOLDER: &str = "acme/recent-order";
}

/// When the last certificate expires that an account had before feature level 2, or before it was imported.
#[derive(Serialize, Deserialize)]
struct LastExpiry {
    /// Seconds since the Unix epoch.
    not_after: i64,
}

impl Kept for LastExpiry {
    const FOLDER: &str = "acme/last-expiry";
}

fn entry_name(account: &str, id: &str) -> String {
    [account, ",", id].concat()
}

/// Indexes a new order.
pub(super) fn add_order(cx: Cx<'_>, account: &str, id: &str, order: &Order) -> Result<(), Failure> {
    if !time_index::is_enabled(cx) {
        return Ok(());
    }
    OPEN_ORDERS.add(cx, &entry_name(account, id), order.expires);
    cx.store.put(account, &RecentOrder { id: id.to_owned() })
}

/// Indexes an order whose certificate expires at `not_after`.
pub(super) fn mark_issued(cx: Cx<'_>, account: &str, id: &str, order: &Order, not_after: i64) {
    let name = entry_name(account, id);
    OPEN_ORDERS.remove(cx, &name, order.expires);
    ISSUED_ORDERS.add(cx, &name, not_after);
}

/// Indexes an order, if it exists, by what still keeps it.
pub(super) async fn reschedule(cx: Cx<'_>, account: &str, id: &str) -> Result<(), Failure> {
    let Some(order) = cx.store.get::<Order>(&place(account, id)).await? else {
        return Ok(());
    };
    let name = entry_name(account, id);
    match order.certificate_expiry(cx).await? {
        Some(not_after) if order.expires < now(cx) => ISSUED_ORDERS.add(cx, &name, not_after),
        Some(_) | None => OPEN_ORDERS.add(cx, &name, order.expires),
    }
    Ok(())
}

/// Whether an account has an order. A concurrent new order makes the transaction fail.
pub(super) async fn has_orders(cx: Cx<'_>, account: &str) -> Result<bool, Failure> {
    if let Some(recent) = cx.store.get::<RecentOrder>(account).await?
        && cx
            .store
            .contains::<Order>(&place(account, &recent.id))
            .await?
    {
        return Ok(true);
    }
    for id in cx.store.names::<Order>(account).await? {
        if cx.store.contains::<Order>(&place(account, &id)).await? {
            cx.store.put(account, &RecentOrder { id })?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// See [`LastExpiry`].
pub(super) async fn last_expiry(cx: Cx<'_>, account: &str) -> Result<Option<i64>, Failure> {
    let last = cx.store.get::<LastExpiry>(account).await?;
    Ok(last.map(|last| last.not_after))
}

/// See [`LastExpiry`].
pub(super) fn set_last_expiry(cx: Cx<'_>, account: &str, not_after: i64) -> Result<(), Failure> {
    cx.store.put(account, &LastExpiry { not_after })
}

/// Removes what is recorded here about an account.
pub(super) fn forget_account(cx: Cx<'_>, account: &str) {
    cx.store.remove::<RecentOrder>(account);
    cx.store.remove::<LastExpiry>(account);
}

/// Spares a mount that has never served ACME the backfill.
pub(super) fn initialize(cx: Cx<'_>) -> Result<(), Failure> {
    if time_index::is_enabled(cx) {
        Backfill::skip(cx, ACCOUNTS.0)?;
        Backfill::skip(cx, OWNERS.0)?;
    }
    Ok(())
}

/// Indexes up to `limit` further accounts and orders, and as many owners. Returns whether all are indexed.
pub(super) async fn backfill(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    Ok(backfill_accounts(cx, limit).await? && backfill_owners(cx, limit).await?)
}

/// IDs have one length, so the names `ACCOUNT` and `ACCOUNT/ORDER` come in their order.
async fn backfill_accounts(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = Backfill::resume(cx, ACCOUNTS.0, limit).await? else {
        return Ok(true);
    };
    for account in cx.store.names::<Account>("").await? {
        if account.as_str() > backfill.after() {
            if let Some(stored) = cx.store.get::<Account>(&account).await? {
                ACCOUNTS.add(cx, &account, stored.changed_at());
            }
            if !backfill.advance(cx, &account).await? {
                return Ok(false);
            }
        } else if !backfill.after().starts_with(&account) {
            continue;
        }
        for id in cx.store.names::<Order>(&account).await? {
            let name = place(&account, &id);
            if name.as_str() > backfill.after() {
                reschedule(cx, &account, &id).await?;
                if !backfill.advance(cx, &name).await? {
                    return Ok(false);
                }
            }
        }
    }
    backfill.finish(cx).await?;
    Ok(true)
}

async fn backfill_owners(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = Backfill::resume(cx, OWNERS.0, limit).await? else {
        return Ok(true);
    };
    let mut serials = cx.store.names::<Owner>("").await?;
    serials.retain(|serial| serial.as_str() > backfill.after());
    for serial in serials {
        if let Some(Owner { account }) = cx.store.get::<Owner>(&serial).await? {
            let expiry = expiry_of(cx, &serial).await?;
            OWNERS.add(cx, &serial, expiry.unwrap_or(0));
            if let Some(not_after) = expiry
                && expiry > last_expiry(cx, &account).await?
                && cx.store.contains::<Account>(&account).await?
            {
                set_last_expiry(cx, &account, not_after)?;
            }
        }
        if !backfill.advance(cx, &serial).await? {
            return Ok(false);
        }
    }
    backfill.finish(cx).await?;
    Ok(true)
}

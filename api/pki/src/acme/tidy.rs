//! `tidy_acme`: removes expired orders and unused accounts.
//!
//! Invariant: an account stays until the safety buffer has passed since it was created, since it was revoked, and since its last
//! certificate expired. Its client could not renew without it, because its binding has been used.

use std::collections::BTreeSet;

use strongroom_kit::{Cx, Failure};

use super::{
    accounts::{Account, AccountKey},
    now,
    orders::{Authorization, Order, Owner, expiry_of, place},
    request::name_of,
};

/// Removes up to `most` orders and as many accounts, each by a command of its own. `buffer` is in seconds. Returns both counts.
pub(crate) async fn tidy(cx: Cx<'_>, buffer: u64, most: u64) -> Result<(u64, u64), Failure> {
    let cutoff = now(cx).saturating_sub_unsigned(buffer);
    let (mut orders, mut accounts) = (0, 0);
    let mut holders = None;
    for id in cx.store.names::<Account>("").await? {
        let mut has_orders = false;
        for order in cx.store.names::<Order>(&id).await? {
            if orders < most && remove_if_expired(cx, &id, &order, cutoff).await? {
                orders += 1;
            } else {
                has_orders = true;
            }
            // Also if nothing is removed: the next command must not depend on all that was read before.
            cx.store.save().await?;
        }
        if !has_orders && accounts < most && old_account(cx, &id, cutoff).await?.is_some() {
            if holders.is_none() {
                holders = Some(certificate_holders(cx, cutoff).await?);
            }
            let is_holder = holders.as_ref().is_some_and(|all| all.contains(&id));
            // Read again, so that the removal is conditional on it.
            if !is_holder && let Some(account) = old_account(cx, &id, cutoff).await? {
                if let Ok(name) = name_of(&account.key) {
                    cx.store.remove::<AccountKey>(&name);
                }
                cx.store.remove::<Account>(&id);
                accounts += 1;
            }
        }
        cx.store.save().await?;
    }
    Ok((orders, accounts))
}

/// Removes an order that has expired, unless its certificate expires after `cutoff`.
async fn remove_if_expired(
    cx: Cx<'_>,
    account: &str,
    id: &str,
    cutoff: i64,
) -> Result<bool, Failure> {
    let path = place(account, id);
    let order = cx.store.get::<Order>(&path).await?;
    let Some(order) = order.filter(|order| order.expires < now(cx)) else {
        return Ok(false);
    };
    let expiry = order.certificate_expiry(cx).await?;
    if expiry.is_some_and(|expiry| expiry >= cutoff) {
        return Ok(false);
    }
    for id in &order.authorizations {
        cx.store.remove::<Authorization>(&place(account, id));
    }
    if let Some(serial) = &order.serial {
        cx.store.remove::<Owner>(serial);
    }
    cx.store.remove::<Order>(&path);
    Ok(true)
}

/// The account, if it was neither created nor revoked since `cutoff`.
async fn old_account(cx: Cx<'_>, id: &str, cutoff: i64) -> Result<Option<Account>, Failure> {
    let account = cx.store.get::<Account>(id).await?;
    Ok(account.filter(|account| {
        crate::time::seconds(account.revoked_ms.unwrap_or(account.created_ms)) < cutoff
    }))
}

/// Accounts with a certificate that expires after `cutoff`. Their orders do not tell: version 0.1.0 removed those after a day.
async fn certificate_holders(cx: Cx<'_>, cutoff: i64) -> Result<BTreeSet<String>, Failure> {
    let mut holders = BTreeSet::new();
    for serial in cx.store.names::<Owner>("").await? {
        if let Some(owner) = cx.store.get::<Owner>(&serial).await?
            && !holders.contains(&owner.account)
        {
            match expiry_of(cx, &serial).await? {
                Some(expiry) if expiry >= cutoff => {
                    holders.insert(owner.account);
                }
                Some(_) | None => cx.store.remove::<Owner>(&serial),
            }
        }
        cx.store.save().await?;
    }
    Ok(holders)
}

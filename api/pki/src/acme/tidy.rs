//! `tidy_acme`: removes expired orders and unused accounts.
//!
//! Invariant: an account stays until the safety buffer has passed since it was created, since it was revoked, and since its last
//! certificate expired. Its client could not renew without it, because its binding has been used.

use std::collections::BTreeSet;

use strongroom_kit::{Cx, Failure};

use super::{
    now,
    records::{Account, AccountKey, Authorization, Order, Owner, expiry_of, place},
    request::name_of,
    schedule::{self, ACCOUNTS, ISSUED_ORDERS, OPEN_ORDERS, OWNERS},
};
use crate::{
    tidy_bounds::{Cutoffs, Limits, is_cancelled},
    time_index,
};

/// Records that one command removes, roughly.
const STEP: usize = 200;

/// What a round has removed.
#[derive(Default)]
pub(crate) struct Tidied {
    pub(crate) orders: u64,
    pub(crate) accounts: u64,
    /// The stored operation that this continues. Each step is conditional on it.
    pub(crate) pending: Option<Cutoffs>,
}

#[derive(Clone, Copy)]
enum Kind {
    Order,
    Owner,
    Account,
}

impl Tidied {
    /// Removes what has been unused since before `cutoff`, in seconds since the Unix epoch. Returns whether nothing is left to remove.
    pub(crate) async fn run(
        &mut self,
        cx: Cx<'_>,
        cutoff: i64,
        limits: Limits,
    ) -> Result<bool, Failure> {
        if !time_index::is_enabled(cx) {
            (self.orders, self.accounts) = scan(cx, cutoff, limits.removals).await?;
            return Ok(self.orders.max(self.accounts) < limits.removals);
        }
        // Before that, an account's certificates may be unknown.
        if !schedule::backfill(cx, limits.backfill).await? {
            return Ok(false);
        }
        let mut visited = 0;
        for (index, before, kind) in [
            (OPEN_ORDERS, now(cx), Kind::Order),
            (ISSUED_ORDERS, cutoff, Kind::Order),
            (OWNERS, cutoff, Kind::Owner),
            (ACCOUNTS, cutoff, Kind::Account),
        ] {
            let (mut due, mut step) = (index.before(before), 0);
            while let Some((name, at)) = due.next(cx).await? {
                if visited >= limits.removals
                    || (step == 0 && is_cancelled(cx, self.pending).await?)
                {
                    cx.store.save().await?;
                    return Ok(false);
                }
                visited += 1;
                index.remove(cx, &name, at);
                step += 1;
                match kind {
                    Kind::Order => step += self.visit_order(cx, &name, cutoff).await?,
                    // A certificate's expiry does not change, and only a stored certificate can be revoked by its owner.
                    Kind::Owner => cx.store.remove::<Owner>(&name),
                    Kind::Account => step += self.visit_account(cx, &name, cutoff).await?,
                }
                if step >= STEP {
                    cx.store.save().await?;
                    step = 0;
                }
            }
            cx.store.save().await?;
        }
        Ok(true)
    }

    /// Removes an order, or indexes it again. Returns about how many records that takes.
    async fn visit_order(&mut self, cx: Cx<'_>, name: &str, cutoff: i64) -> Result<usize, Failure> {
        let Some((account, id)) = name.split_once(',') else {
            return Ok(0);
        };
        let Some(order) = remove_if_expired(cx, account, id, cutoff).await? else {
            schedule::reschedule(cx, account, id).await?;
            return Ok(1);
        };
        self.orders += 1;
        ACCOUNTS.add(cx, account, 0);
        Ok(order.authorizations.len() + 2)
    }

    /// Removes an account, or indexes it again unless an order keeps it. Returns about how many records that takes.
    async fn visit_account(&mut self, cx: Cx<'_>, id: &str, cutoff: i64) -> Result<usize, Failure> {
        let Some(account) = cx.store.get::<Account>(id).await? else {
            return Ok(0);
        };
        let last_expiry = schedule::last_expiry(cx, id).await?;
        let unused_since = account.changed_at().max(last_expiry.unwrap_or(0));
        if unused_since >= cutoff {
            ACCOUNTS.add(cx, id, unused_since);
        } else if !schedule::has_orders(cx, id).await? {
            remove_account(cx, id, &account);
            schedule::forget_account(cx, id);
            self.accounts += 1;
        }
        Ok(4)
    }
}

fn remove_account(cx: Cx<'_>, id: &str, account: &Account) {
    if let Ok(name) = name_of(&account.key) {
        cx.store.remove::<AccountKey>(&name);
    }
    cx.store.remove::<Account>(id);
}

/// At feature level 1, which has no index: removes up to `most` orders and as many accounts, each by a command of its own. Returns both
/// counts.
async fn scan(cx: Cx<'_>, cutoff: i64, most: u64) -> Result<(u64, u64), Failure> {
    let (mut orders, mut accounts) = (0, 0);
    let mut holders = None;
    for id in cx.store.names::<Account>("").await? {
        let mut has_orders = false;
        for order in cx.store.names::<Order>(&id).await? {
            if orders < most && remove_if_expired(cx, &id, &order, cutoff).await?.is_some() {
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
                remove_account(cx, &id, &account);
                accounts += 1;
            }
        }
        cx.store.save().await?;
    }
    Ok((orders, accounts))
}

/// Removes an order that has expired, unless its certificate expires after `cutoff`. Returns what it has removed.
async fn remove_if_expired(
    cx: Cx<'_>,
    account: &str,
    id: &str,
    cutoff: i64,
) -> Result<Option<Order>, Failure> {
    let path = place(account, id);
    let order = cx.store.get::<Order>(&path).await?;
    let Some(order) = order.filter(|order| order.expires < now(cx)) else {
        return Ok(None);
    };
    let expiry = order.certificate_expiry(cx).await?;
    if expiry.is_some_and(|expiry| expiry >= cutoff) {
        return Ok(None);
    }
    for id in &order.authorizations {
        cx.store.remove::<Authorization>(&place(account, id));
    }
    if let Some(serial) = &order.serial {
        cx.store.remove::<Owner>(serial);
    }
    cx.store.remove::<Order>(&path);
    Ok(Some(order))
}

/// The account, if it was neither created nor revoked since `cutoff`.
async fn old_account(cx: Cx<'_>, id: &str, cutoff: i64) -> Result<Option<Account>, Failure> {
    let account = cx.store.get::<Account>(id).await?;
    Ok(account.filter(|account| account.changed_at() < cutoff))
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

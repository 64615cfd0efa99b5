//! User lockout: failed logins are counted across the cluster, and too many block further attempts for a time.
//!
//! Invariants
//! - Every failed login that is answered as one has been counted: the count is part of its transaction.
//! - Names of no user are counted and locked as those of users are, or it would show who exists. They share a bounded number of places.
//! - So unauthenticated clients make no more entries than there are users and places, and a locked-out login causes no write.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedMutexGuard};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::lockout::*;
use crate::{
    Cx, Failure, LockoutConfig, StoredRecord, Transaction, case::Case as _,
    random::hmac_uuid as hmac,
};

/// Failed logins under one name, one after the other.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct FailedLogins {
    count: u64,
    last_ms: u64,
}

impl StoredRecord for FailedLogins {
    const FOLDER: &str = "failures";
}

impl FailedLogins {
    /// Milliseconds since the Unix epoch, so many seconds after the last one.
    fn last_failure_plus(self, seconds: u64) -> u64 {
        self.last_ms.saturating_add(seconds.saturating_mul(1000))
    }

    fn is_locked(self, lockout: LockoutConfig, now_ms: u64) -> bool {
        self.count >= lockout.threshold && now_ms < self.last_failure_plus(lockout.duration)
    }

    /// With one more.
    fn with_new_failure(self, lockout: LockoutConfig, now_ms: u64) -> Self {
        let resets_counter = self.count >= lockout.threshold
            || now_ms >= self.last_failure_plus(lockout.counter_reset);
        Self {
            count: if resets_counter { 1 } else { self.count + 1 },
            last_ms: now_ms,
        }
    }
}

/// Waits until no other password of this user is being tried on this node; `None`: nobody is locked out here. For methods that ask another
/// system: a transaction that is decided again cannot undo its guess. Those who wait are bounded as requests are, in number and time.
pub async fn acquire_login_lock(cx: Cx<'_>, name: &str) -> Option<OwnedMutexGuard<()>> {
    static LOGIN_LOCKS: Mutex<BTreeMap<String, Weak<Mutex<()>>>> =
        Mutex::const_new(BTreeMap::new());
    cx.request.mount.lockout?;
    let key = format!("{}/{name}", cx.request.mount.accessor);
    let mut locks = LOGIN_LOCKS.lock().await;
    locks.retain(|_, user_lock| user_lock.strong_count() > 0);
    let user_lock = locks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(key, Arc::downgrade(&user_lock));
    drop(locks);
    Some(user_lock.lock_owned().await)
}

/// Where a name of no user is counted. Unauthenticated clients do not know the accessor, so cannot tell which names share a place. No
/// user's name begins with `~`.
fn unknown_user_bucket(accessor: &str, name: &str) -> Result<String, Failure> {
    let hash = hmac(accessor, name)?;
    Ok(["~", hash.get(..4).unwrap_or_default()].concat())
}

/// A login that is being decided.
pub struct LockoutAttempt {
    /// Where it is counted.
    record_name: String,
    previous_failures: Option<FailedLogins>,
}

impl LockoutAttempt {
    /// Fails if nobody can log in under this name now.
    pub async fn begin(cx: Cx<'_>, name: &str, user_exists: bool) -> Result<Self, Failure> {
        let mount = &cx.request.mount;
        let record_name = if user_exists {
            name.to_owned()
        } else {
            unknown_user_bucket(mount.accessor, name)?
        };
        let previous_failures = match mount.lockout {
            Some(_) => cx.store.get::<FailedLogins>(&record_name).await?,
            None => None,
        };
        let is_locked = |(lockout, previous_failures): (LockoutConfig, FailedLogins)| {
            previous_failures.is_locked(lockout, cx.request.now_ms)
        };
        if mount.lockout.zip(previous_failures).is_some_and(is_locked) {
            return Err(Failure::Denied);
        }
        Ok(Self {
            record_name,
            previous_failures,
        })
    }

    /// Counts it. The handler has to answer `Ok(Err(failure))`, or nothing is written.
    pub fn record_failure(self, cx: Cx<'_>) -> Result<(), Failure> {
        let Some(lockout) = cx.request.mount.lockout else {
            return Ok(());
        };
        let failures = self.previous_failures.unwrap_or_default();
        cx.store.put(
            &self.record_name,
            &failures.with_new_failure(lockout, cx.request.now_ms),
        )
    }

    /// Forgets the failed ones before it.
    pub fn record_success(self, cx: Cx<'_>) {
        if self.previous_failures.is_some() {
            cx.store.remove::<FailedLogins>(&self.record_name);
        }
    }
}

/// Names of the users who cannot log in now, of the mount that `store` belongs to.
pub async fn locked_users(
    store: &Transaction<'_>,
    lockout: Option<LockoutConfig>,
    now_ms: u64,
) -> Result<Vec<String>, Failure> {
    let mut locked = Vec::new();
    let Some(lockout) = lockout else {
        return Ok(locked);
    };
    for name in store.names::<FailedLogins>("").await? {
        if name.starts_with('~') {
            continue;
        }
        let failures = store.get::<FailedLogins>(&name).await?;
        if failures.is_some_and(|failures| failures.is_locked(lockout, now_ms)) {
            locked.push(name);
        }
    }
    Ok(locked)
}

/// For an import: locks `name` out as of its last failed login, whether or not the method knows such a user yet.
pub fn lock(cx: Cx<'_>, name: &str, last_failure_ms: u64) -> Result<(), Failure> {
    let mount = &cx.request.mount;
    let Some(lockout) = mount.lockout else {
        return Ok(());
    };
    let (name, count) = (name.legacy_case(), lockout.threshold);
    let failures = FailedLogins {
        count,
        last_ms: last_failure_ms,
    };
    cx.store
        .put(&unknown_user_bucket(mount.accessor, &name)?, &failures)?;
    cx.store.put(&name, &failures)
}

/// Lets the user log in again.
pub fn unlock(store: &Transaction<'_>, name: &str) {
    let (folded, legacy) = (name.fold_case(), name.legacy_case());
    store.remove::<FailedLogins>(&legacy);
    if folded != legacy {
        store.remove::<FailedLogins>(&folded);
    }
}

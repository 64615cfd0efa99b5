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

use crate::{Cx, Failure, Kept, Lockout, Transaction, case::Case as _, made::hmac_uuid as hmac};

/// Failed logins under one name, one after the other.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Failures {
    count: u64,
    last_ms: u64,
}

impl Kept for Failures {
    const FOLDER: &str = "failures";
}

impl Failures {
    /// Milliseconds since the Unix epoch, so many seconds after the last one.
    fn after(self, seconds: u64) -> u64 {
        self.last_ms.saturating_add(seconds.saturating_mul(1000))
    }

    fn lock(self, lockout: Lockout, now_ms: u64) -> bool {
        self.count >= lockout.threshold && now_ms < self.after(lockout.duration)
    }

    /// With one more.
    fn and(self, lockout: Lockout, now_ms: u64) -> Self {
        let starts_anew =
            self.count >= lockout.threshold || now_ms >= self.after(lockout.counter_reset);
        Self {
            count: if starts_anew { 1 } else { self.count + 1 },
            last_ms: now_ms,
        }
    }
}

/// Waits until no other password of this user is being tried on this node; `None`: nobody is locked out here. For methods that ask another
/// system: a transaction that is decided again cannot undo its guess. Those who wait are bounded as requests are, in number and time.
pub async fn turn(cx: Cx<'_>, name: &str) -> Option<OwnedMutexGuard<()>> {
    static TURNS: Mutex<BTreeMap<String, Weak<Mutex<()>>>> = Mutex::const_new(BTreeMap::new());
    cx.request.mount.lockout?;
    let key = format!("{}/{name}", cx.request.mount.accessor);
    let mut turns = TURNS.lock().await;
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(&key).and_then(Weak::upgrade).unwrap_or_default();
    turns.insert(key, Arc::downgrade(&turn));
    drop(turns);
    Some(turn.lock_owned().await)
}

/// Where a name of no user is counted. Unauthenticated clients do not know the accessor, so cannot tell which names share a place. No
/// user's name begins with `~`.
fn shared_place(accessor: &str, name: &str) -> Result<String, Failure> {
    let hash = hmac(accessor, name)?;
    Ok(["~", hash.get(..4).unwrap_or_default()].concat())
}

/// A login that is being decided.
pub struct Attempt {
    /// Where it is counted.
    place: String,
    before: Option<Failures>,
}

impl Attempt {
    /// Fails if nobody can log in under this name now.
    pub async fn begin(cx: Cx<'_>, name: &str, is_user: bool) -> Result<Self, Failure> {
        let mount = &cx.request.mount;
        let place = if is_user {
            name.to_owned()
        } else {
            shared_place(mount.accessor, name)?
        };
        let before = match mount.lockout {
            Some(_) => cx.store.get::<Failures>(&place).await?,
            None => None,
        };
        let is_locked =
            |(lockout, before): (Lockout, Failures)| before.lock(lockout, cx.request.now_ms);
        if mount.lockout.zip(before).is_some_and(is_locked) {
            return Err(Failure::Denied);
        }
        Ok(Self { place, before })
    }

    /// Counts it. The handler has to answer `Ok(Err(failure))`, or nothing is written.
    pub fn failed(self, cx: Cx<'_>) -> Result<(), Failure> {
        let Some(lockout) = cx.request.mount.lockout else {
            return Ok(());
        };
        let failures = self.before.unwrap_or_default();
        cx.store
            .put(&self.place, &failures.and(lockout, cx.request.now_ms))
    }

    /// Forgets the failed ones before it.
    pub fn succeeded(self, cx: Cx<'_>) {
        if self.before.is_some() {
            cx.store.remove::<Failures>(&self.place);
        }
    }
}

/// Names of the users who cannot log in now, of the mount that `store` belongs to.
pub async fn locked(
    store: &Transaction<'_>,
    lockout: Option<Lockout>,
    now_ms: u64,
) -> Result<Vec<String>, Failure> {
    let mut locked = Vec::new();
    let Some(lockout) = lockout else {
        return Ok(locked);
    };
    for name in store.names::<Failures>("").await? {
        if name.starts_with('~') {
            continue;
        }
        let failures = store.get::<Failures>(&name).await?;
        if failures.is_some_and(|failures| failures.lock(lockout, now_ms)) {
            locked.push(name);
        }
    }
    Ok(locked)
}

/// For an import: locks `name` out as of its last failed login, whether or not the method knows such a user yet.
pub fn lock(cx: Cx<'_>, name: &str, last_ms: u64) -> Result<(), Failure> {
    let mount = &cx.request.mount;
    let Some(lockout) = mount.lockout else {
        return Ok(());
    };
    let (name, count) = (name.legacy_case(), lockout.threshold);
    let failures = Failures { count, last_ms };
    cx.store
        .put(&shared_place(mount.accessor, &name)?, &failures)?;
    cx.store.put(&name, &failures)
}

/// Lets the user log in again.
pub fn unlock(store: &Transaction<'_>, name: &str) {
    let (folded, legacy) = (name.fold_case(), name.legacy_case());
    store.remove::<Failures>(&legacy);
    if folded != legacy {
        store.remove::<Failures>(&folded);
    }
}

//! User lockout: failed logins are counted across the cluster, and too many block further attempts
//! for a time.
//!
//! Invariants
//! - On a mount with lockout, every wrong guess that is reported to the client has been counted,
//!   because the count is part of the login's transaction.
//! - Unknown usernames are counted and locked like existing ones, or lockout would reveal which
//!   users exist. They share 65,536 counters, called buckets, by a hash of the name.
//! - Unauthenticated clients therefore create at most one record per user or bucket, and a
//!   locked-out login causes no write.
//!
//! A name's *folded* form is Vault's lower case, and its *legacy* form is that of version 0.2.0.
//! They differ only for `İ` and a final `Σ`.

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedMutexGuard};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::lockout::*;
use crate::{
    Cx, Failure, LockoutConfig, StoredRecord, Transaction, case::Case as _, random::hmac_uuid,
    weak_map::WeakMap,
};

/// The consecutive failed logins of one user or bucket.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct FailedLogins {
    count: u64,
    /// The time of the last failure, in milliseconds since the Unix epoch.
    last_ms: u64,
}

impl StoredRecord for FailedLogins {
    const FOLDER: &str = "failures";
}

impl FailedLogins {
    /// The time `seconds` after the last failure, in milliseconds since the Unix epoch.
    fn last_failure_plus(self, seconds: u64) -> u64 {
        self.last_ms.saturating_add(seconds.saturating_mul(1000))
    }

    fn is_locked(self, lockout: LockoutConfig, now_ms: u64) -> bool {
        self.count >= lockout.threshold && now_ms < self.last_failure_plus(lockout.duration)
    }

    /// Counts a failure at `now_ms`. The count restarts after a lockout, or after `counter_reset`
    /// has elapsed.
    fn with_new_failure(self, lockout: LockoutConfig, now_ms: u64) -> Self {
        let resets_counter = self.count >= lockout.threshold
            || now_ms >= self.last_failure_plus(lockout.counter_reset);
        Self {
            count: if resets_counter { 1 } else { self.count + 1 },
            last_ms: now_ms,
        }
    }
}

/// Waits until no other login of this user is in flight on this node. Returns `None` if the mount
/// has no lockout.
///
/// Auth methods that verify the password in an external system need this: concurrent logins would
/// each send a guess there before any failure is counted, and a write conflict cannot undo that.
/// The server's limits on requests in flight bound the number of waiters and their waiting time.
pub async fn acquire_login_lock(cx: Cx<'_>, name: &str) -> Option<OwnedMutexGuard<()>> {
    static LOGIN_LOCKS: WeakMap<String, Mutex<()>> = WeakMap::empty();
    cx.request.mount.lockout?;
    let key = format!("{}/{name}", cx.request.mount.accessor);
    Some(LOGIN_LOCKS.get_or_default(key).lock_owned().await)
}

/// The record name under which an unknown username is counted. Unauthenticated clients do not know
/// the mount's accessor, so they cannot tell which names share a bucket. No username begins with
/// `~`.
fn unknown_user_bucket(accessor: &str, name: &str) -> Result<String, Failure> {
    let hash = hmac_uuid(accessor, name)?;
    Ok(["~", hash.get(..4).unwrap_or_default()].concat())
}

/// A login attempt whose outcome is not yet known.
pub struct LockoutAttempt {
    /// The username, or the bucket of an unknown user.
    record_name: String,
    previous_failures: Option<FailedLogins>,
}

impl LockoutAttempt {
    /// Starts an attempt. Fails with [`Failure::Denied`] if `name` is locked out.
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
        if let Some(lockout) = mount.lockout
            && let Some(failures) = previous_failures
            && failures.is_locked(lockout, cx.request.now_ms)
        {
            return Err(Failure::Denied);
        }
        Ok(Self {
            record_name,
            previous_failures,
        })
    }

    /// Counts the attempt as failed. The handler must return `Ok(Err(failure))`, or the count is
    /// not committed.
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

    /// Resets the count of failed logins.
    pub fn record_success(self, cx: Cx<'_>) {
        if self.previous_failures.is_some() {
            cx.store.remove::<FailedLogins>(&self.record_name);
        }
    }
}

/// Returns the names of the users that are locked out of the mount that `store` belongs to.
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

/// Locks out an imported user as of their last failed login. It also locks the name's bucket, in
/// case the auth method does not have that user yet.
pub fn lock(cx: Cx<'_>, name: &str, last_failure_ms: u64) -> Result<(), Failure> {
    let mount = &cx.request.mount;
    if mount.lockout.is_none() {
        return Ok(());
    }
    let name = name.legacy_lowercase();
    let failures = FailedLogins {
        // The server's configuration, which the importer does not know, may raise the threshold.
        count: u64::MAX,
        last_ms: last_failure_ms,
    };
    cx.store
        .put(&unknown_user_bucket(mount.accessor, &name)?, &failures)?;
    cx.store.put(&name, &failures)
}

/// Lifts a user's lockout and resets the count of failed logins. The buckets of unknown usernames
/// are not affected: see [`unlock_with_bucket`].
pub fn unlock(store: &Transaction<'_>, name: &str) {
    let folded = name.fold_case();
    let legacy = name.legacy_lowercase();
    store.remove::<FailedLogins>(&legacy);
    if folded != legacy {
        store.remove::<FailedLogins>(&folded);
    }
}

/// Like [`unlock`], but also resets the name's bucket, which applies while the auth method with
/// `accessor` does not know the user. This undoes [`lock`], and unlocks the other unknown usernames
/// in that bucket too.
pub fn unlock_with_bucket(
    store: &Transaction<'_>,
    accessor: &str,
    name: &str,
) -> Result<(), Failure> {
    unlock(store, name);
    store.remove::<FailedLogins>(&unknown_user_bucket(accessor, &name.legacy_lowercase())?);
    store.remove::<FailedLogins>(&unknown_user_bucket(accessor, &name.fold_case())?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Endpoints, RequestFields, testing::TestMount};

    #[tokio::test]
    async fn an_imported_lockout_of_an_unknown_user_can_be_lifted() {
        let table = Endpoints::new("test", "", Vec::new());
        let mount = TestMount::new(&table);
        let fields = RequestFields::default();
        let log_in = async |cx: Cx<'_>| LockoutAttempt::begin(cx, "bob", false).await.map(drop);

        let import = async |cx: Cx<'_>| lock(cx, "Bob", cx.request.now_ms);
        mount.with_transaction(&fields, import).await.unwrap();
        assert_eq!(
            mount.with_transaction(&fields, log_in).await,
            Err(Failure::Denied)
        );

        let lift =
            async |cx: Cx<'_>| unlock_with_bucket(cx.store, cx.request.mount.accessor, "Bob");
        mount.with_transaction(&fields, lift).await.unwrap();
        assert_eq!(mount.with_transaction(&fields, log_in).await, Ok(()));
    }
}

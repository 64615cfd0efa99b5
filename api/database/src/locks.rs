//! Locks by name, for changes in a database that must not overlap. Only the leader makes such
//! changes, so the locks are in memory.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, Mutex, PoisonError, Weak},
};

use strongroom_kit::Cx;
use tokio::sync::Mutex as AsyncMutex;

pub(crate) type NamedLock = Arc<AsyncMutex<()>>;
pub(crate) type NamedLockGuard = tokio::sync::OwnedMutexGuard<()>;

#[derive(PartialEq, Eq, Hash)]
enum DatabaseLockKey {
    User { namespace: String, name: String },
    StaticRole { mount: String, name: String },
}

/// The locks that a task holds or waits for.
static LOCKS: LazyLock<Mutex<HashMap<DatabaseLockKey, Weak<AsyncMutex<()>>>>> =
    LazyLock::new(Mutex::default);

/// The lock for the creation of a user. All mounts of a namespace share it, because several
/// connections may point to the same database.
pub(crate) fn for_user(cx: Cx<'_>, name: &str) -> NamedLock {
    get_or_create(DatabaseLockKey::User {
        namespace: cx.request.mounts.namespace_id().to_owned(),
        name: name.to_owned(),
    })
}

/// The lock for the rotation of a static role's password.
pub(crate) fn for_static_role(cx: Cx<'_>, name: &str) -> NamedLock {
    get_or_create(DatabaseLockKey::StaticRole {
        mount: cx.request.mount.accessor.to_owned(),
        name: name.to_owned(),
    })
}

fn get_or_create(key: DatabaseLockKey) -> NamedLock {
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
        return lock;
    }
    if locks.len() == locks.capacity() {
        locks.retain(|_, lock| lock.strong_count() > 0);
    }
    let lock = NamedLock::default();
    locks.insert(key, Arc::downgrade(&lock));
    lock
}

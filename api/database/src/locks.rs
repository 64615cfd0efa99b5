//! Locks by name, for changes in a database that must not overlap. Only the leader makes such changes, so the locks are in memory.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, Mutex, PoisonError, Weak},
};

use strongroom_kit::Cx;
use tokio::sync::Mutex as AsyncMutex;

pub(crate) type Lock = Arc<AsyncMutex<()>>;
pub(crate) type Guard = tokio::sync::OwnedMutexGuard<()>;

#[derive(PartialEq, Eq, Hash)]
enum Key {
    User { namespace: String, name: String },
    StaticRole { mount: String, name: String },
}

/// Those that are held or waited for.
static LOCKS: LazyLock<Mutex<HashMap<Key, Weak<AsyncMutex<()>>>>> = LazyLock::new(Mutex::default);

/// For the creation of a user. It covers the namespace, because several connections may lead to one database.
pub(crate) fn user(cx: Cx<'_>, name: &str) -> Lock {
    get(Key::User {
        namespace: cx.request.mounts.namespace_id().to_owned(),
        name: name.to_owned(),
    })
}

/// For the rotation of a static role's password.
pub(crate) fn static_role(cx: Cx<'_>, name: &str) -> Lock {
    get(Key::StaticRole {
        mount: cx.request.mount.accessor.to_owned(),
        name: name.to_owned(),
    })
}

fn get(key: Key) -> Lock {
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
        return lock;
    }
    if locks.len() == locks.capacity() {
        locks.retain(|_, lock| lock.strong_count() > 0);
    }
    let lock = Lock::default();
    locks.insert(key, Arc::downgrade(&lock));
    lock
}

//! Locks by name, for changes in a database that must not overlap. Only the leader makes such
//! changes, so the locks are in memory.

use std::sync::Arc;

use strongroom_kit::{Cx, weak_map::WeakMap};
use tokio::sync::Mutex;

pub(crate) type NamedLock = Arc<Mutex<()>>;
pub(crate) type NamedLockGuard = tokio::sync::OwnedMutexGuard<()>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum DatabaseLockKey {
    User { namespace: String, name: String },
    StaticRole { mount: String, name: String },
}

/// The locks that a task holds or waits for.
static LOCKS: WeakMap<DatabaseLockKey, Mutex<()>> = WeakMap::empty();

/// The lock for the creation of a user. All mounts of a namespace share it, because several
/// connections may point to the same database.
pub(crate) fn for_user(cx: Cx<'_>, name: &str) -> NamedLock {
    LOCKS.get_or_default(DatabaseLockKey::User {
        namespace: cx.request.mounts.namespace_id().to_owned(),
        name: name.to_owned(),
    })
}

/// The lock for the rotation of a static role's password.
pub(crate) fn for_static_role(cx: Cx<'_>, name: &str) -> NamedLock {
    LOCKS.get_or_default(DatabaseLockKey::StaticRole {
        mount: cx.request.mount.accessor.to_owned(),
        name: name.to_owned(),
    })
}

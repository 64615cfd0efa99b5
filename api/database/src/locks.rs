//! Locks for the creation of users. Only the leader creates them, so the locks are in memory.

use std::sync::Arc;

use strongroom_kit::{Cx, weak_map::WeakMap};
use tokio::sync::Mutex;

pub(crate) type NamedLock = Arc<Mutex<()>>;

/// The locks that a task holds or waits for, by namespace ID and username.
static LOCKS: WeakMap<(String, String), Mutex<()>> = WeakMap::empty();

/// The lock for the creation of a user. All mounts of a namespace share it, because several
/// connections may point to the same database.
pub(crate) fn for_user(cx: Cx<'_>, name: &str) -> NamedLock {
    let namespace = cx.request.mounts.namespace_id();
    LOCKS.get_or_default((namespace.to_owned(), name.to_owned()))
}

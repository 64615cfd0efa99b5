//! Rotates the passwords of static roles, on request and when they are due.
//!
//! Invariants
//! - A new password is stored as pending before it is set, and set again until the
//!   database has accepted it. Only the first password of a new role is set before it is stored.
//! - Each role has one empty entry `turn/<due time>/<name>` in the due index, by which the roles
//!   that are due are found.
//! - Only calls to databases run concurrently. Storage is used by one task, because a request has
//!   one transaction.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use strongroom_kit::{Cx, Failure, Secret, store::empty_value};

use crate::{
    connections::load_connection,
    driver_api::{DatabaseDriver, map_rejection, rejected, with_database_timeout},
    drivers,
    locks::{self, NamedLockGuard},
    records::static_role::StaticRole,
    roles::{generate_password, require_allowed_role},
};

/// Seconds after which a failed rotation is retried.
const RETRY_DELAY_SECONDS: u64 = 10;
/// Seconds after which an interrupted rotation is resumed, for example by a new leader or a
/// promoted DR secondary. A rotation that is still in flight holds the role's lock, and is skipped.
const RESUME_DELAY_SECONDS: u64 = 2;
/// The storage folder of the due index.
const DUE_INDEX_FOLDER: &str = "turn";
/// Concurrent rotations in one database: the default of `max_open_connections`.
const MAX_CONCURRENT_PER_DATABASE: usize = 4;
/// Concurrent rotations of one mount.
const MAX_CONCURRENT_PER_MOUNT: usize = 128;

fn due_index_path(due: u64, name: &str) -> String {
    format!("{DUE_INDEX_FOLDER}/{due:012}/{name}")
}

/// Stores a role, and moves its entry in the due index to `due`.
pub(crate) fn store_role(
    cx: Cx<'_>,
    name: &str,
    mut role: StaticRole,
    due: u64,
) -> Result<(), Failure> {
    if role.account.due != due {
        cx.store
            .write(due_index_path(role.account.due, name), None, false);
        role.account.due = due;
    }
    cx.store
        .write(due_index_path(due, name), Some(empty_value()), false);
    cx.store.put(name, &role)
}

/// Removes a role and its entry in the due index.
pub(crate) fn remove_role(cx: Cx<'_>, name: &str, role: &StaticRole) {
    cx.store
        .write(due_index_path(role.account.due, name), None, false);
    cx.store.remove::<StaticRole>(name);
}

/// One attempt to rotate a role's password. It holds the role's lock.
struct StaticRotationAttempt {
    name: String,
    role: StaticRole,
    password: Secret,
    driver: Arc<dyn DatabaseDriver>,
    _guard: NamedLockGuard,
}

impl StaticRotationAttempt {
    /// Takes the pending password, or generates one.
    async fn new(
        cx: Cx<'_>,
        name: &str,
        role: StaticRole,
        guard: NamedLockGuard,
    ) -> Result<Self, Failure> {
        // Fail before the password is set if the next rotation cannot be scheduled: the success
        // could not be recorded.
        role.next_rotation(cx.now())?;
        let connection = load_connection(cx, &role.db_name).await?;
        require_allowed_role(&connection, name)?;
        let driver = drivers::cached_driver(cx, &role.db_name, &connection)?;
        let password = match &role.account.pending_password {
            Some(password) => password.clone(),
            None => generate_password(cx, &role.credential_config, &connection).await?,
        };
        Ok(Self {
            name: name.to_owned(),
            role,
            password,
            driver,
            _guard: guard,
        })
    }

    /// Commits the password as pending, with a due time at which the leader retries if this attempt
    /// is interrupted.
    async fn commit_pending_password(&self, cx: Cx<'_>) -> Result<(), Failure> {
        let mut role = self.role.clone();
        role.account.pending_password = Some(self.password.clone());
        let due = role.account.due.min(cx.now() + RESUME_DELAY_SECONDS);
        store_role(cx, &self.name, role, due)?;
        cx.store.commit_now().await
    }

    async fn set_password(&self) -> Result<(), Failure> {
        let role = &self.role;
        let update =
            self.driver
                .set_password(&role.rotation_statements, &role.username, &self.password);
        let add_context = |reason: &str| rejected(format!("error setting credentials: {reason}"));
        with_database_timeout(update)
            .await
            .map_err(|error| map_rejection(error, add_context))
    }

    /// Records that the database has accepted the password, and schedules the next rotation.
    fn record_success(&self, cx: Cx<'_>, mut role: StaticRole) -> Result<(), Failure> {
        role.account.password = self.password.clone();
        role.account.pending_password = None;
        role.account.changed_ms = cx.request.now_ms;
        let due = role.next_rotation(cx.now())?;
        store_role(cx, &self.name, role, due)
    }

    /// As [`StaticRotationAttempt::record_success`], for a stored role, which may have been changed
    /// or deleted since.
    async fn reload_and_record_success(&self, cx: Cx<'_>) -> Result<(), Failure> {
        match cx.store.get::<StaticRole>(&self.name).await? {
            Some(role) => self.record_success(cx, role),
            None => Ok(()),
        }
    }
}

async fn lock_role(cx: Cx<'_>, name: &str) -> Result<NamedLockGuard, Failure> {
    let lock = locks::for_static_role(cx, name);
    with_database_timeout(async { Ok(lock.lock_owned().await) }).await
}

/// Sets the first password of a new role. The role is stored only if that succeeds.
pub(crate) async fn rotate_initial(
    cx: Cx<'_>,
    name: &str,
    role: StaticRole,
) -> Result<(), Failure> {
    let attempt = StaticRotationAttempt::new(cx, name, role, lock_role(cx, name).await?).await?;
    // A write conflict: a concurrent request has created the role, and stored the password that the
    // database has.
    if cx.store.contains::<StaticRole>(name).await? {
        return Err(Failure::Overtaken);
    }
    attempt.set_password().await?;
    attempt.record_success(cx, attempt.role.clone())?;
    // Commit before the lock is released.
    cx.store.commit_now().await
}

/// Rotates a role's password, regardless of its schedule and window.
pub(crate) async fn rotate_now(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    let guard = lock_role(cx, name).await?;
    let role = cx.store.get::<StaticRole>(name).await?;
    let role = role.ok_or_else(|| Failure::bad_request("no static role found for role name"))?;
    let attempt = StaticRotationAttempt::new(cx, name, role, guard).await?;
    attempt.commit_pending_password(cx).await?;
    attempt.set_password().await?;
    attempt.reload_and_record_success(cx).await?;
    // Commit before the lock is released.
    cx.store.commit_now().await
}

/// The due roles of one database.
#[derive(Default)]
struct StaticRotationQueue {
    role_names: VecDeque<String>,
    in_flight: usize,
    /// Whether the database was unavailable in this run of [`rotate_due`]. Its other roles are then
    /// postponed without an attempt.
    is_unavailable: bool,
}

/// Rotates the passwords that are due.
pub(crate) async fn rotate_due(cx: Cx<'_>) -> Result<(), Failure> {
    let mut queues = due_roles(cx).await?;
    let mut in_flight = FuturesUnordered::new();
    // A write conflict (`Overtaken`) must not cancel the rotations in flight. It is returned at the
    // end, and the caller runs this again.
    let mut result = Ok(());
    let mut defer_conflict = |outcome: Result<(), Failure>| match outcome {
        Err(Failure::Overtaken) => {
            result = outcome;
            Ok(())
        }
        outcome => outcome,
    };

    loop {
        // Start as many rotations as the limits allow.
        for (index, queue) in queues.iter_mut().enumerate() {
            while queue.in_flight < MAX_CONCURRENT_PER_DATABASE
                && in_flight.len() < MAX_CONCURRENT_PER_MOUNT
                && let Some(name) = queue.role_names.pop_front()
            {
                match begin_rotation(cx, &name, queue.is_unavailable).await {
                    Ok(Some(attempt)) => {
                        queue.in_flight += 1;
                        in_flight
                            .push(async move { (index, attempt.set_password().await, attempt) });
                    }
                    Ok(None) => {}
                    Err(failure) => defer_conflict(retry_later(cx, &name, failure).await)?,
                }
            }
        }

        // Wait for one rotation, and record its outcome.
        let Some((index, outcome, attempt)) = in_flight.next().await else {
            return result;
        };
        if let Some(queue) = queues.get_mut(index) {
            queue.in_flight -= 1;
            queue.is_unavailable |= matches!(outcome, Err(Failure::Away(_)));
        }
        let recorded = async {
            outcome?;
            attempt.reload_and_record_success(cx).await?;
            cx.store.commit_now().await
        };
        if let Err(failure) = recorded.await {
            defer_conflict(retry_later(cx, &attempt.name, failure).await)?;
        }
    }
}

/// The roles that are due, by database. Removes entries of the due index that match no role.
async fn due_roles(cx: Cx<'_>) -> Result<Vec<StaticRotationQueue>, Failure> {
    let mut queues = BTreeMap::<String, StaticRotationQueue>::new();
    for folder in cx.store.list(DUE_INDEX_FOLDER).await? {
        let folder = folder.trim_end_matches('/');
        if folder.parse::<u64>().is_ok_and(|due| due > cx.now()) {
            break;
        }

        for name in cx
            .store
            .list(&format!("{DUE_INDEX_FOLDER}/{folder}"))
            .await?
        {
            let role = match cx.store.get::<StaticRole>(&name).await {
                Err(Failure::Internal(error)) => {
                    tracing::warn!(error, "skipping the rotation of a static role");
                    continue;
                }
                role => role?,
            };
            match role.filter(|role| format!("{:012}", role.account.due) == folder) {
                Some(role) => queues
                    .entry(role.db_name)
                    .or_default()
                    .role_names
                    .push_back(name),
                None => cx
                    .store
                    .write(format!("{DUE_INDEX_FOLDER}/{folder}/{name}"), None, false),
            }
            cx.store.commit_now().await?;
        }
    }
    Ok(queues.into_values().collect())
}

/// Commits a pending password for a role that is due. Returns `None` if the role is not to be
/// rotated now.
async fn begin_rotation(
    cx: Cx<'_>,
    name: &str,
    is_database_unavailable: bool,
) -> Result<Option<StaticRotationAttempt>, Failure> {
    let now = cx.now();
    let Ok(guard) = locks::for_static_role(cx, name).try_lock_owned() else {
        return Ok(None);
    };
    let role = cx.store.get::<StaticRole>(name).await?;
    let Some(role) = role.filter(|role| role.account.due <= now) else {
        return Ok(None);
    };

    let due = if !role.is_in_window(now)? {
        tracing::warn!("a static role missed its rotation window; waiting for the next one");
        role.next_rotation(now)?
    } else if is_database_unavailable {
        now + RETRY_DELAY_SECONDS
    } else {
        let attempt = StaticRotationAttempt::new(cx, name, role, guard).await?;
        attempt.commit_pending_password(cx).await?;
        return Ok(Some(attempt));
    };
    store_role(cx, name, role, due)?;
    cx.store.commit_now().await.map(|()| None)
}

/// Postpones a role whose rotation has failed. Returns the failure instead if it comes from this
/// cluster and not from the role or its database, such as a write conflict or lost leadership.
async fn retry_later(cx: Cx<'_>, name: &str, failure: Failure) -> Result<(), Failure> {
    if let Failure::Internal(error) = &failure {
        tracing::warn!(error, "failed to rotate the password of a static role");
    } else if !matches!(
        failure,
        Failure::Away(_) | Failure::Refused(_) | Failure::BadRequest(_)
    ) {
        return Err(failure);
    }
    tracing::warn!("a static role's password was not rotated; the rotation will be retried");
    if let Some(role) = cx.store.get::<StaticRole>(name).await? {
        store_role(cx, name, role, cx.now() + RETRY_DELAY_SECONDS)?;
    }
    cx.store.commit_now().await
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{RequestFields, testing::TestMount};

    use super::*;
    use crate::table::TABLE;

    #[tokio::test]
    async fn records_with_unknown_fields_are_kept_and_do_not_stop_the_periodic_task() {
        let (mount, no_fields) = (TestMount::new(&TABLE), RequestFields::default());
        let prepare = async |cx: Cx<'_>| {
            let newer = || Some(br#"{"since_ms":0,"newer":1}"#.to_vec().into());
            cx.store.write("rotation/a".to_owned(), newer(), false);
            cx.store.write("static-role/a".to_owned(), newer(), true);
            // The role `b` no longer exists, so its entry in the due index is only removed.
            for name in ["a", "b"] {
                cx.store
                    .write(due_index_path(1, name), Some(empty_value()), false);
            }
            Ok(())
        };
        mount.with_transaction(&no_fields, prepare).await.unwrap();
        let mut expected = mount.data.paths();
        expected.retain(|(path, _)| *path != due_index_path(1, "b"));
        let work = mount.with_transaction(&no_fields, async |cx| TABLE.run_periodic_task(cx).await);
        assert_eq!(work.await, Ok(()));
        assert_eq!(mount.data.paths(), expected);
    }
}

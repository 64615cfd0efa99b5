//! A bounded pool of connections to a database.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use strongroom_kit::Failure;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::records::connection::DatabaseConnection;

/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The default of `max_open_connections`, as in Vault.
const DEFAULT_MAX_OPEN: usize = 4;
/// The upper limit of `max_open_connections`.
const MAX_OPEN_LIMIT: usize = 256;

/// The limits of a pool, from Vault's connection settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionPoolLimits {
    /// The maximum number of open connections.
    pub(crate) max_open: usize,
    /// How many of them may stay open while unused.
    pub(crate) max_idle: usize,
    /// A connection that is older than this is not reused.
    pub(crate) max_lifetime: Option<Duration>,
}

impl ConnectionPoolLimits {
    pub(crate) fn from_connection(connection: &DatabaseConnection) -> Self {
        let open = match connection.max_open_connections {
            None | Some(0) => DEFAULT_MAX_OPEN,
            // A negative value means unlimited in Vault. Here the upper limit still applies.
            Some(open) => usize::try_from(open)
                .unwrap_or(MAX_OPEN_LIMIT)
                .min(MAX_OPEN_LIMIT),
        };
        let idle = match connection.max_idle_connections {
            None | Some(0) => open,
            Some(idle) => usize::try_from(idle).unwrap_or(0).min(open),
        };
        let lifetime = connection.max_connection_lifetime;
        let lifetime = lifetime.filter(|lifetime| lifetime.0 > 0);
        Self {
            max_open: open,
            max_idle: idle,
            max_lifetime: lifetime.map(|lifetime| Duration::from_secs(lifetime.0)),
        }
    }
}

/// A bounded pool of connections of type `C`.
pub(crate) struct DatabasePool<C> {
    limits: ConnectionPoolLimits,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<IdleConnection<C>>>,
    /// Whether the task that closes idle connections is running.
    is_reaper_running: AtomicBool,
}

struct IdleConnection<C> {
    conn: C,
    opened_at: Instant,
    last_used_at: Instant,
}

/// A connection that is in use. Dropping it closes it; [`DatabasePool::release`] keeps it for
/// reuse.
pub(crate) struct PooledConnection<C> {
    pub(crate) conn: C,
    opened_at: Instant,
    is_new: bool,
    _permit: OwnedSemaphorePermit,
}

impl<C> PooledConnection<C> {
    /// Whether it has just been opened.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }
}

impl<C: Send + 'static> DatabasePool<C> {
    pub(crate) fn new(limits: ConnectionPoolLimits) -> Arc<Self> {
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(limits.max_open.max(1))),
            limits,
            idle: Mutex::default(),
            is_reaper_running: AtomicBool::new(false),
        })
    }

    /// Returns an idle connection that passes `is_usable`, or else opens one with `connect`. Waits
    /// while all connections are in use.
    pub(crate) async fn acquire(
        &self,
        is_usable: impl Fn(&C) -> bool,
        connect: impl Future<Output = Result<C, Failure>>,
    ) -> Result<PooledConnection<C>, Failure> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.map_err(|_| Failure::Away("the connection was closed".to_owned()))?;

        loop {
            let Some(idle) = self.idle.lock().pop() else {
                break;
            };
            if is_usable(&idle.conn) && !self.exceeds_lifetime(idle.opened_at) {
                return Ok(PooledConnection {
                    conn: idle.conn,
                    opened_at: idle.opened_at,
                    is_new: false,
                    _permit: permit,
                });
            }
        }

        Ok(PooledConnection {
            conn: connect.await?,
            opened_at: Instant::now(),
            is_new: true,
            _permit: permit,
        })
    }

    fn exceeds_lifetime(&self, opened_at: Instant) -> bool {
        let lifetime = self.limits.max_lifetime;
        lifetime.is_some_and(|lifetime| opened_at.elapsed() > lifetime)
    }

    /// Keeps a connection on which nothing is in flight, for reuse.
    pub(crate) fn release(self: &Arc<Self>, pooled: PooledConnection<C>) {
        if self.exceeds_lifetime(pooled.opened_at) {
            return;
        }
        let mut idle = self.idle.lock();
        if idle.len() >= self.limits.max_idle {
            return;
        }
        idle.push(IdleConnection {
            conn: pooled.conn,
            opened_at: pooled.opened_at,
            last_used_at: Instant::now(),
        });
        if !self.is_reaper_running.swap(true, Ordering::Relaxed) {
            tokio::spawn(reap_idle_connections(Arc::downgrade(self)));
        }
    }
}

async fn reap_idle_connections<C: Send + 'static>(pool: Weak<DatabasePool<C>>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        let Some(pool) = pool.upgrade() else {
            return;
        };
        let mut idle = pool.idle.lock();
        idle.retain(|idle| idle.last_used_at.elapsed() < IDLE_TIMEOUT);
        if idle.is_empty() {
            pool.is_reaper_running.store(false, Ordering::Relaxed);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[tokio::test]
    async fn connections_are_reused_and_limited_in_number() {
        let pool = DatabasePool::new(ConnectionPoolLimits {
            max_open: 2,
            max_idle: 1,
            max_lifetime: None,
        });
        let opened = AtomicU32::new(0);
        let open = async || Ok(opened.fetch_add(1, Ordering::Relaxed));
        let one = pool.acquire(|_| true, open()).await.unwrap();
        let two = pool.acquire(|_| true, open()).await.unwrap();
        let third = futures_util::FutureExt::now_or_never(pool.acquire(|_| true, open()));
        assert!(third.is_none());
        pool.release(one);
        pool.release(two);
        assert_eq!(pool.acquire(|_| true, open()).await.unwrap().conn, 0);
        // A new connection: 1 was closed because of `max_idle`, and 0 was dropped without a
        // release.
        let unusable = pool.acquire(|_| true, open()).await.unwrap();
        assert_eq!(unusable.conn, 2);
        pool.release(unusable);
        assert_eq!(
            pool.acquire(|conn| *conn != 2, open()).await.unwrap().conn,
            3
        );
    }
}

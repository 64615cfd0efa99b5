//! A bounded pool of connections to a database.

use std::{
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use strongroom_kit::Failure;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::records::connection::Connection;

/// For so long a connection that nobody uses stays open.
const IDLE: Duration = Duration::from_secs(300);
/// Connections at a time if nobody says otherwise: Vault's number.
const USUAL: usize = 4;
/// Whatever anybody says.
const MOST: usize = 256;

/// Vault's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Connections at a time.
    pub(crate) open: usize,
    /// Of these, such that stay open though nobody uses them.
    pub(crate) idle: usize,
    /// After that a connection is not used again.
    pub(crate) lifetime: Option<Duration>,
}

impl Limits {
    pub(crate) fn of(connection: &Connection) -> Self {
        let open = match connection.max_open_connections {
            None | Some(0) => USUAL,
            // Vault's word for any number; here there is always one.
            Some(open) => usize::try_from(open).unwrap_or(MOST).min(MOST),
        };
        let idle = match connection.max_idle_connections {
            None | Some(0) => open,
            Some(idle) => usize::try_from(idle).unwrap_or(0).min(open),
        };
        let lifetime = connection.max_connection_lifetime;
        let lifetime = lifetime.filter(|lifetime| lifetime.0 > 0);
        Self {
            open,
            idle,
            lifetime: lifetime.map(|lifetime| Duration::from_secs(lifetime.0)),
        }
    }
}

/// See the module's description.
pub(crate) struct Pool<L> {
    limits: Limits,
    room: Arc<Semaphore>,
    idle: Mutex<Vec<Idle<L>>>,
    /// Somebody closes what nobody uses.
    is_watched: AtomicBool,
}

struct Idle<L> {
    link: L,
    opened: Instant,
    used: Instant,
}

/// A connection that somebody uses. It is closed unless it is given back.
pub(crate) struct Used<L> {
    pub(crate) link: L,
    opened: Instant,
    is_new: bool,
    _room: OwnedSemaphorePermit,
}

impl<L> Used<L> {
    /// Whether it has just been opened.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }
}

impl<L: Send + 'static> Pool<L> {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            room: Arc::new(Semaphore::new(limits.open.max(1))),
            limits,
            idle: Mutex::default(),
            is_watched: AtomicBool::new(false),
        })
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Idle<L>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One that is open, if `is_good`, or a new one; waits while all are in use.
    pub(crate) async fn get(
        &self,
        is_good: impl Fn(&L) -> bool,
        open: impl Future<Output = Result<L, Failure>>,
    ) -> Result<Used<L>, Failure> {
        let room = Arc::clone(&self.room).acquire_owned().await;
        let room = room.map_err(|_| Failure::Away("the connection was closed".to_owned()))?;
        loop {
            let Some(idle) = self.idle().pop() else {
                break;
            };
            if is_good(&idle.link) && !self.is_old(idle.opened) {
                return Ok(Used {
                    link: idle.link,
                    opened: idle.opened,
                    is_new: false,
                    _room: room,
                });
            }
        }
        Ok(Used {
            link: open.await?,
            opened: Instant::now(),
            is_new: true,
            _room: room,
        })
    }

    fn is_old(&self, opened: Instant) -> bool {
        let lifetime = self.limits.lifetime;
        lifetime.is_some_and(|lifetime| opened.elapsed() > lifetime)
    }

    /// Keeps a connection on which nothing is in flight, for reuse.
    pub(crate) fn put_back(self: &Arc<Self>, used: Used<L>) {
        if self.is_old(used.opened) {
            return;
        }
        let mut idle = self.idle();
        if idle.len() >= self.limits.idle {
            return;
        }
        idle.push(Idle {
            link: used.link,
            opened: used.opened,
            used: Instant::now(),
        });
        if !self.is_watched.swap(true, Ordering::Relaxed) {
            tokio::spawn(close_unused(Arc::downgrade(self)));
        }
    }
}

async fn close_unused<L: Send + 'static>(pool: Weak<Pool<L>>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(pool) = pool.upgrade() else {
            return;
        };
        let mut idle = pool.idle();
        idle.retain(|idle| idle.used.elapsed() < IDLE);
        if idle.is_empty() {
            pool.is_watched.store(false, Ordering::Relaxed);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[tokio::test]
    async fn connections_are_used_again_and_bounded() {
        let pool = Pool::new(Limits {
            open: 2,
            idle: 1,
            lifetime: None,
        });
        let opened = AtomicU32::new(0);
        let open = async || Ok(opened.fetch_add(1, Ordering::Relaxed));
        let one = pool.get(|_| true, open()).await.unwrap();
        let two = pool.get(|_| true, open()).await.unwrap();
        let third = futures_util::FutureExt::now_or_never(pool.get(|_| true, open()));
        assert!(third.is_none());
        pool.put_back(one);
        pool.put_back(two);
        assert_eq!(pool.get(|_| true, open()).await.unwrap().link, 0);
        // The second was not kept, the first was not given back.
        let bad = pool.get(|_| true, open()).await.unwrap();
        assert_eq!(bad.link, 2);
        pool.put_back(bad);
        assert_eq!(pool.get(|link| *link != 2, open()).await.unwrap().link, 3);
    }
}

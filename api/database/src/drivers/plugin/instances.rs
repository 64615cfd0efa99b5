//! Keeps one initialized plugin instance for each connection that is in use.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use strongroom_kit::{Failure, plugin::PluginChannel};

/// An instance is closed once it was not used between two checks. Nothing else closes those of a
/// disabled mount.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(150);

/// A mount's accessor and a connection's name.
type ConnectionKey = (String, String);
type Initialized = Result<Arc<dyn PluginChannel>, Failure>;

static SLOTS: Mutex<BTreeMap<ConnectionKey, Arc<InstanceSlot>>> = Mutex::new(BTreeMap::new());

/// Holds the instance for one revision of a connection.
#[derive(Default)]
pub(super) struct InstanceSlot {
    revision: String,
    was_used: AtomicBool,
    /// The outcome of the last initialization, and when it ended.
    outcome: tokio::sync::Mutex<Option<(Initialized, Instant)>>,
}

impl InstanceSlot {
    /// Returns the connection's slot, and replaces that of another revision.
    pub(super) fn shared(key: ConnectionKey, revision: &str) -> Arc<Self> {
        let mut slots = SLOTS.lock();
        if let Some(slot) = slots.get(&key).filter(|slot| slot.revision == revision) {
            slot.was_used.store(true, Ordering::Relaxed);
            return Arc::clone(slot);
        }
        let slot = Arc::new(Self {
            revision: revision.to_owned(),
            was_used: AtomicBool::new(true),
            ..Self::default()
        });
        tokio::spawn(evict_when_idle(key.clone(), Arc::downgrade(&slot)));
        slots.insert(key, Arc::clone(&slot));
        slot
    }

    /// Returns the instance, and runs `initialize` if there is none or it is closed. Concurrent
    /// callers share one attempt, also if it fails.
    pub(super) async fn channel(
        &self,
        initialize: impl Future<Output = Result<Arc<dyn PluginChannel>, Failure>>,
    ) -> Result<Arc<dyn PluginChannel>, Failure> {
        let called_at = Instant::now();
        let mut last = self.outcome.lock().await;
        match &*last {
            Some((Ok(channel), _)) if !channel.is_closed() => return Ok(Arc::clone(channel)),
            Some((Err(failure), ended_at)) if *ended_at > called_at => return Err(failure.clone()),
            Some(_) | None => *last = None,
        }
        let outcome = initialize.await;
        *last = Some((outcome.clone(), Instant::now()));
        outcome
    }
}

/// Closes a connection's instance once no call is in flight on it.
pub(crate) fn evict_instance(key: &ConnectionKey) {
    SLOTS.lock().remove(key);
}

async fn evict_when_idle(key: ConnectionKey, slot: Weak<InstanceSlot>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let mut slots = SLOTS.lock();
        let current = slots.get(&key);
        let Some(current) = current.filter(|current| Arc::as_ptr(current) == slot.as_ptr()) else {
            return;
        };
        if !current.was_used.swap(false, Ordering::Relaxed) {
            slots.remove(&key);
            return;
        }
    }
}

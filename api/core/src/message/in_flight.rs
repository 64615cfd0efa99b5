//! Requests in flight, for `sys/in-flight-req`. Only those that have had to wait are recorded: others end too soon to be seen.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::label::RequestLabel;

/// By number, in the order in which they came here.
static IN_FLIGHT_REQUESTS: Mutex<BTreeMap<u64, Arc<RequestLabel>>> = Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

/// A request that is put down until this is dropped.
pub(crate) struct InFlightRequestGuard(u64);

fn lock() -> MutexGuard<'static, BTreeMap<u64, Arc<RequestLabel>>> {
    IN_FLIGHT_REQUESTS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

/// Puts a request down.
pub(crate) fn register(request: &Arc<RequestLabel>) -> InFlightRequestGuard {
    let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
    lock().insert(number, Arc::clone(request));
    InFlightRequestGuard(number)
}

impl Drop for InFlightRequestGuard {
    fn drop(&mut self) {
        lock().remove(&self.0);
    }
}

/// All of them, with their numbers.
pub(crate) fn list_requests() -> Vec<(u64, Arc<RequestLabel>)> {
    let requests = lock();
    let requests = requests.iter();
    requests
        .map(|(number, request)| (*number, Arc::clone(request)))
        .collect()
}

//! Requests in flight, for `sys/in-flight-req`. A request is recorded only once its future has
//! returned `Pending`: others end too soon to be seen.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::request_state::SharedRequestState;

/// Keyed by a sequence number, so in the order of registration.
static IN_FLIGHT_REQUESTS: Mutex<BTreeMap<u64, Arc<SharedRequestState>>> =
    Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

/// Keeps a request registered until it is dropped.
pub(crate) struct InFlightRequestGuard(u64);

/// Registers a request as in flight.
pub(crate) fn register(request: &Arc<SharedRequestState>) -> InFlightRequestGuard {
    let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
    IN_FLIGHT_REQUESTS
        .lock()
        .insert(number, Arc::clone(request));
    InFlightRequestGuard(number)
}

impl Drop for InFlightRequestGuard {
    fn drop(&mut self) {
        IN_FLIGHT_REQUESTS.lock().remove(&self.0);
    }
}

/// All registered requests, with their sequence numbers.
pub(crate) fn list_requests() -> Vec<(u64, Arc<SharedRequestState>)> {
    IN_FLIGHT_REQUESTS
        .lock()
        .iter()
        .map(|(number, request)| (*number, Arc::clone(request)))
        .collect()
}

//! Requests in flight, for `sys/in-flight-req`. Only those that have had to wait are recorded: others end too soon to be seen.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::label::Label;

/// By number, in the order in which they came here.
static ALL: Mutex<BTreeMap<u64, Arc<Label>>> = Mutex::new(BTreeMap::new());
static NEXT: AtomicU64 = AtomicU64::new(1);

/// A request that is put down until this is dropped.
pub(crate) struct Listed(u64);

fn lock() -> MutexGuard<'static, BTreeMap<u64, Arc<Label>>> {
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Puts a request down.
pub(crate) fn list(request: &Arc<Label>) -> Listed {
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    lock().insert(number, Arc::clone(request));
    Listed(number)
}

impl Drop for Listed {
    fn drop(&mut self) {
        lock().remove(&self.0);
    }
}

/// All of them, with their numbers.
pub(crate) fn all() -> Vec<(u64, Arc<Label>)> {
    let all = lock();
    let all = all.iter();
    all.map(|(number, request)| (*number, Arc::clone(request)))
        .collect()
}

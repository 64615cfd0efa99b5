//! Tracks the calls in flight in the PKCS#11 module.
//!
//! Workers enter with the current connection and leave when their call has returned. The connector
//! closes the gate and waits until it is empty before it calls C_Finalize, which must never run
//! concurrently with another call.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::{pkcs11::keys::conn::HsmConnection, sync::lock};

#[derive(Default)]
struct CallGateState {
    conn: Option<Arc<HsmConnection>>,
    in_flight: usize,
    /// The previous connection, while workers wait for the next one, which should be ready soon.
    replaced: Option<Arc<HsmConnection>>,
}

/// What happens to calls that arrive while the gate is closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhileClosed {
    /// They fail immediately.
    RejectCalls,
    /// They wait for the next connection, which will be ready soon.
    HoldCalls,
}

/// Admits workers to the module and counts their calls in flight.
#[derive(Default)]
pub(crate) struct ModuleCallGate {
    state: Mutex<CallGateState>,
    changed: Condvar,
}

/// Permission to call the module, with a connection that stays valid until this is dropped.
pub(crate) struct ModuleCallPermit<'a> {
    gate: &'a ModuleCallGate,
    pub(crate) conn: Arc<HsmConnection>,
}

impl Drop for ModuleCallPermit<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.lock();
        state.in_flight = state.in_flight.saturating_sub(1);
        self.gate.changed.notify_all();
    }
}

impl ModuleCallGate {
    fn lock(&self) -> MutexGuard<'_, CallGateState> {
        lock(&self.state)
    }

    /// Enters the gate, or returns `None` if there is no connection. While calls are held,
    /// waits until `deadline` for the new one.
    pub(crate) fn enter(&self, deadline: Instant) -> Option<ModuleCallPermit<'_>> {
        let mut state = self.lock();
        loop {
            if let Some(conn) = state.conn.clone() {
                state.in_flight += 1;
                return Some(ModuleCallPermit { gate: self, conn });
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if state.replaced.is_none() || remaining.is_zero() {
                return None;
            }
            state = self
                .changed
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Opens the gate with `conn` as the current connection.
    pub(crate) fn open(&self, conn: Arc<HsmConnection>) {
        let mut state = self.lock();
        state.conn = Some(conn);
        state.replaced = None;
        self.changed.notify_all();
    }

    /// Stops admitting calls. A gate that already rejects calls keeps rejecting them.
    pub(crate) fn close(&self, while_closed: WhileClosed) {
        let mut state = self.lock();
        let previous = state.conn.take().or(state.replaced.take());
        state.replaced = match while_closed {
            WhileClosed::HoldCalls => previous,
            WhileClosed::RejectCalls => None,
        };
        self.changed.notify_all();
    }

    /// Returns the current connection without entering the gate. The result does not keep its
    /// context from being finalized.
    pub(crate) fn current_connection(&self) -> Option<Arc<HsmConnection>> {
        self.lock().conn.clone()
    }

    /// Like [`ModuleCallGate::current_connection`], but while calls are held, returns the previous
    /// connection.
    pub(crate) fn latest_connection(&self) -> Option<Arc<HsmConnection>> {
        let state = self.lock();
        state.conn.clone().or_else(|| state.replaced.clone())
    }

    /// Waits until no call is in flight. Returns `false` if one still is after `timeout`.
    pub(crate) fn wait_until_drained(&self, timeout: Duration) -> bool {
        let state = self.lock();
        let (state, _) = self
            .changed
            .wait_timeout_while(state, timeout, |state| state.in_flight > 0)
            .unwrap_or_else(PoisonError::into_inner);
        state.in_flight == 0
    }
}

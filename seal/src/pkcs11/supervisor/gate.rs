//! Tracks the calls in flight in the PKCS#11 module.
//!
//! Workers enter with the current connection and leave when their call has returned. The connector closes the gate and
//! waits until it is empty before it calls C_Finalize, which must never run beside another call.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::pkcs11::keys::conn::HsmConnection;

#[derive(Default)]
struct CallGateState {
    conn: Option<Arc<HsmConnection>>,
    in_flight: usize,
    /// Whether those outside may wait for the next connection: it is being remade on purpose and will be there soon.
    is_reconnecting: bool,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct ModuleCallGate {
    state: Mutex<CallGateState>,
    changed: Condvar,
}

/// Being inside, with a connection that stays valid until this is dropped.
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
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters; `None` when there is no connection (by `until`, if one is being remade).
    pub(crate) fn enter(&self, deadline: Instant) -> Option<ModuleCallPermit<'_>> {
        let mut state = self.lock();
        loop {
            if let Some(conn) = state.conn.clone() {
                state.in_flight += 1;
                return Some(ModuleCallPermit { gate: self, conn });
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if !state.is_reconnecting || remaining.is_zero() {
                return None;
            }
            state = self
                .changed
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Lets workers in with `conn`.
    pub(crate) fn publish(&self, conn: Arc<HsmConnection>) {
        let mut state = self.lock();
        state.conn = Some(conn);
        state.is_reconnecting = false;
        self.changed.notify_all();
    }

    /// Lets nobody in any more.
    pub(crate) fn close(&self, will_reconnect: bool) {
        let mut state = self.lock();
        state.conn = None;
        state.is_reconnecting = will_reconnect;
        self.changed.notify_all();
    }

    /// The current connection, without entering: for its numbers only.
    pub(crate) fn current(&self) -> Option<Arc<HsmConnection>> {
        self.lock().conn.clone()
    }

    /// Waits until nobody is inside; `false` when somebody still is after `patience`.
    pub(crate) fn wait_until_drained(&self, timeout: Duration) -> bool {
        let state = self.lock();
        let (state, _) = self
            .changed
            .wait_timeout_while(state, timeout, |state| state.in_flight > 0)
            .unwrap_or_else(PoisonError::into_inner);
        state.in_flight == 0
    }
}

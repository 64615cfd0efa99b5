//! Tests periodically that the active key encrypts.
//!
//! A key may decrypt and no longer encrypt, as after its end date. That must not close the gate,
//! because reading, unsealing and rotating the key still work. So it is reported apart from the
//! connection's health.
//!
//! Invariants
//! - At most one probe is queued or running, so that an encryption that hangs occupies one worker
//!   only.
//! - A first failure is reported only if the next probe, which is due at once, fails too. Otherwise
//!   an outage would look like a key that does not encrypt after the HSM has recovered.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use cryptoki::session::Session;
use serde::{Deserialize, Serialize};

use super::job::{HsmJob, HsmTask, PROBE_INTERVAL};
use crate::{
    blob::{self, SealKeyUse},
    error::{HsmError, HsmFault},
    pkcs11::keys::{conn::HsmConnection, trial},
    sync::lock,
};

/// Why a key did not encrypt in the last probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionFailure {
    /// The fingerprint of the key.
    pub(crate) fingerprint: Option<String>,
    pub(crate) reason: String,
}

/// The schedule and the last result of the probe.
pub(crate) struct EncryptionProbe {
    call_deadline: Duration,
    state: Mutex<EncryptionProbeState>,
}

struct EncryptionProbeState {
    last_claimed: Instant,
    /// The fingerprint of the key whose probe is queued or running.
    in_flight: Option<Option<String>>,
    failure: Option<EncryptionFailure>,
    /// Whether a first failure waits to be confirmed.
    is_repeat_due: bool,
}

impl EncryptionProbe {
    pub(crate) fn new(call_deadline: Duration) -> Self {
        Self {
            call_deadline,
            state: Mutex::new(EncryptionProbeState {
                last_claimed: Instant::now(),
                in_flight: None,
                failure: None,
                is_repeat_due: false,
            }),
        }
    }

    /// Returns the probe of the active key of `conn` if it is due, to one caller only.
    pub(crate) fn claim(self: &Arc<Self>, conn: &HsmConnection) -> Option<HsmJob> {
        let record = &conn.active_key()?.record;
        let mut state = lock(&self.state);
        let is_due = state.is_repeat_due || state.last_claimed.elapsed() >= PROBE_INTERVAL;
        if state.in_flight.is_some() || !is_due {
            return None;
        }
        state.last_claimed = Instant::now();
        state.in_flight = Some(record.fingerprint.clone());

        let task = EncryptionProbeTask {
            probe: Arc::clone(self),
            version: record.version,
            fingerprint: record.fingerprint.clone(),
            has_run: false,
            is_repeat: std::mem::take(&mut state.is_repeat_due),
        };
        Some(HsmJob {
            key_use: Some(SealKeyUse::Encrypt(record.version)),
            ..HsmJob::background(task, self.call_deadline)
        })
    }

    /// Returns the failure of the last probe, or of one that does not return.
    pub(crate) fn failure(&self) -> Option<EncryptionFailure> {
        let state = lock(&self.state);
        match &state.in_flight {
            Some(fingerprint)
                if state.last_claimed.elapsed() > self.call_deadline.saturating_mul(2) =>
            {
                Some(EncryptionFailure {
                    fingerprint: fingerprint.clone(),
                    reason: "the call does not return".to_owned(),
                })
            }
            Some(_) | None => state.failure.clone(),
        }
    }
}

struct EncryptionProbeTask {
    probe: Arc<EncryptionProbe>,
    version: u32,
    fingerprint: Option<String>,
    /// A probe that never reached the key says nothing about it.
    has_run: bool,
    /// Whether the previous probe was the first to fail.
    is_repeat: bool,
}

impl HsmTask for EncryptionProbeTask {
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        let key = conn.key(self.version);
        let Some(key) = key.filter(|key| key.record.fingerprint == self.fingerprint) else {
            return Ok(());
        };

        self.has_run = true;
        trial::detect_encrypt_method(conn, &key.handles)?;
        blob::self_test(&key.handles.in_session(session))
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        if !self.has_run || outcome == Err(HsmError::Overloaded) {
            return;
        }

        let failure = outcome.err().map(|error| EncryptionFailure {
            fingerprint: self.fingerprint.clone(),
            reason: error.to_string(),
        });
        let mut state = lock(&self.probe.state);
        match (&state.failure, &failure) {
            (None, Some(_)) if !self.is_repeat => {
                state.is_repeat_due = true;
                return;
            }
            (None, Some(failure)) => {
                tracing::error!(reason = failure.reason, "the seal key does not encrypt");
            }
            (Some(_), None) => tracing::info!("the seal key encrypts again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        state.failure = failure;
    }

    fn is_abandoned(&self) -> bool {
        false
    }
}

impl Drop for EncryptionProbeTask {
    fn drop(&mut self) {
        lock(&self.probe.state).in_flight = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_failure_is_reported() {
        let probe = Arc::new(EncryptionProbe::new(Duration::from_secs(10)));
        let is_reported_after = |outcome| {
            let is_repeat = std::mem::take(&mut lock(&probe.state).is_repeat_due);
            let task = Box::new(EncryptionProbeTask {
                probe: Arc::clone(&probe),
                version: 1,
                fingerprint: None,
                has_run: true,
                is_repeat,
            });
            task.finish(outcome);
            probe.failure().is_some()
        };

        assert!(!is_reported_after(Err(HsmError::Timeout)));
        assert!(!is_reported_after(Ok(())));
        assert!(!is_reported_after(Err(HsmError::Timeout)));
        assert!(is_reported_after(Err(HsmError::Timeout)));
        assert!(is_reported_after(Err(HsmError::Timeout)));
        assert!(!is_reported_after(Ok(())));
    }
}

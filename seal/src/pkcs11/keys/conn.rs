//! A logged-in PKCS#11 context with the cluster's keys.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cryptoki::{context::Pkcs11, error::Error as Pkcs11Error, session::Session, slot::Slot};

use super::crypto::KeyHandles;
use crate::config::{SealKey, SealKeyState};

/// A logged-in context, and the cluster's keys in it once they are known.
pub(crate) struct HsmConnection {
    /// Counts connections; a report about an older one is ignored.
    pub(crate) generation: u64,
    /// Counts C_Initialize; sessions of an older one are dead.
    pub(crate) context_id: u64,
    pub(crate) pkcs11: Pkcs11,
    pub(crate) slot: Slot,
    pub(crate) force_rw: bool,
    /// See [`crate::pkcs11::config::HsmConfig::rsa_encrypt_local`].
    pub(crate) rsa_encrypt_local: Option<bool>,
    /// Held during each call if the module cannot lock by itself, or the token has few sessions.
    pub(crate) call_lock: Option<Arc<Mutex<()>>>,
    /// Whether sessions must be given back after each call.
    pub(crate) has_few_sessions: bool,
    pub(crate) keys: Vec<ResolvedSealKey>,
    /// Held during a [trial](super::trial_lock), which takes the one session that is to spare.
    pub(crate) trial_lock: Mutex<()>,
}

impl HsmConnection {
    /// A session that closes itself when dropped; only while inside the gate.
    pub(crate) fn open_session(&self, read_write: bool) -> Result<Session, Pkcs11Error> {
        if read_write || self.force_rw {
            self.pkcs11.open_rw_session(self.slot)
        } else {
            self.pkcs11.open_ro_session(self.slot)
        }
    }

    /// The same, but it must be closed by hand, so that it can be forgotten when its context is gone.
    pub(crate) fn open_worker_session(&self) -> Result<Session, Pkcs11Error> {
        if self.force_rw {
            self.pkcs11.open_rw_session_no_drop(self.slot)
        } else {
            self.pkcs11.open_ro_session_no_drop(self.slot)
        }
    }

    pub(crate) fn serialize_calls(&self) -> Option<MutexGuard<'_, ()>> {
        let lock = self.call_lock.as_ref()?;
        Some(lock.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn key(&self, version: u32) -> Option<&ResolvedSealKey> {
        self.keys.iter().find(|key| key.record.version == version)
    }

    pub(crate) fn active_key(&self) -> Option<&ResolvedSealKey> {
        let mut keys = self.keys.iter();
        keys.find(|key| key.record.state == SealKeyState::Active)
    }
}

/// A key of the cluster that was found and proven.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedSealKey {
    pub(crate) handles: KeyHandles,
    pub(crate) record: SealKey,
}

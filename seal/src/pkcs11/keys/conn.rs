//! A logged-in PKCS#11 context (the library's state from C_Initialize to C_Finalize) with the
//! cluster's keys.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use cryptoki::{
    context::Pkcs11, error::Error as Pkcs11Error, object::ObjectHandle, session::Session,
    slot::Slot,
};
use strongroom_seal_ffi::SinglePartFunctions;

use super::{
    crypto::{EncryptMethod, KeyHandles},
    single_part,
};
use crate::{
    capabilities::TokenIdentity,
    config::{SealKey, SealKeyState},
    pkcs11::busy,
    sync::lock,
};

/// A logged-in context, and the cluster's keys in it once they are known.
pub(crate) struct HsmConnection {
    /// Incremented for each connection. Failure reports about an older connection are ignored.
    pub(crate) generation: u64,
    /// The generation of the first connection with this login.
    pub(crate) login_generation: u64,
    /// Incremented for each C_Initialize. Sessions of an older context are invalid.
    pub(crate) context_id: u64,
    pub(crate) pkcs11: Pkcs11,
    /// The resolved path that the module was loaded from.
    pub(crate) lib: PathBuf,
    /// See [`single_part`].
    pub(crate) single_part: Option<SinglePartFunctions>,
    pub(crate) slot: Slot,
    pub(crate) token: TokenIdentity,
    /// Whether the state of a session showed the login. Only then does it show its loss.
    pub(crate) reports_login: bool,
    pub(crate) force_rw_session: bool,
    /// See [`crate::pkcs11::config::HsmConfig::rsa_encrypt_local`].
    pub(crate) rsa_encrypt_local: Option<bool>,
    /// Held during each call if the module is not thread-safe, or the token has few sessions.
    pub(crate) call_lock: Option<Arc<Mutex<()>>>,
    /// Whether sessions must be closed after each call.
    pub(crate) has_low_session_limit: bool,
    pub(crate) keys: Vec<ResolvedSealKey>,
    /// Held while a key's [encryption method is detected](super::trial), because the token's
    /// session limit may allow only one session beyond those of the login and the workers. Holds
    /// the methods of managed keys, whose handles are not kept between calls.
    pub(crate) method_detection_lock: Mutex<Vec<(ObjectHandle, EncryptMethod)>>,
}

/// What a session must be allowed to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionAccess {
    /// Find and use keys. With `force_rw_session`, the session is still opened for writing.
    ReadOnly,
    /// Also create objects on the token.
    ReadWrite,
}

impl HsmConnection {
    /// Opens a session that closes itself when dropped. The context must not be finalized
    /// meanwhile, so only the connector thread and workers with a permit from the `ModuleCallGate`
    /// may call this.
    pub(crate) fn open_session(&self, access: SessionAccess) -> Result<Session, Pkcs11Error> {
        self.open_with(access, Pkcs11::open_ro_session, Pkcs11::open_rw_session)
    }

    /// Opens a session that does not close itself when dropped, so that it can be dropped without a
    /// PKCS#11 call after its context is finalized.
    pub(crate) fn open_worker_session(&self) -> Result<Session, Pkcs11Error> {
        self.open_with(
            SessionAccess::ReadOnly,
            Pkcs11::open_ro_session_no_drop,
            Pkcs11::open_rw_session_no_drop,
        )
    }

    /// Falls back to a read/write session, because some tokens have no read-only ones, and say so
    /// with arbitrary codes.
    fn open_with(
        &self,
        access: SessionAccess,
        open_read_only: fn(&Pkcs11, Slot) -> Result<Session, Pkcs11Error>,
        open_read_write: fn(&Pkcs11, Slot) -> Result<Session, Pkcs11Error>,
    ) -> Result<Session, Pkcs11Error> {
        single_part::bind_thread(self.single_part);
        let read_write = || open_read_write(&self.pkcs11, self.slot);
        if access == SessionAccess::ReadWrite || self.force_rw_session {
            return busy::retry(read_write);
        }
        busy::retry(|| {
            open_read_only(&self.pkcs11, self.slot).or_else(|error| read_write().or(Err(error)))
        })
    }

    /// Takes [`HsmConnection::call_lock`], if there is one.
    pub(crate) fn acquire_call_lock(&self) -> Option<MutexGuard<'_, ()>> {
        let mutex = self.call_lock.as_ref()?;
        Some(lock(mutex))
    }

    pub(crate) fn key(&self, version: u32) -> Option<&ResolvedSealKey> {
        self.keys.iter().find(|key| key.record.version == version)
    }

    pub(crate) fn active_key(&self) -> Option<&ResolvedSealKey> {
        let mut keys = self.keys.iter();
        keys.find(|key| key.record.state == SealKeyState::Active)
    }
}

/// A seal key that was found in the HSM and proved by its canary.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedSealKey {
    pub(crate) handles: KeyHandles,
    pub(crate) record: SealKey,
}

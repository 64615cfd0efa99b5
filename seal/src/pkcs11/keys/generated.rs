//! The keys that one attempt to establish a seal key has generated, and their removal.
//!
//! Invariants
//! - Only the latest attempt's keys can be removed. An earlier attempt's may be in use by now.
//! - An object is removed only if it has the kind, the label and the ID with which it was generated,
//!   or that label and ID and the handle that generation returned on this connection.

use std::sync::{Mutex, MutexGuard, TryLockError};

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::{
    conn::{HsmConnection, SessionAccess},
    generate::NewKey,
    objects::{KeyObjectKind, find_objects},
    proof,
};
use crate::{
    config::SealKey,
    error::{HsmError, HsmFault, into_hsm_error, misconfigured_fault, unavailable},
    pkcs11::busy,
};

/// A key that an attempt has generated, or has tried to.
pub(super) struct GeneratedKey {
    /// The kind of the secret key, or of the private half.
    pub(super) kind: KeyObjectKind,
    pub(super) label: String,
    pub(super) id: Vec<u8>,
    /// The generation of the connection in which the handles are valid.
    pub(super) connection: u64,
    /// `None` if the call failed, which does not rule out that the key exists. Such a key is
    /// recorded only if its ID is random.
    pub(super) new_key: Option<NewKey>,
}

/// The keys of the latest attempt.
#[derive(Default)]
pub(crate) struct GeneratedKeys {
    attempt: u64,
    pub(super) keys: Vec<GeneratedKey>,
}

/// Locks the record for a whole attempt or removal, so that the two never overlap.
pub(crate) fn lock(keys: &Mutex<GeneratedKeys>) -> Result<MutexGuard<'_, GeneratedKeys>, HsmError> {
    match keys.try_lock() {
        Ok(guard) => Ok(guard),
        Err(TryLockError::Poisoned(error)) => Ok(error.into_inner()),
        Err(TryLockError::WouldBlock) => Err(unavailable(
            "an earlier attempt to create the seal key is still running",
        )),
    }
}

impl GeneratedKeys {
    /// Forgets the keys of any other attempt.
    pub(super) fn begin(&mut self, attempt: u64) {
        if std::mem::replace(&mut self.attempt, attempt) != attempt {
            self.keys.clear();
        }
    }

    /// Returns the key of `kind` if this attempt has generated it.
    pub(super) fn get(&self, kind: KeyObjectKind) -> Option<&NewKey> {
        let of_kind = self.keys.iter().filter(|key| key.kind == kind);
        of_kind.filter_map(|key| key.new_key.as_ref()).next_back()
    }

    /// Whether `attempt` has generated a key that `kept` does not use.
    pub(crate) fn has_unused(&self, attempt: u64, kept: Option<&SealKey>) -> bool {
        self.attempt == attempt && self.keys.iter().any(|key| !key.is_used_by(kept))
    }

    /// Removes the keys that `attempt` has generated and `kept` does not use. Returns a warning for
    /// each that remains.
    pub(crate) fn remove_unused(
        &mut self,
        conn: &HsmConnection,
        attempt: u64,
        kept: Option<&SealKey>,
    ) -> Result<Vec<String>, HsmFault> {
        if !self.has_unused(attempt, kept) {
            return Ok(Vec::new());
        }
        let session = conn.open_session(SessionAccess::ReadWrite)?;
        // Without the login, a search does not show the keys.
        proof::check_key(conn, &session, None)?;
        let mut warnings = Vec::new();
        let (used, unused): (Vec<_>, Vec<_>) =
            self.keys.drain(..).partition(|key| key.is_used_by(kept));
        self.keys = used;
        for key in unused {
            // On a token that overwrites an object with the same ID, the handle may lead to `kept`.
            let may_use_handles = kept.is_none() && key.connection == conn.generation;
            let remove = || key.remove(&session, may_use_handles);
            if let Err(fault) = remove().or_else(|_| remove()) {
                warnings.push(format!(
                    "the unused {} labeled `{}` with ID {} could not be removed from the HSM ({}); \
                     remove it with the vendor's tool",
                    describe_kind(key.kind),
                    key.label,
                    hex::encode(&key.id),
                    into_hsm_error(fault),
                ));
            }
        }
        Ok(warnings)
    }
}

pub(super) fn describe_kind(kind: KeyObjectKind) -> &'static str {
    match kind {
        KeyObjectKind::Aes => "AES key",
        KeyObjectKind::Hmac => "HMAC key",
        KeyObjectKind::RsaPublic | KeyObjectKind::RsaPrivate => "RSA key",
    }
}

impl GeneratedKey {
    fn is_used_by(&self, kept: Option<&SealKey>) -> bool {
        kept.is_some_and(|kept| match self.kind {
            KeyObjectKind::Hmac => kept.hmac_label.is_some(),
            kind @ (KeyObjectKind::Aes | KeyObjectKind::RsaPublic | KeyObjectKind::RsaPrivate) => {
                kind == KeyObjectKind::for_mechanism(kept.mechanism)
            }
        })
    }

    fn remove(&self, session: &Session, may_use_handles: bool) -> Result<(), HsmFault> {
        let kinds = [
            Some(self.kind),
            (self.kind == KeyObjectKind::RsaPrivate).then_some(KeyObjectKind::RsaPublic),
        ];
        let mut was_found = false;
        for kind in kinds.into_iter().flatten() {
            match find_objects(session, kind, &self.label, &self.id)?.as_slice() {
                [] => {}
                [object] => {
                    session.destroy_object(object.handle)?;
                    was_found = true;
                }
                _ => {
                    let reason = "several objects have that label and ID";
                    return Err(misconfigured_fault(reason.to_owned()));
                }
            }
        }

        // A search does not show a key that is still being replicated.
        if let Some(new_key) = &self.new_key
            && may_use_handles
            && !was_found
        {
            for handle in &new_key.handles {
                if self.has_label_and_id(session, *handle)? {
                    session.destroy_object(*handle)?;
                }
            }
        }
        Ok(())
    }

    /// Whether `handle` still leads to this key. A module may have reassigned it.
    fn has_label_and_id(&self, session: &Session, handle: ObjectHandle) -> Result<bool, HsmFault> {
        let attributes =
            busy::attributes(session, handle, &[AttributeType::Label, AttributeType::Id])?;
        Ok(
            attributes.contains(&Attribute::Label(self.label.clone().into_bytes()))
                && attributes.contains(&Attribute::Id(self.id.clone())),
        )
    }
}

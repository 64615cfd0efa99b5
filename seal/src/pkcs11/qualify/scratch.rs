//! The names of the keys that a run generates, and their removal.
//!
//! Invariants
//! - A name is recorded before the key is generated.
//! - An object is destroyed only if its own label or ID, as read back, is one that this run chose at
//!   random. A search result alone is not trusted, because a module may ignore the template.
//! - A key counts as removed only when a search no longer finds it.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use cryptoki::{
    object::{Attribute, AttributeType, ObjectHandle},
    session::Session,
};

use super::token::{StepError, Token};
use crate::{
    error::{HsmError, HsmFault},
    pkcs11::{
        busy,
        keys::{
            conn::{HsmConnection, SessionAccess},
            proof,
            provision::KEYGEN_DEADLINE_FACTOR,
        },
    },
    secret::random_array,
};

/// Begins the label of every key of every run. Whole labels stay within the 40 bytes of a YubiHSM.
const LABEL_PREFIX: &str = "strongroom-qualify-";
/// The limits of the search for other runs' keys, which reads the label of every object.
const MAX_SCANNED_OBJECTS: usize = 10_000;
const MAX_SCAN_TIME: Duration = Duration::from_secs(3);
/// The pause between attempts to remove keys from a token that is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// One key, or key pair, that may have been generated.
#[derive(Clone)]
struct ScratchKey {
    label: String,
    /// Finds the key on a token that does not keep labels.
    id: Option<Vec<u8>>,
    /// Whether the key is known to have been generated, and not yet destroyed. Clones share it,
    /// because an attempt at removal may destroy the key and still be repeated.
    must_exist: Arc<AtomicBool>,
}

/// The keys of one run.
#[derive(Clone)]
pub(super) struct ScratchKeys {
    prefix: String,
    keys: Vec<ScratchKey>,
}

impl ScratchKeys {
    pub(super) fn new() -> Result<Self, HsmError> {
        let run = hex::encode(random_array::<5>()?.as_slice());
        Ok(Self {
            prefix: format!("{LABEL_PREFIX}{run}-"),
            keys: Vec::new(),
        })
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns a label that no key of this run has.
    pub(super) fn next_label(&self) -> String {
        format!("{}{}", self.prefix, self.keys.len())
    }

    /// Records a key that is about to be generated. `id` must be random.
    pub(super) fn record(&mut self, label: &str, id: Vec<u8>) {
        if label.starts_with(&self.prefix) {
            self.keys.push(ScratchKey {
                label: label.to_owned(),
                id: (!id.is_empty()).then_some(id),
                must_exist: Arc::default(),
            });
        }
    }

    /// Records and returns the label and ID of a new key.
    pub(super) fn reserve(&mut self) -> Result<(String, Vec<u8>), HsmError> {
        let label = self.next_label();
        let id = random_array::<16>()?.to_vec();
        self.record(&label, id.clone());
        Ok((label, id))
    }

    /// Returns `error`, as inconclusive if it says that a generated key cannot be found. Such a key
    /// may appear later, so an empty search does not show that it is gone.
    pub(super) fn note_if_invisible(&mut self, error: StepError) -> StepError {
        let StepError::Unsupported(HsmError::KeyMissing { label, .. }, _) = &error else {
            return error;
        };
        self.confirm(label);
        error.into_inconclusive()
    }

    /// Records that the key `label` was generated. If the removal does not find it, as after a
    /// failover, it may remain on another device.
    pub(super) fn confirm(&mut self, label: &str) {
        for key in self.keys.iter().filter(|key| key.label == label) {
            key.must_exist.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Removes the keys, and returns the labels of those that remain or may remain. Waits up to
    /// twice the call deadline for an unavailable token.
    pub(super) async fn remove(&self, token: &Token) -> Vec<String> {
        let deadline = Instant::now() + token.config.call_deadline.saturating_mul(2);
        let mut remaining = self.keys.clone();
        let mut refusals = 0;
        while !remaining.is_empty() && refusals < 2 && Instant::now() < deadline {
            // A step that hangs may yet generate its key.
            let is_final = !token.has_running_step();
            let keys = remaining.clone();
            let removal = token
                .module
                .call(KEYGEN_DEADLINE_FACTOR, None, move |conn, session| {
                    destroy_all(conn, session, &keys)
                });
            if let Ok(keys) = removal.await
                && is_final
            {
                remaining = keys;
                refusals += 1;
            }
            if !remaining.is_empty() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        remaining.into_iter().map(|key| key.label).collect()
    }
}

/// Returns the keys that could not be destroyed.
fn destroy_all(
    conn: &HsmConnection,
    session: &Session,
    keys: &[ScratchKey],
) -> Result<Vec<ScratchKey>, HsmFault> {
    let mut remaining = Vec::new();
    for key in keys {
        let objects = key.find(session)?;
        if objects.is_empty() {
            remaining.extend(key.must_exist.load(Ordering::Relaxed).then(|| key.clone()));
            continue;
        }
        let rw_session = conn.open_session(SessionAccess::ReadWrite)?;
        for object in objects {
            // The search below decides: some tokens remove both halves of a pair at once.
            if rw_session.destroy_object(object).is_ok() {
                key.must_exist.store(false, Ordering::Relaxed);
            }
        }
        if !key.find(session)?.is_empty() {
            remaining.push(key.clone());
        }
    }
    // A token that has just become unavailable, or has lost the login, may return an empty search
    // result.
    proof::check_key(conn, session, None)?;
    Ok(remaining)
}

impl ScratchKey {
    fn find(&self, session: &Session) -> Result<Vec<ObjectHandle>, HsmFault> {
        let label = Attribute::Label(self.label.clone().into_bytes());
        let mut objects = Vec::new();
        for name in std::iter::once(label).chain(self.id.clone().map(Attribute::Id)) {
            let template = [Attribute::Token(true), name.clone()];
            for object in busy::find(session, &template, MAX_SCANNED_OBJECTS)? {
                let attributes = busy::attributes(session, object, &[name.attribute_type()])?;
                if attributes.contains(&name) && !objects.contains(&object) {
                    objects.push(object);
                }
            }
        }
        Ok(objects)
    }
}

/// Returns the labels of other runs' keys, and whether every object was examined.
pub(super) fn find_leftovers(session: &Session) -> Result<(Vec<String>, bool), HsmFault> {
    let started = Instant::now();
    let objects = busy::find(session, &[Attribute::Token(true)], MAX_SCANNED_OBJECTS)?;

    let mut is_complete = objects.len() < MAX_SCANNED_OBJECTS;
    let mut labels = BTreeSet::new();
    for object in objects {
        if started.elapsed() > MAX_SCAN_TIME {
            is_complete = false;
            break;
        }
        // Not every object has a label that this user may read.
        let attributes = busy::attributes(session, object, &[AttributeType::Label]);
        if let Ok([Attribute::Label(label)]) = attributes.as_deref()
            && label.starts_with(LABEL_PREFIX.as_bytes())
        {
            labels.insert(String::from_utf8_lossy(label).into_owned());
        }
    }
    Ok((labels.into_iter().collect(), is_complete))
}

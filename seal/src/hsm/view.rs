//! Uses keys of an HSM that are not pinned there, over the connection that it has.
//!
//! Invariants
//! - Every call locates its key and checks the canary anew, so nothing that the connection has pinned counts or changes.
//! - No call logs in or restarts the context.

use std::sync::{Arc, Mutex};

use super::{
    HsmError, Which,
    blob::Cipher,
    error::{Class, Fault, class},
    keys,
    local::Local,
    module::Module,
    shared::lock,
    trial,
};
use crate::config::{KeyState, SealConfig};

/// The records that one user of a module works by, and the versions among them that were found.
#[derive(Default)]
pub(super) struct View(Mutex<Option<(SealConfig, Vec<u32>)>>);

impl View {
    /// Looks for the keys of `own` by the rules of [`keys::resolve`]: only the active one must be there.
    pub(super) async fn open(&self, module: &Module, own: &SealConfig) -> Result<(), HsmError> {
        let mut found = Vec::new();
        for key in own.keys() {
            let which = Which::Version(key.version);
            match module.with_unpinned(own.clone(), which, |_| Ok(())).await {
                Ok(()) => found.push(key.version),
                Err(
                    HsmError::KeyMissing { .. }
                    | HsmError::KeyDuplicate { .. }
                    | HsmError::KeyForeign { .. }
                    | HsmError::Misconfigured { .. },
                ) if key.state != KeyState::Active => {}
                Err(error) => return Err(error),
            }
        }
        *lock(&self.0) = Some((own.clone(), found));
        Ok(())
    }

    pub(super) fn records(&self) -> Option<SealConfig> {
        lock(&self.0).as_ref().map(|(own, _)| own.clone())
    }

    pub(super) fn versions(&self) -> Vec<u32> {
        let opened = lock(&self.0);
        opened
            .iter()
            .flat_map(|(_, found)| found)
            .copied()
            .collect()
    }
}

impl Local {
    /// Has a worker do `work` with one of the keys of `own`.
    pub(super) async fn with_unpinned<T, F>(
        &self,
        own: SealConfig,
        which: Which,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        let opens = matches!(which, Which::Version(_));
        let hsm = Arc::clone(&self.shared().config);
        self.call(1, opens, move |conn, session| {
            let (Which::Version(version) | Which::Next(version)) = which;
            let record = own.key(version).ok_or_else(|| which.not_there())?;
            let key = keys::resolve_one(conn, &own, record, &hsm)?;
            if !opens {
                trial::learn(conn, &key.handles)?;
            }
            match work(&key.handles.in_session(session)) {
                // This key's canary decides: the connection may have none, and would be given up for a damaged blob.
                Err(Fault::Module(error)) if opens && class(&error) == Class::Ambiguous => {
                    keys::resolve_one(conn, &own, record, &hsm)?;
                    Err(HsmError::Rejected.into())
                }
                outcome => outcome,
            }
        })
        .await
    }
}

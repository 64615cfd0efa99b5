//! Replacing a node's seals while it runs.
//!
//! In: the seals of a reloaded configuration. Out: the handle uses all of them, or is unchanged.
//!
//! Invariants
//! - A new or changed seal is used only after it has logged in and, if keys are open and it has a
//!   part of the active key, decrypted that part's canary. The old one serves until then.
//! - A new or changed HSM runs in a helper process. In this process its library may already be
//!   logged in, and would accept any PIN.
//! - A node whose keys are open never switches to a set of seals that could not unseal it. Keys are
//!   *open* once they are found or decrypted, and proved by their canaries. The exception is a
//!   node whose KMIP key is lost: it may switch to another key, which then protects the seal key.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt as _;

use super::{
    backend::{NamedSeal, Seal, SealBackend},
    handle::Hsm,
    race,
};
use crate::{
    config::{KeyProtectorKind, ProtectedSealKey, SealConfig},
    error::{HsmError, SealHealth, misconfigured},
    pkcs11::keys::find::KeySearch,
    sync::write_lock,
};

/// How long a new HSM may take to log in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long calls in flight to a replaced HSM have to finish.
const DRAIN_DELAY: Duration = Duration::from_secs(2);

impl Hsm {
    /// Switches to `seals`, given in priority order. Seals named in `unchanged` keep their
    /// connection. Two reloads must not overlap, and none may switch to or from unseal keys.
    ///
    /// # Errors
    /// If a new seal does not work, no seal can use the active key, or an HSM has no helper
    /// process. Nothing changes in that case.
    pub async fn reload(&self, seals: Vec<NamedSeal>, unchanged: &[&str]) -> Result<(), HsmError> {
        let old_backends = self.backends();
        let mut new_backends = Vec::new();
        let mut started = Vec::new();
        for seal in seals {
            let existing = old_backends.iter().find(|old| {
                seal.name.as_ref() == Some(&old.name) && unchanged.contains(&old.name.as_str())
            });
            let disabled = seal.disabled;
            let mut backend = match (existing, &seal.seal) {
                (Some(old), _) => old.clone(),
                (None, Seal::Hsm(config)) if config.helper.is_none() => {
                    return Err(misconfigured(
                        "an HSM seal that is added by a reload requires isolation = \"process\"",
                    ));
                }
                (None, _) => SealBackend::start(seal).inspect(|new| started.push(new.clone()))?,
            };
            backend.disabled = disabled;
            new_backends.push(backend);
        }

        // Keep the existing Shamir seal, which has no stanza and holds the key that operators
        // submitted.
        new_backends.retain(|backend| !is_shamir(backend));
        new_backends.extend(old_backends.iter().filter(|old| is_shamir(old)).cloned());
        self.switch_backends(new_backends, &started).await?;

        let replaced = old_backends
            .iter()
            .filter(|old| !unchanged.contains(&old.name.as_str()));
        for module in replaced.filter_map(|old| old.module().cloned()) {
            tokio::spawn(async move {
                tokio::time::sleep(DRAIN_DELAY).await;
                module.shutdown().await;
            });
        }
        Ok(())
    }

    async fn switch_backends(
        &self,
        new_backends: Vec<SealBackend>,
        started: &[SealBackend],
    ) -> Result<(), HsmError> {
        for backend in started {
            wait_until_connected(backend)
                .await
                .map_err(|error| backend_error(backend, error))?;
        }

        let _guard = self.0.pinning_lock.lock().await;
        if let Some(opened) = self.opened() {
            let mut replaces_lost_key = false;
            for backend in started {
                if self.replaces_lost_key(backend, &opened.config).await {
                    replaces_lost_key = true;
                    continue;
                }
                let proved = self.prove_new_backend(backend, &opened.config).await;
                proved.map_err(|error| backend_error(backend, error))?;
            }
            if !replaces_lost_key {
                require_unsealable(&new_backends, &opened.config).await?;
            }
        }

        // The operators' consent to a seal migration applied only to the previously configured
        // seals.
        self.0.is_migration_allowed.store(false, Ordering::Relaxed);
        *write_lock(&self.0.backends) = Arc::from(new_backends);
        self.0.keys_or_seals_changed.send_replace(());
        Ok(())
    }

    /// Whether `backend` names a working successor of a KMIP key that the current seal reports as
    /// lost. A KMIP server does not reuse an ID, so this is the only way to save the seal key that
    /// is still in memory.
    async fn replaces_lost_key(&self, backend: &SealBackend, config: &SealConfig) -> bool {
        let part = config.active_parts().find(|part| backend.owns(part));
        let part = part.filter(|part| part.protected_key().is_some_and(ProtectedSealKey::is_kmip));
        let Some((part, protector)) = part.zip(backend.protector()) else {
            return false;
        };
        let Ok(current) = self.backend_for(part) else {
            return false;
        };
        let proof = current.prove(part).boxed().await;
        if backend.disabled || !matches!(proof, Err(HsmError::Misconfigured { .. })) {
            return false;
        }
        let rewrapped = self.0.software_keys.rewrap(protector, part).boxed().await;
        matches!(rewrapped, Ok(Some(_)))
    }

    async fn prove_new_backend(
        &self,
        backend: &SealBackend,
        config: &SealConfig,
    ) -> Result<(), HsmError> {
        backend
            .open(
                config,
                &self.0.software_keys,
                self.search_options(config, KeySearch::UnlessPinned),
            )
            .await?;
        let active_part = config.active_parts().find(|part| backend.owns(part));
        match active_part {
            Some(part) if backend.may_open(part) => backend.prove(part).await,
            Some(part) => Err(super::open::seal_not_configured_error(part)),
            None => Ok(()),
        }
    }
}

fn is_shamir(backend: &SealBackend) -> bool {
    backend.location.protector_kind() == Some(KeyProtectorKind::Shares)
}

fn backend_error(backend: &SealBackend, error: HsmError) -> HsmError {
    misconfigured(race::describe_failures(&[(&backend.name, error)]))
}

async fn wait_until_connected(backend: &SealBackend) -> Result<(), HsmError> {
    if let Some(module) = backend.module() {
        let mut health = module.subscribe();
        let settled = health
            .wait_for(|health| !matches!(health, SealHealth::Connecting | SealHealth::Down { .. }));
        // After a timeout, the health gives the reason.
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, settled).await;
    }
    backend.health().call_error().map_or(Ok(()), Err)
}

async fn require_unsealable(backends: &[SealBackend], config: &SealConfig) -> Result<(), HsmError> {
    let mut proofs = Vec::new();
    for part in config.active_parts() {
        if let Some(backend) = backends.iter().find(|backend| backend.may_open(part)) {
            proofs.push((part.seal_name(), backend.prove(part).boxed()));
        }
    }
    if proofs.is_empty() {
        return Err(misconfigured(
            "none of these seals has the cluster's key; keep the old stanza, with disabled = true \
             to migrate from it",
        ));
    }
    race::first_success(proofs).await
}

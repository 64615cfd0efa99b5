//! Replacing a node's seals while it runs.
//!
//! In: the seals of a configuration that was read again. Out: the handle uses all of them, or stays as it was.
//!
//! Invariants
//! - A new or changed seal is used only after it has logged in and opened its part of the active key. The old one serves until then.
//! - A new or changed HSM runs in a helper process. In this one its library may be logged in already, and would accept any PIN.
//! - A node whose keys are open never changes to seals of which none could unseal it.

use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt as _;

use super::{
    backend::{Backend, NamedSeal, Seal},
    handle::Hsm,
    race,
};
use crate::{
    config::{KeptBy, SealConfig},
    error::{Health, HsmError, misconfigured},
};

/// For a new HSM to log in.
const CONNECT: Duration = Duration::from_secs(30);
/// For calls in flight at an HSM that was replaced.
const DRAIN: Duration = Duration::from_secs(2);

impl Hsm {
    /// Uses `seals` from now on, which are by priority. Those named in `unchanged` keep their connection. One call at a time, and not to or
    /// from unseal keys.
    ///
    /// # Errors
    /// Nothing has changed then: a new seal does not work, none opens the active key, or an HSM has no helper.
    pub async fn reload(&self, seals: Vec<NamedSeal>, unchanged: &[&str]) -> Result<(), HsmError> {
        let before = self.backends();
        let (mut after, mut started) = (Vec::new(), Vec::new());
        for seal in seals {
            let same = before.iter().find(|old| {
                seal.name.as_ref() == Some(&old.name) && unchanged.contains(&old.name.as_str())
            });
            let disabled = seal.disabled;
            let mut backend = match (same, &seal.seal) {
                (Some(old), _) => old.clone(),
                (None, Seal::Hsm(config)) if config.helper.is_none() => {
                    return Err(misconfigured(
                        "an HSM seal that is added by a reload requires isolation = \"process\"",
                    ));
                }
                (None, _) => Backend::start(seal).inspect(|new| started.push(new.clone()))?,
            };
            backend.disabled = disabled;
            after.push(backend);
        }
        // They have no stanza, and hold the key that operators have given.
        after.retain(|backend| !is_shares(backend));
        after.extend(before.iter().filter(|old| is_shares(old)).cloned());
        self.switch(after, &started).await?;
        let replaced = before
            .iter()
            .filter(|old| !unchanged.contains(&old.name.as_str()));
        for module in replaced.filter_map(|old| old.module().cloned()) {
            tokio::spawn(async move {
                tokio::time::sleep(DRAIN).await;
                module.shutdown().await;
            });
        }
        Ok(())
    }

    async fn switch(&self, after: Vec<Backend>, started: &[Backend]) -> Result<(), HsmError> {
        for backend in started {
            connect(backend)
                .await
                .map_err(|error| unfit(backend, error))?;
        }
        let _turn = self.0.turn.lock().await;
        if let Some(opened) = self.opened() {
            for backend in started {
                let proved = self.prove_new(backend, &opened.config).await;
                proved.map_err(|error| unfit(backend, error))?;
            }
            could_unseal(&after, &opened.config).await?;
        }
        // Operators have agreed to the seals that were configured then.
        self.0.may_move.store(false, Ordering::Relaxed);
        *self
            .0
            .backends
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Arc::from(after);
        self.0.given.send_replace(());
        Ok(())
    }

    async fn prove_new(&self, backend: &Backend, config: &SealConfig) -> Result<(), HsmError> {
        backend
            .open(config, &self.0.soft, self.search(config, false))
            .await?;
        let own = config.active_parts().find(|part| backend.owns(part));
        match own {
            Some(part) if backend.may_open(part) => backend.prove(part).await,
            Some(part) => Err(super::open::not_configured(part)),
            None => Ok(()),
        }
    }
}

fn is_shares(backend: &Backend) -> bool {
    backend.place.kept_by() == Some(KeptBy::Shares)
}

fn unfit(backend: &Backend, error: HsmError) -> HsmError {
    misconfigured(race::named(&[(&backend.name, error)]))
}

async fn connect(backend: &Backend) -> Result<(), HsmError> {
    if let Some(module) = backend.module() {
        let mut health = module.subscribe();
        let settled =
            health.wait_for(|health| !matches!(health, Health::Connecting | Health::Down { .. }));
        // After a time-out, health says why.
        let _ = tokio::time::timeout(CONNECT, settled).await;
    }
    backend.health().refusal().map_or(Ok(()), Err)
}

async fn could_unseal(backends: &[Backend], config: &SealConfig) -> Result<(), HsmError> {
    let mut proofs = Vec::new();
    for part in config.active_parts() {
        if let Some(backend) = backends.iter().find(|backend| backend.may_open(part)) {
            proofs.push((part.seal_name(), backend.prove(part).boxed()));
        }
    }
    if proofs.is_empty() {
        return Err(misconfigured(
            "none of these seals has the cluster's key; keep the old stanza, with disabled = true to migrate from it",
        ));
    }
    race::first(proofs).await
}

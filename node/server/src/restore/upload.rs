//! Turns an upload into the candidate of a restore. A snapshot is one already; a backup chain is authenticated and merged.
//!
//! Invariants
//! - Unless forced, no change is applied whose seal key only its own file vouches for; see [`Trust`].
//! - The seal keys are opened once, as for a snapshot's proof: no key is created, and a failure ends the restore.

use std::{fs::File, io, os::unix::fs::FileExt as _};

use strongroom_backup::chain::bundle::MAGIC;
use strongroom_core::{
    ports::{SnapshotError, Stream},
    restore::RestoreOptions,
};
use strongroom_seal::{
    config::{SealConfig, SealKey},
    hsm::{Health, Hsm, HsmError, Mechanism},
    needs::Wrapping,
    wrap::{SealWrapper, wrapped_by},
};

use super::key_proof::{self, Prover};
use crate::cluster::{
    backup_chain::{Chain, Disk, position, refused},
    candidate::{self, Candidate, is_transient},
    snapshot_error::unavailable,
};

/// The result of [`receive`].
pub(crate) enum Received {
    Ready(Box<Candidate>),
    /// An empty node needs unseal keys to decrypt the chain. Holds the base with the chain's seal configuration: not to be restored.
    Locked(Box<Candidate>),
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| unavailable(error.to_string()))?
}

fn is_chain(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == MAGIC
}

/// Whether the unseal keys of `old` open all seal keys of `new`.
fn is_only_rekeyed(old: &SealConfig, new: &SealConfig) -> bool {
    let is_shamir = old
        .active()
        .is_some_and(|key| key.seals() == ["shamir/shamir"]);
    is_shamir
        && new.keys().iter().all(|key| {
            let mut known = old.keys().iter();
            known.any(|known| known.version == key.version && is_same(known, key))
        })
}

/// Spools an upload in the data directory and verifies it.
pub(crate) async fn receive(
    prover: &Prover,
    upload: Stream,
    options: RestoreOptions,
) -> Result<Received, SnapshotError> {
    let storage = &prover.host.config.storage;
    let file = candidate::receive(upload, storage).await?;
    let (is_chain, file) = blocking(move || Ok((is_chain(&file), file))).await?;
    if !is_chain {
        let verified = blocking(move || Candidate::verify(file).map(Box::new));
        return verified.await.map(Received::Ready);
    }
    let disk = Disk {
        dir: storage.path.clone(),
        reserve: storage.disk_reserve,
    };
    let mut chain = blocking(move || Chain::verify(&file, disk).map(Box::new)).await?;
    let is_locked = |config: &SealConfig| {
        options.creates_cluster && prover.host.hsm.health_for(Some(config)) == Health::Locked
    };
    // A point before a rekey needs the old unseal keys, and the node holds one set at a time.
    let old = &chain.base.bundle.config;
    if is_locked(&chain.seal) && is_only_rekeyed(old, &chain.seal) && !is_locked(old) {
        chain.seal = old.clone();
    }
    if is_locked(&chain.seal) {
        let Chain { mut base, seal, .. } = *chain;
        base.bundle.config = seal;
        return Ok(Received::Locked(Box::new(base)));
    }
    let replayed = Box::pin(replay(prover, chain, options)).await;
    replayed.map(Received::Ready)
}

async fn replay(
    prover: &Prover,
    mut chain: Box<Chain>,
    options: RestoreOptions,
) -> Result<Box<Candidate>, SnapshotError> {
    let hsm = Box::pin(open_keys(prover, &chain, options.force)).await?;
    let mut trust = Trust {
        cluster: (!options.creates_cluster).then_some(&prover.host.hsm),
        hsm: &hsm,
        config: chain.seal.clone(),
        known: Vec::new(),
    };
    trust.learn(&chain.base.bundle.config);
    if !options.force {
        let sealed = &chain.base.whole.sealed;
        // Not by `trust` alone: the base's own configuration must not vouch for it in a running cluster.
        let verifier = match trust.cluster {
            Some(own) if !own.shares_keys_of(&hsm, sealed) => own,
            None if !trust.accepts(sealed) => return Err(SnapshotError::OtherSeal),
            Some(_) | None => &hsm,
        };
        Box::pin(chain.base.check_seal(verifier)).await?;
    }
    let wrapper = SealWrapper::new(hsm.clone());
    loop {
        let batch;
        (batch, chain) = blocking(move || Ok((chain.next_batch()?, chain))).await?;
        if batch.is_empty() {
            break;
        }
        let mut opening = Vec::new();
        for (_, file) in &batch {
            opening.push(file.open(&wrapper));
        }
        let opened = futures_util::future::join_all(opening).await;
        let mut files = Vec::new();
        for ((at, file), changes) in batch.into_iter().zip(opened) {
            let what = position(at, &file.header);
            let changes = changes.map_err(|error| open_error(&what, &error))?;
            if !options.force && !trust.accepts(file.sealed()) {
                return Err(refused(
                    &what,
                    "neither this cluster, the base nor an earlier file lists its seal key, so it may be forged; if you trust the backup's storage, use -force",
                ));
            }
            trust.learn(&file.header.seal);
            files.push((file.header, changes));
        }
        chain = blocking(move || {
            for (header, changes) in &files {
                chain.apply(header, changes)?;
            }
            Ok(chain)
        })
        .await?;
    }
    blocking(move || chain.into_candidate().map(Box::new)).await
}

/// A handle that opens all change files, and the base's checksums unless the restore is forced.
async fn open_keys(prover: &Prover, chain: &Chain, force: bool) -> Result<Hsm, SnapshotError> {
    let mut needs: Vec<Wrapping> = chain.wrappings.iter().copied().collect();
    if !force {
        needs.extend(Wrapping::of(&chain.base.whole.sealed));
    }
    let opened = key_proof::open_keys(prover, &chain.seal, &needs).await;
    opened.map_err(|failures| {
        let what = format!(
            "node {} cannot open the seal keys of the backup's files",
            prover.host.config.storage.node_id
        );
        let messages: Vec<_> = failures.iter().map(|one| one.message.as_str()).collect();
        let why = messages.join("; ");
        if failures.iter().all(|one| one.is_transient) {
            return unavailable(format!("{what}: {why}; nothing was changed"));
        }
        refused(&what, why)
    })
}

fn open_error(what: &str, error: &io::Error) -> SnapshotError {
    let cause = error.get_ref();
    match cause.and_then(|cause| cause.downcast_ref::<HsmError>()) {
        Some(cause) if is_transient(cause) => unavailable(format!(
            "{what}: decryption failed: {cause}; nothing was changed"
        )),
        Some(cause) => refused(
            what,
            format!("it is damaged, or its seal key is missing: {cause}"),
        ),
        None => refused(what, error),
    }
}

/// Which seal keys may authenticate a file. Whoever can write to the backup's storage can choose `config`.
struct Trust<'a> {
    /// The running cluster's handle.
    cluster: Option<&'a Hsm>,
    /// Works by `config`.
    hsm: &'a Hsm,
    config: SealConfig,
    /// The keys that the base and the authenticated headers list.
    known: Vec<SealKey>,
}

impl Trust<'_> {
    fn learn(&mut self, config: &SealConfig) {
        for part in config.parts() {
            if !self.known.contains(part) {
                self.known.push(part.clone());
            }
        }
    }

    fn accepts(&self, sealed: &[u8]) -> bool {
        let version = wrapped_by(sealed);
        let mut keys = self.config.keys().iter();
        let Some(key) = keys.find(|key| Some(key.version) == version) else {
            return false;
        };
        let is_known = |part: &SealKey| self.known.iter().any(|known| is_same(known, part));
        if key.parts().all(is_known) {
            return true;
        }
        // A key can be prepared and activated within one file, which it then wraps.
        match self.cluster {
            Some(own) => own.shares_keys_of(self.hsm, sealed),
            // As for a snapshot, the node's configured seal is the authority, unless a public key is enough to encrypt for it.
            None => key
                .parts()
                .all(|part| part.mechanism != Mechanism::RsaOaep || part.hmac_label.is_some()),
        }
    }
}

/// A rekey or a migration changes how a key outside an HSM is stored, but not its fingerprint.
fn is_same(known: &SealKey, part: &SealKey) -> bool {
    let is_same_object = known.kept.is_none()
        && known.seal_name() == part.seal_name()
        && (&known.label, &known.cka_id) == (&part.label, &part.cka_id)
        && (&known.hmac_label, &known.hmac_id) == (&part.hmac_label, &part.hmac_id);
    known.fingerprint == part.fingerprint
        && known.mechanism == part.mechanism
        && if part.kept.is_some() {
            known.kept.is_some()
        } else {
            is_same_object
        }
}

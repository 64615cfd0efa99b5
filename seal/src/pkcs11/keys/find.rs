//! Finds and identifies the cluster's keys in the HSM.
//!
//! Invariants
//! - A label match alone is never trusted: the key must be *proved*, that is, decrypt the recorded
//!   canary.
//! - Among several keys with the label, only the canary selects. The recorded ID decides which is
//!   tried first. Until there is a canary, several keys are an error.

use cryptoki::session::Session;

use super::{
    candidates::KeyCandidates,
    conn::{HsmConnection, ResolvedSealKey, SessionAccess},
    crypto::KeyHandles,
    objects::{KeyObjectKind, SearchById, duplicate_key, find_objects},
    proof::{self, ProvingCipher, is_failed_decryption},
};
use crate::{
    config::{SealConfig, SealKey, SealKeyState},
    error::{HsmError, HsmFault, into_hsm_error, misconfigured_fault},
    mechanism::Mechanism,
    pkcs11::config::HsmConfig,
};

/// When to search the HSM for the keys of a seal configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySearch {
    /// Only if that configuration is not pinned (already open on the connection) yet.
    UnlessPinned,
    /// Even if it is pinned, because a missing key may have appeared.
    Always,
}

/// Whether all objects of a seal key were found.
pub(crate) enum KeySearchResult {
    Complete(KeyHandles),
    /// At least one object is missing. `has_hmac` is also true if no HMAC key is needed.
    Incomplete {
        has_key: bool,
        has_hmac: bool,
    },
}

/// Finds the objects of `key` without a canary, as [`KeyCandidates::find`] does. Fails with
/// `KeyDuplicate` if none is missing and there is a choice.
pub(crate) fn locate(
    session: &Session,
    key: &SealKey,
    by_id: SearchById,
    siblings: &[&SealKey],
) -> Result<KeySearchResult, HsmFault> {
    let candidates = KeyCandidates::find(session, key, by_id, siblings)?;
    let Some(handles) = candidates.combinations().into_iter().next() else {
        return Ok(KeySearchResult::Incomplete {
            has_key: candidates.has_key(),
            has_hmac: candidates.has_hmac(),
        });
    };
    let ambiguous = candidates.ambiguous_labels().next();
    match ambiguous {
        Some((label, objects)) => Err(duplicate_key(label, objects.len())),
        None => Ok(KeySearchResult::Complete(handles)),
    }
}

/// Finds the keys of `config` and proves each by its canary. An inactive key that is missing or
/// fails its proof is left out: an old one may have been destroyed once nothing needed it, and a
/// new one is absent until the operator distributes it.
pub(crate) fn resolve_keys(
    conn: &HsmConnection,
    config: &SealConfig,
    hsm_config: &HsmConfig,
) -> Result<Vec<ResolvedSealKey>, HsmFault> {
    let mut resolved = Vec::with_capacity(config.keys().len());
    for key in config.keys() {
        match resolve_key(conn, config, key, hsm_config) {
            Ok(resolved_key) => resolved.push(resolved_key),
            Err(fault) if key.state != SealKeyState::Active && proof::is_failed_proof(&fault) => {
                let error = into_hsm_error(fault);
                tracing::info!(
                    version = key.version,
                    label = key.label,
                    state = ?key.state,
                    "an inactive seal key cannot be used on this node: {error}"
                );
            }
            Err(fault) => return Err(fault),
        }
    }
    Ok(resolved)
}

pub(crate) fn resolve_key(
    conn: &HsmConnection,
    config: &SealConfig,
    key: &SealKey,
    hsm_config: &HsmConfig,
) -> Result<ResolvedSealKey, HsmFault> {
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    reject_forgeable_rsa_key(&session, key, hsm_config)?;
    let candidates = KeyCandidates::of_recorded_key(&session, config, key, hsm_config)?;
    drop(session);
    select_by_canary(conn, &candidates)
}

/// Returns the first of `candidates` that decrypts the canary.
pub(super) fn select_by_canary(
    conn: &HsmConnection,
    candidates: &KeyCandidates<'_>,
) -> Result<ResolvedSealKey, HsmFault> {
    let resolve = |handles| ResolvedSealKey {
        handles,
        record: candidates.record.clone(),
    };
    let keys: Vec<_> = candidates.combinations().into_iter().map(resolve).collect();

    // Showing that a key is foreign takes much longer than recognizing the right one.
    let decrypts_at_once = |key: &&ResolvedSealKey| {
        let session = conn.open_session(SessionAccess::ReadOnly);
        session.is_ok_and(|session| ProvingCipher::new(key, &session).require_canary().is_ok())
    };
    if keys.len() > 1
        && let Some(key) = keys.iter().find(decrypts_at_once)
    {
        return Ok(key.clone());
    }

    let mut faults = Vec::new();
    for key in keys {
        match prove_by_canary(conn, conn.open_session(SessionAccess::ReadOnly)?, &key) {
            Ok(()) => return Ok(key),
            Err(fault) => faults.push(fault),
        }
    }
    // An outage takes precedence, because the key that it has hit may be the right one.
    let fault = faults.into_iter().min_by_key(proof::is_failed_proof);
    Err(fault.unwrap_or_else(|| candidates.missing_key_fault()))
}

/// Rejects a seal configuration that downgrades the protection to an RSA key without an HMAC key.
///
/// The seal configuration is stored in plaintext, and without an HMAC the canary of an RSA key
/// proves nothing, because anyone with the public key can create one. So the operator's
/// configuration and the contents of the HSM decide whether such a key is accepted.
fn reject_forgeable_rsa_key(
    session: &Session,
    key: &SealKey,
    hsm_config: &HsmConfig,
) -> Result<(), HsmFault> {
    if key.mechanism != Mechanism::RsaOaep || key.hmac_label.is_some() {
        return Ok(());
    }

    let label = &key.label;
    if *label != hsm_config.key_label {
        return Err(misconfigured_fault(format!(
            "the cluster's seal configuration names the RSA key `{label}`, and key_label is `{}`: \
             it may be forged",
            hsm_config.key_label
        )));
    }

    let hmac = hsm_config.hmac_label();
    if find_objects(session, KeyObjectKind::Hmac, &hmac, &[])?.is_empty() {
        return Ok(());
    }
    Err(misconfigured_fault(format!(
        "the HSM has an HMAC key `{hmac}`, but the cluster's seal configuration uses the RSA key \
         `{label}` without one: it may be forged. If the HMAC key was created after the cluster \
         was initialized, remove or rename it"
    )))
}

/// Proves that `key` is the cluster's key by decrypting its canary. If that fails, a self-test
/// distinguishes a different key from an unhealthy HSM.
fn prove_by_canary(
    conn: &HsmConnection,
    session: Session,
    key: &ResolvedSealKey,
) -> Result<(), HsmFault> {
    let decrypts = match ProvingCipher::new(key, &session).decrypts_canary() {
        Err(HsmFault::Module(error)) if is_failed_decryption(&error) => {
            drop(session);
            proof::self_test(conn, &key.handles)?;
            // The first error may have been transient.
            match ProvingCipher::new(key, &conn.open_session(SessionAccess::ReadOnly)?)
                .decrypts_canary()
            {
                Err(HsmFault::Module(error)) if is_failed_decryption(&error) => false,
                outcome => outcome?,
            }
        }
        outcome => outcome?,
    };
    if decrypts {
        return Ok(());
    }
    Err(HsmFault::Classified(HsmError::KeyForeign {
        label: key.record.label.clone(),
    }))
}

//! The node's part of the seal report: the seal keys on record, the headers of stored values, and
//! the verification of the core keys.
//!
//! `Whole` is a value that the seal key encrypted in one call, without a data key. `EnvelopeOnly`
//! is an envelope that was used because the seal key could not do that, and an `Intent` a seal key
//! that is about to be created.

use strongroom_core::{
    ports::{
        CoreKeyVerification, KeyAttributes, OuterEncryption, ReportedKey, SealInventory,
        StoreError, ValueHeader,
    },
    storage::StorageError,
};
use strongroom_seal::{
    config::{SealKey, SealKeyState},
    report,
};

use crate::{
    keys::{
        adapters::hsm_error,
        bundle::{KEYRING, OpenKeyringError, RECOVERY_KEY, ROOT_KEY},
        core_parameters::CoreParameters,
    },
    shared::SharedNodeState,
};

pub(super) const HMAC_MECHANISM: &str = "CKM_SHA256_HMAC";

pub(super) fn value_header(stored: &[u8]) -> ValueHeader {
    let header = report::header(stored);
    ValueHeader {
        outer: match header.outer {
            report::OutermostLayer::Unrecognized => OuterEncryption::Unrecognized,
            report::OutermostLayer::Barrier => OuterEncryption::Barrier,
            report::OutermostLayer::Envelope => OuterEncryption::Envelope,
            report::OutermostLayer::EnvelopeOnly => OuterEncryption::EnvelopeOnly,
            report::OutermostLayer::Whole => OuterEncryption::Whole,
            report::OutermostLayer::Direct => OuterEncryption::Direct,
        },
        version: header.version,
        parts: header.parts,
    }
}

/// Lists the keys without their attributes, which `seal_evidence` queries.
pub(super) fn inventory(shared: &SharedNodeState) -> Result<SealInventory, StorageError> {
    let unsealed = shared.unsealed().ok_or(StoreError::Superseded)?;
    let active_core = unsealed
        .serving
        .active_core()
        .ok_or(StoreError::Superseded)?;

    let parameters = CoreParameters::read(&unsealed.raft)?;
    let config = parameters.config()?;
    let stored_header = |name| parameters.require(name).map(value_header);
    Ok(SealInventory {
        keys: config.parts().flat_map(report_keys).collect(),
        root_key: stored_header(ROOT_KEY)?,
        keyring: stored_header(KEYRING)?,
        recovery_key: stored_header(RECOVERY_KEY)?,
        barrier_keys: active_core.keys.barrier.terms().len() as u64,
        has_break_glass_key: config.break_glass().is_some(),
    })
}

/// See [`strongroom_core::ports::NodeKeyManagement::verify_core_keys`].
pub(super) async fn verify_core_keys(
    shared: &SharedNodeState,
) -> Result<Vec<CoreKeyVerification>, StorageError> {
    let unsealed = shared.unsealed().ok_or(StoreError::Superseded)?;
    let active_core = unsealed.serving.active_core();
    let active_core = active_core.ok_or(StoreError::Superseded)?;
    let parameters = CoreParameters::read(&unsealed.raft)?;
    // The seal key that wraps them may have just been rotated.
    active_core.keys.catch_up().await?;

    let root_key = seal_failure(shared, &parameters, ROOT_KEY).await?;
    let recovery_key = seal_failure(shared, &parameters, RECOVERY_KEY).await?;
    let mut keyring = seal_failure(shared, &parameters, KEYRING).await?;
    if keyring.is_none() && root_key.is_some() {
        keyring = Some("the root key, which encrypts the keyring, does not decrypt".to_owned());
    } else if keyring.is_none() {
        let bundle = parameters.bundle()?;
        keyring = match bundle.verify_decrypts(&shared.hsm).await {
            Ok(()) => None,
            Err(OpenKeyringError::Hsm(error)) => return Err(hsm_error(error).into()),
            Err(error @ (OpenKeyringError::Keyring(_) | OpenKeyringError::Damaged(_))) => {
                Some(error.to_string())
            }
        };
    }
    Ok(vec![
        ("root_key", root_key),
        ("recovery_key", recovery_key),
        ("keyring", keyring),
    ])
}

/// Why a seal does not decrypt the core parameter `name`, or `None` if all of them do.
async fn seal_failure(
    shared: &SharedNodeState,
    parameters: &CoreParameters,
    name: &'static str,
) -> Result<Option<String>, StorageError> {
    let stored = parameters.require(name)?;
    #[expect(clippy::disallowed_methods, reason = "discards the plaintext")]
    let outcome = shared.hsm.verify(name, stored).await.map_err(hsm_error)?;
    Ok(outcome.err().map(|failure| failure.to_string()))
}

pub(super) fn state_name(state: SealKeyState) -> &'static str {
    match state {
        SealKeyState::Intent | SealKeyState::Prepared => "prepared",
        SealKeyState::Active => "active",
        SealKeyState::DecryptOnly => "decrypt-only",
    }
}

/// Reports the key of one seal, and its HMAC key if it has one.
fn report_keys(part: &SealKey) -> Vec<ReportedKey> {
    let in_hsm = !part.is_software_key();
    let key = ReportedKey {
        seal: part.seal_name().to_owned(),
        seal_type: report::seal_type(part),
        label: part.label.clone(),
        id: match part.protected_key() {
            Some(wrapped_key) => wrapped_key.id.clone(),
            None => part.cka_id.clone(),
        },
        version: part.version,
        state: state_name(part.state),
        usage: ReportedKey::ENCRYPTION,
        mechanism: report::mechanism(part),
        in_hsm,
        attributes: in_hsm.then(KeyAttributes::default),
        error: None,
    };

    let hmac_key = part.hmac_label.clone().map(|label| ReportedKey {
        label,
        id: part.hmac_id.clone().unwrap_or_default(),
        usage: ReportedKey::HMAC,
        mechanism: HMAC_MECHANISM,
        ..key.clone()
    });
    [key].into_iter().chain(hmac_key).collect()
}

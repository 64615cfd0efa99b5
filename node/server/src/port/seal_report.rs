//! The node's part of the seal report: the seal keys with their attributes, and the headers of
//! stored values.
//!
//! `Whole` is a value that the seal key encrypted in one call, without a data key. `EnvelopeOnly`
//! is an envelope that was used because the seal key could not do that, and an `Intent` a seal key
//! that is about to be created.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{KeyAttributes, OuterEncryption, ReportedKey, SealInventory, StoreError, ValueHeader},
    storage::StorageError,
};
use strongroom_seal::{
    config::{SealKey, SealKeyState},
    hsm::{Hsm, HsmError},
    report::{self, KeyObjectAttributes},
};

use crate::{
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY},
        core_parameters::CoreParameters,
    },
    shared::SharedNodeState,
};

/// Limits concurrent attribute queries, so that a report does not fill the HSM's queue.
const MAX_CONCURRENT_KEY_QUERIES: usize = 4;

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

pub(super) async fn inventory(
    shared: &SharedNodeState,
    attributes_deadline: Option<Instant>,
) -> Result<SealInventory, StorageError> {
    let unsealed = shared.unsealed().ok_or(StoreError::Superseded)?;
    let active_core = unsealed
        .serving
        .active_core()
        .ok_or(StoreError::Superseded)?;

    let parameters = CoreParameters::read(&unsealed.raft)?;
    let config = parameters.config()?;
    let stored_header = |name| parameters.require(name).map(value_header);

    let parts = config.parts();
    let keys: Vec<_> = parts
        .map(|part| report_keys(&shared.hsm, part, attributes_deadline))
        .collect();
    Ok(SealInventory {
        keys: stream::iter(keys)
            .buffered(MAX_CONCURRENT_KEY_QUERIES)
            .concat()
            .await,
        root_key: stored_header(ROOT_KEY)?,
        keyring: stored_header(KEYRING)?,
        recovery_key: stored_header(RECOVERY_KEY)?,
        barrier_keys: active_core.keys.barrier.terms().len() as u64,
        has_break_glass_key: config.break_glass().is_some(),
    })
}

/// Reports the key of one seal, and its HMAC key if it has one. Attributes are queried only if
/// there is a `deadline`.
async fn report_keys(hsm: &Hsm, part: &SealKey, deadline: Option<Instant>) -> Vec<ReportedKey> {
    let in_hsm = !part.is_software_key();
    let queried = match deadline {
        Some(deadline) if in_hsm => tokio::time::timeout_at(deadline.into(), hsm.attributes(part))
            .await
            .unwrap_or(Err(HsmError::Timeout)),
        Some(_) | None => Ok(Default::default()),
    };
    let error = queried.as_ref().err().map(|error| format_chain(error));
    let (key_attributes, hmac_attributes) = queried.unwrap_or_default();

    let key = ReportedKey {
        seal: part.seal_name().to_owned(),
        seal_type: report::seal_type(part),
        label: part.label.clone(),
        id: match part.protected_key() {
            Some(wrapped_key) => wrapped_key.id.clone(),
            None => part.cka_id.clone(),
        },
        version: part.version,
        state: match part.state {
            SealKeyState::Intent | SealKeyState::Prepared => "prepared",
            SealKeyState::Active => "active",
            SealKeyState::DecryptOnly => "decrypt-only",
        },
        usage: ReportedKey::ENCRYPTION,
        mechanism: report::mechanism(part),
        in_hsm,
        attributes: in_hsm.then(|| to_key_attributes(key_attributes)),
        error,
    };

    let hmac_key = part.hmac_label.clone().map(|label| ReportedKey {
        label,
        id: part.hmac_id.clone().unwrap_or_default(),
        usage: ReportedKey::HMAC,
        mechanism: "CKM_SHA256_HMAC",
        attributes: Some(to_key_attributes(hmac_attributes.unwrap_or_default())),
        ..key.clone()
    });
    [key].into_iter().chain(hmac_key).collect()
}

fn to_key_attributes(reported: KeyObjectAttributes) -> KeyAttributes {
    KeyAttributes {
        sensitive: reported.sensitive,
        always_sensitive: reported.always_sensitive,
        extractable: reported.extractable,
        never_extractable: reported.never_extractable,
        local: reported.local,
    }
}

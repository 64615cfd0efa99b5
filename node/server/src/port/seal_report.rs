//! The node's part of the seal report: the seal keys with their attributes, and the headers of stored values.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use strongroom_base::errors::chain;
use strongroom_core::{
    ports::{KeyAttributes, Outer, ReportedKey, SealInventory, StoreError, ValueHeader},
    storage::StorageError,
};
use strongroom_seal::{
    config::{KeyState, SealKey},
    hsm::{Hsm, HsmError},
    report::{self, Attributes},
};

use crate::{
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY},
        rows::Rows,
    },
    shared::Shared,
};

/// Keys whose attributes are requested at once, so that a report does not fill the HSM's queue.
const KEYS_AT_ONCE: usize = 4;

pub(super) fn header(stored: &[u8]) -> ValueHeader {
    let header = report::header(stored);
    ValueHeader {
        outer: match header.outer {
            report::Outer::Unrecognized => Outer::Unrecognized,
            report::Outer::Barrier => Outer::Barrier,
            report::Outer::Envelope => Outer::Envelope,
            report::Outer::EnvelopeOnly => Outer::EnvelopeOnly,
            report::Outer::Whole => Outer::Whole,
            report::Outer::Direct => Outer::Direct,
        },
        version: header.version,
        parts: header.parts,
    }
}

pub(super) async fn inventory(
    shared: &Shared,
    attributes_until: Option<Instant>,
) -> Result<SealInventory, StorageError> {
    let running = shared.running().ok_or(StoreError::Superseded)?;
    let served = running.serving.served().ok_or(StoreError::Superseded)?;
    let rows = Rows::read(&running.raft).map_err(StoreError::Fatal)?;
    let config = rows.config().map_err(StoreError::Fatal)?;
    let stored = |name| rows.part(name).map(header).map_err(StoreError::Fatal);
    let parts = config.parts();
    let keys: Vec<_> = parts
        .map(|part| keys_of(&shared.hsm, part, attributes_until))
        .collect();
    Ok(SealInventory {
        keys: stream::iter(keys).buffered(KEYS_AT_ONCE).concat().await,
        root_key: stored(ROOT_KEY)?,
        keyring: stored(KEYRING)?,
        recovery_key: stored(RECOVERY_KEY)?,
        barrier_keys: served.keys.barrier.terms().len() as u64,
        has_break_glass_key: config.break_glass().is_some(),
    })
}

/// The key of one seal, and its HMAC key if it has one.
async fn keys_of(hsm: &Hsm, part: &SealKey, until: Option<Instant>) -> Vec<ReportedKey> {
    let in_hsm = part.kept.is_none();
    let asked = match until.filter(|_| in_hsm) {
        Some(until) => tokio::time::timeout_at(until.into(), hsm.attributes(part))
            .await
            .unwrap_or(Err(HsmError::Timeout)),
        None => Ok(Default::default()),
    };
    let error = asked.as_ref().err().map(|error| chain(error));
    let (own, of_hmac_key) = asked.unwrap_or_default();
    let key = ReportedKey {
        seal: part.seal_name().to_owned(),
        seal_type: report::seal_type(part),
        label: part.label.clone(),
        id: match &part.kept {
            Some(kept) => kept.id.clone(),
            None => part.cka_id.clone(),
        },
        version: part.version,
        state: match part.state {
            KeyState::Intent | KeyState::Prepared => "prepared",
            KeyState::Active => "active",
            KeyState::DecryptOnly => "decrypt-only",
        },
        usage: ReportedKey::ENCRYPTION,
        mechanism: report::mechanism(part),
        in_hsm,
        attributes: in_hsm.then(|| attributes(own)),
        error,
    };
    let hmac_key = part.hmac_label.clone().map(|label| ReportedKey {
        label,
        id: part.hmac_id.clone().unwrap_or_default(),
        usage: ReportedKey::HMAC,
        mechanism: "CKM_SHA256_HMAC",
        attributes: Some(attributes(of_hmac_key.unwrap_or_default())),
        ..key.clone()
    });
    [key].into_iter().chain(hmac_key).collect()
}

fn attributes(reported: Attributes) -> KeyAttributes {
    KeyAttributes {
        sensitive: reported.sensitive,
        always_sensitive: reported.always_sensitive,
        extractable: reported.extractable,
        never_extractable: reported.never_extractable,
        local: reported.local,
    }
}

//! Describes the other keys that have the label of a seal key.
//!
//! Invariant: a key is named as the cluster's only after it has decrypted the canary. The others may
//! be another cluster's, so no warning tells the operator to destroy them.

use super::{
    candidates::KeyCandidates,
    conn::{HsmConnection, SessionAccess},
    find::select_by_canary,
};
use crate::{
    config::SealConfig,
    error::{HsmError, HsmFault},
    pkcs11::config::HsmConfig,
};

/// Searches for the key of `version` and its HMAC key, and returns a warning for each whose label
/// other keys have too.
pub(crate) fn describe(
    conn: &HsmConnection,
    config: &SealConfig,
    version: u32,
    hsm_config: &HsmConfig,
) -> Result<Vec<String>, HsmFault> {
    let record = config.key(version);
    let record = record.ok_or(HsmError::KeyUnknown { version })?;
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    let candidates = KeyCandidates::of_recorded_key(&session, config, record, hsm_config)?;
    drop(session);
    if candidates.ambiguous_labels().next().is_none() {
        return Ok(Vec::new());
    }

    let proved = select_by_canary(conn, &candidates)?.handles;
    let warnings = candidates
        .ambiguous_labels()
        .filter_map(|(label, objects)| {
            let own = objects.iter().find(|object| {
                object.handle == proved.decrypt || Some(object.handle) == proved.hmac
            })?;
            let others = objects.iter().filter(|object| object.handle != own.handle);
            let other_ids = others.map(|object| object.id.as_slice()).collect();
            Some(warning(label, version, &own.id, other_ids))
        });
    Ok(warnings.collect())
}

fn warning(label: &str, version: u32, own_id: &[u8], mut other_ids: Vec<&[u8]>) -> String {
    let name = |id: &[u8]| match id {
        [] => "an empty ID".to_owned(),
        id => format!("ID {}", hex::encode(id)),
    };
    let count = other_ids.len() + 1;
    other_ids.sort_unstable();
    other_ids.dedup();
    let advice = if other_ids.contains(&own_id) {
        "another has the same ID, so keep them all until the seal key is rotated and nothing \
         needs this version"
            .to_owned()
    } else {
        let names: Vec<_> = other_ids.into_iter().map(name).collect();
        format!(
            "rename the others ({}), and until then back up or destroy no key by its label",
            names.join(", ")
        )
    };
    format!(
        "the HSM has {count} keys labeled `{label}`, and this cluster's key (version {version}) \
         has {}; {advice}",
        name(own_id)
    )
}

//! The stored revocations, from which CRLs are built.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, store::nothing};

use crate::{crl_log::Entry, expiry_index};

/// That a certificate is revoked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Revocation {
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// The list that it is in.
    pub(crate) crl: String,
}

impl Kept for Revocation {
    const FOLDER: &str = "revoked";
}

/// The names of the values here say everything: serial number, comma, time.
pub(crate) fn entries(crl: &str) -> String {
    ["listed/", crl].concat()
}

/// Stores a revocation of the time `at`. The caller must record it in the state of its CRL.
pub(crate) fn put(
    cx: Cx<'_>,
    serial: &str,
    not_after: i64,
    crl: &str,
    at: u64,
) -> Result<Revocation, Failure> {
    let name = format!("{}/{serial},{at}", entries(crl));
    cx.store.write(name, Some(nothing()), false);
    expiry_index::mark_revoked(cx, serial, not_after);
    let crl = crl.to_owned();
    let revocation = Revocation { at, crl };
    cx.store.put(serial, &revocation)?;
    Ok(revocation)
}

/// Whether a certificate is revoked, without making that a condition of the request.
pub(crate) async fn glance(cx: Cx<'_>, serial: &str) -> Result<bool, Failure> {
    let path = format!("{}/{serial}", Revocation::FOLDER);
    Ok(cx.store.glance(&path, false).await?.is_some())
}

/// Forgets that a certificate was revoked, once it has expired. The caller must record the returned entry as removed from its CRL.
pub(crate) fn forget(cx: Cx<'_>, serial: &str, known: &Revocation) -> Entry {
    cx.store.remove::<Revocation>(serial);
    let name = format!("{}/{serial},{}", entries(&known.crl), known.at);
    cx.store.write(name, None, false);
    Entry {
        serial: serial.to_owned(),
        at: known.at,
    }
}

//! The issued certificates in storage, by serial number.
//!
//! The *backfill* adds certificates from before feature level 2 to the indexes by which tidy finds
//! expired ones.

use strongroom_kit::{Cx, Failure};
use zeroize::Zeroizing;

use crate::{
    expiry_index::{self, BACKFILL_NAME, skip_backfill},
    time_index::{self, TimeIndexBackfill},
};

pub(crate) const FOLDER: &str = "certs";

/// Stores a certificate that expires at `not_after`.
pub(crate) fn put(cx: Cx<'_>, serial: &str, der: &[u8], not_after: i64) {
    expiry_index::UNREVOKED.add(cx, serial, not_after);
    let path = format!("{FOLDER}/{serial}");
    cx.store
        .write(path, Some(Zeroizing::new(der.to_vec())), false);
}

/// Removes a stored certificate.
pub(crate) fn remove(cx: Cx<'_>, serial: &str) {
    cx.store.write(format!("{FOLDER}/{serial}"), None, false);
}

/// Reads a stored certificate, in DER.
pub(crate) async fn get(cx: Cx<'_>, serial: &str) -> Result<Option<Vec<u8>>, Failure> {
    let stored = cx.store.read(&format!("{FOLDER}/{serial}"), false).await?;
    Ok(stored.map(|der| der.to_vec()))
}

/// Like [`get`], for scans of many certificates: the transaction commits even if the certificate
/// has changed since.
pub(crate) async fn get_untracked(cx: Cx<'_>, serial: &str) -> Result<Option<Vec<u8>>, Failure> {
    crate::cpu_work::yield_periodically().await;
    let stored = cx
        .store
        .read_untracked(&format!("{FOLDER}/{serial}"), false)
        .await;
    Ok(stored?.map(|der| der.to_vec()))
}

/// The serial numbers of all stored certificates.
pub(crate) async fn list_serials(cx: Cx<'_>) -> Result<Vec<String>, Failure> {
    cx.store.list(FOLDER).await
}

/// Converts a serial number to its stored form: lowercase hexadecimal with colons. Clients may also
/// write it with hyphens or in uppercase.
pub(crate) fn normalize_serial(serial: &str) -> String {
    serial.trim().replace('-', ":").to_ascii_lowercase()
}

/// Marks the [backfill](crate::time_index) of the expiry indexes as complete if the mount has no
/// certificates.
pub(crate) async fn skip_expiry_index_backfill_if_empty(cx: Cx<'_>) -> Result<(), Failure> {
    if time_index::is_enabled(cx)
        && TimeIndexBackfill::resume(cx, BACKFILL_NAME, 0)
            .await?
            .is_some()
        && list_serials(cx).await?.is_empty()
    {
        skip_backfill(cx)?;
    }
    Ok(())
}

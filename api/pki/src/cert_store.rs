//! The issued certificates in storage, by serial number.

use strongroom_kit::{Cx, Failure};
use zeroize::Zeroizing;

use crate::{
    expiry_index::{self, BACKFILL, skip_backfill},
    time_index::{self, Backfill},
};

pub(crate) const FOLDER: &str = "certs";

/// Stores a certificate that expires at `not_after`.
pub(crate) fn keep(cx: Cx<'_>, serial: &str, der: &[u8], not_after: i64) {
    expiry_index::add(cx, serial, not_after, false);
    let path = format!("{FOLDER}/{serial}");
    cx.store
        .write(path, Some(Zeroizing::new(der.to_vec())), false);
}

/// Removes one.
pub(crate) fn forget(cx: Cx<'_>, serial: &str) {
    cx.store.write(format!("{FOLDER}/{serial}"), None, false);
}

/// A stored certificate, in DER.
pub(crate) async fn find(cx: Cx<'_>, serial: &str) -> Result<Option<Vec<u8>>, Failure> {
    let found = cx.store.read(&format!("{FOLDER}/{serial}"), false).await?;
    Ok(found.map(|der| der.to_vec()))
}

/// The same for who looks through many.
pub(crate) async fn glance(cx: Cx<'_>, serial: &str) -> Result<Option<Vec<u8>>, Failure> {
    crate::heavy::cooperate().await;
    let found = cx.store.glance(&format!("{FOLDER}/{serial}"), false).await;
    Ok(found?.map(|der| der.to_vec()))
}

/// Serial numbers of all.
pub(crate) async fn serials(cx: Cx<'_>) -> Result<Vec<String>, Failure> {
    cx.store.list(FOLDER).await
}

/// A serial number as it is stored: clients also write it with hyphens, or in capitals.
pub(crate) fn normal(serial: &str) -> String {
    serial.trim().replace('-', ":").to_ascii_lowercase()
}

/// Spares a mount without certificates the backfill.
pub(crate) async fn initialize(cx: Cx<'_>) -> Result<(), Failure> {
    if time_index::is_enabled(cx)
        && Backfill::resume(cx, BACKFILL, 0).await?.is_some()
        && serials(cx).await?.is_empty()
    {
        skip_backfill(cx)?;
    }
    Ok(())
}

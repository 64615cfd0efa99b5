//! The index of stored certificates by expiry, so that tidy reads only those that have expired.
//!
//! An entry is an empty value at `expiry/HOUR/SERIAL,NOT_AFTER`, with both times counted from the Unix epoch.
//!
//! Invariants
//! - Entries are written from feature level 2 on, together with their certificate. [`backfill`] adds those of older certificates.
//! - An entry only nominates a certificate: tidy decides by the certificate itself.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, Kept, store::nothing};

use crate::{certs, x509};

/// Changing it loses the stored entries.
const FOLDER: &str = "expiry";
/// Entries that one command of the backfill writes.
const STEP: usize = 200;

/// How far the certificates from before feature level 2 are indexed.
#[derive(Default, Serialize, Deserialize)]
struct Backfill {
    /// The last serial number that was indexed.
    after: String,
    is_complete: bool,
}

impl Kept for Backfill {
    const FOLDER: &str = "expiry-backfill";
}

/// Whether the cluster's feature level allows the index.
pub(crate) fn is_enabled(cx: Cx<'_>) -> bool {
    cx.store.feature_level() >= Feature::VaultSettings.level()
}

fn entry_path(serial: &str, not_after: i64) -> String {
    format!(
        "{FOLDER}/{}/{serial},{not_after}",
        not_after.div_euclid(3600)
    )
}

/// Indexes a certificate that is being stored.
pub(crate) fn add(cx: Cx<'_>, serial: &str, not_after: i64) {
    if is_enabled(cx) {
        cx.store
            .write(entry_path(serial, not_after), Some(nothing()), false);
    }
}

/// Removes an entry.
pub(crate) fn remove(cx: Cx<'_>, serial: &str, not_after: i64) {
    cx.store.write(entry_path(serial, not_after), None, false);
}

/// Spares a mount without certificates the backfill.
pub(crate) async fn initialize(cx: Cx<'_>) -> Result<(), Failure> {
    if is_enabled(cx)
        && !cx.store.contains::<Backfill>("").await?
        && certs::serials(cx).await?.is_empty()
    {
        cx.store.put(
            "",
            &Backfill {
                is_complete: true,
                ..Backfill::default()
            },
        )?;
    }
    Ok(())
}

/// Indexes up to `limit` further certificates, and commits its progress. Returns whether all are indexed.
pub(crate) async fn backfill(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let mut progress = cx.store.get::<Backfill>("").await?.unwrap_or_default();
    if progress.is_complete {
        return Ok(true);
    }
    let mut serials = certs::serials(cx).await?;
    serials.retain(|serial| *serial > progress.after);
    let is_last_round = serials.len() <= limit;
    serials.truncate(limit);
    for step in serials.chunks(STEP) {
        for serial in step {
            if let Some(der) = certs::glance(cx, serial).await? {
                add(cx, serial, x509::not_after(&der)?);
            }
            progress.after.clone_from(serial);
        }
        cx.store.put("", &progress)?;
        cx.store.save().await?;
    }
    progress.is_complete = is_last_round;
    cx.store.put("", &progress)?;
    cx.store.save().await?;
    Ok(is_last_round)
}

/// The hours in which certificates expired before `cutoff`, oldest first.
pub(crate) async fn hours_before(cx: Cx<'_>, cutoff: i64) -> Result<Vec<i64>, Failure> {
    let folders = cx.store.list(FOLDER).await?;
    let hours = folders
        .iter()
        .filter_map(|folder| folder.strip_suffix('/')?.parse().ok());
    let mut hours: Vec<i64> = hours
        .filter(|hour| *hour <= cutoff.div_euclid(3600))
        .collect();
    hours.sort_unstable();
    Ok(hours)
}

/// Serial number and expiry of the certificates that expired in `hour`, and before `cutoff`.
pub(crate) async fn expired_in(
    cx: Cx<'_>,
    hour: i64,
    cutoff: i64,
) -> Result<Vec<(String, i64)>, Failure> {
    let names = cx.store.list(&format!("{FOLDER}/{hour}")).await?;
    let entries = names.iter().filter_map(|name| {
        let (serial, not_after) = name.split_once(',')?;
        let not_after = not_after.parse().ok().filter(|at| *at < cutoff)?;
        Some((serial.to_owned(), not_after))
    });
    Ok(entries.collect())
}

//! The encoded entries of a CRL. A node lists all stored revocations once, and afterwards reads
//! only the [logged changes](crate::crl_log), unless the log lacks them or another listing is
//! cheaper.
//!
//! A *position* is a point in a CRL's history of changes: a sequence number and its time.

use std::sync::Arc;

use strongroom_kit::{Cx, Failure, time::UnixMillis};

use crate::{
    cpu_work,
    crl_log::{self, CrlChange, CrlPosition},
    revocation_store, time,
    x509::RevokedCertificateEntry,
};

/// Reading one change costs about as much as listing this many revocations.
const LISTED_REVOCATIONS_PER_CHANGE: u64 = 4;
/// Up to this many changes are read even if a listing would cost less.
const MIN_CHANGES_BEFORE_LISTING: u64 = 1000;

/// The revocations between two committed positions, oldest first.
#[derive(Default)]
pub(crate) struct EncodedCrlEntries {
    /// For a delta CRL, the position of its base CRL. `None` for a complete CRL.
    since: Option<CrlPosition>,
    until: CrlPosition,
    der: Vec<u8>,
    /// For each entry in `der`, its time in milliseconds since the Unix epoch and its length.
    times_and_lengths: Vec<(u64, usize)>,
}

/// Which entries a CRL has: the revocations after `since`, up to and including `until`.
pub(crate) struct CrlEntrySpan {
    /// `None` for a complete CRL.
    pub(crate) since: Option<CrlPosition>,
    pub(crate) until: CrlPosition,
    /// The number of all stored revocations with this CRL ID, if it is known.
    pub(crate) total_revocations: Option<u64>,
}

impl EncodedCrlEntries {
    pub(crate) fn count(&self) -> usize {
        self.times_and_lengths.len()
    }

    /// The heap memory in use, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.der.capacity() + self.times_and_lengths.capacity() * size_of::<(u64, usize)>()
    }

    /// Returns the entries of `span`. If possible, it applies the logged changes to `cached` or,
    /// for a delta CRL, to an empty list. Otherwise it lists all revocations.
    pub(crate) async fn load(
        cx: Cx<'_>,
        crl_id: &str,
        span: &CrlEntrySpan,
        cached: Option<Arc<Self>>,
    ) -> Result<Arc<Self>, Failure> {
        let cached = cached.filter(|cached| cached.since == span.since);
        let empty_delta = span.since.clone().map(|base| Self {
            since: Some(base.clone()),
            until: base,
            ..Self::default()
        });
        for start in [cached, empty_delta.map(Arc::new)].into_iter().flatten() {
            if start.until == span.until {
                return Ok(start);
            }
            let change_count = span.until.number.saturating_sub(start.until.number);
            let listing_cost = span
                .total_revocations
                .map(|total| total / LISTED_REVOCATIONS_PER_CHANGE);
            if listing_cost.is_some_and(|cost| change_count > cost.max(MIN_CHANGES_BEFORE_LISTING))
            {
                break;
            }
            if let Some(changes) =
                crl_log::changes_between(cx, crl_id, &start.until, &span.until).await?
            {
                let is_heavy = start.count() + changes.len() >= cpu_work::MIN_POOL_CRL_ENTRIES;
                let until = span.until.clone();
                let update = move || Arc::new(start.with_changes(&changes, until));
                return cpu_work::run_on_pool_if(is_heavy, update).await;
            }
        }
        Self::list(cx, crl_id, span, None).await
    }

    /// Lists all revocations, and returns the entries of `span`. None is dated after `latest`,
    /// because some verifiers accept a certificate until its revocation date.
    pub(crate) async fn list(
        cx: Cx<'_>,
        crl_id: &str,
        span: &CrlEntrySpan,
        latest: Option<UnixMillis>,
    ) -> Result<Arc<Self>, Failure> {
        let names = cx
            .store
            .list(&revocation_store::crl_entries_folder(crl_id))
            .await?;
        let since = span.since.clone();
        let until = span.until.clone();
        let is_heavy = names.len() >= cpu_work::MIN_POOL_CRL_ENTRIES;
        cpu_work::run_on_pool_if(is_heavy, move || {
            Arc::new(Self::from_listing(&names, since, until, latest))
        })
        .await
    }

    fn from_listing(
        names: &[String],
        since: Option<CrlPosition>,
        until: CrlPosition,
        latest: Option<UnixMillis>,
    ) -> Self {
        let first_ms = since
            .as_ref()
            .map_or(0, |base| base.changed_at_ms.saturating_add(1));
        let times = first_ms..=until.changed_at_ms;
        let revocations = names.iter().filter_map(|name| {
            let (serial, revoked_at_ms) = name.split_once(',')?;
            Some((
                revoked_at_ms
                    .parse::<u64>()
                    .ok()
                    .filter(|revoked_at_ms| times.contains(revoked_at_ms))?,
                serial,
            ))
        });
        let mut revocations: Vec<_> = revocations.collect();
        revocations.sort_unstable();

        let mut entries = Self {
            since,
            until,
            ..Self::default()
        };
        for (revoked_at_ms, serial) in revocations {
            let date_ms = latest.map_or(revoked_at_ms, |latest| latest.0.min(revoked_at_ms));
            if let Some(der) = entry_der(serial, date_ms) {
                entries.push(revoked_at_ms, &der);
            }
        }
        entries.shrink_to_fit()
    }

    fn with_changes(&self, changes: &[CrlChange], until: CrlPosition) -> Self {
        let removed = changes.iter().flat_map(|change| &change.removed);
        // Imported revocations may have the same time, so an entry is identified by its time and
        // its encoding.
        let mut removed: Vec<_> = removed
            .filter_map(|entry| {
                Some((
                    entry.revoked_at_ms,
                    entry_der(&entry.serial, entry.revoked_at_ms)?,
                ))
            })
            .collect();
        removed.sort_unstable();

        let mut entries = Self {
            since: self.since.clone(),
            until,
            ..Self::default()
        };
        let mut push_unless_removed = |revoked_at_ms: u64, der: &[u8]| {
            let removed_index = removed.binary_search_by(|removal| {
                (removal.0, removal.1.as_slice()).cmp(&(revoked_at_ms, der))
            });
            if removed_index.is_err() {
                entries.push(revoked_at_ms, der);
            }
        };

        let mut rest = self.der.as_slice();
        for (revoked_at_ms, len) in &self.times_and_lengths {
            let (der, remaining) = rest.split_at(*len);
            push_unless_removed(*revoked_at_ms, der);
            rest = remaining;
        }

        for change in changes {
            let added = change.added.as_deref();
            if let Some(der) = added.and_then(|serial| entry_der(serial, change.changed_at_ms)) {
                push_unless_removed(change.changed_at_ms, &der);
            }
        }
        entries.shrink_to_fit()
    }

    fn push(&mut self, revoked_at_ms: u64, der: &[u8]) {
        self.der.extend_from_slice(der);
        self.times_and_lengths.push((revoked_at_ms, der.len()));
    }

    fn shrink_to_fit(mut self) -> Self {
        self.der.shrink_to_fit();
        self.times_and_lengths.shrink_to_fit();
        self
    }

    /// The concatenated DER encodings of all entries.
    pub(crate) fn der(&self) -> &[u8] {
        &self.der
    }
}

fn entry_der(serial: &str, revoked_at_ms: u64) -> Option<Vec<u8>> {
    let revoked = RevokedCertificateEntry {
        serial: hex::decode(serial.replace(':', "")).ok()?,
        revoked_at_secs: time::ms_to_secs(revoked_at_ms),
        extensions: Vec::new(),
    };
    Some(revoked.to_der())
}

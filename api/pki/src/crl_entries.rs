//! The encoded entries of a CRL. A node lists the revocations once, and then reads only what has changed.

use std::sync::Arc;

use strongroom_kit::{Cx, Failure};

use crate::{
    crl_log::{self, Change, Position},
    heavy, revoked, time,
    x509::Revoked,
};

/// Reading one change costs about as much as listing this many revocations.
const NAMES_PER_CHANGE: u64 = 4;
/// Up to this many changes are read even if a listing would cost less.
const FEW_CHANGES: u64 = 1000;

/// The revocations between two committed positions, oldest first.
#[derive(Default)]
pub(crate) struct Entries {
    /// `None` for a complete CRL.
    since: Option<Position>,
    until: Position,
    der: Vec<u8>,
    /// For each entry in `der`, its time in milliseconds since the Unix epoch and its length.
    index: Vec<(u64, usize)>,
}

/// Which entries a CRL has.
pub(crate) struct Span {
    /// `None` for a complete CRL.
    pub(crate) since: Option<Position>,
    pub(crate) until: Position,
    /// The number of all revocations of the issuer, if it is known.
    pub(crate) stored: Option<u64>,
}

impl Entries {
    pub(crate) fn count(&self) -> usize {
        self.index.len()
    }

    /// Bytes that it takes.
    pub(crate) fn memory(&self) -> usize {
        self.der.capacity() + self.index.capacity() * size_of::<(u64, usize)>()
    }

    /// The entries of `span`, derived from those that are `known` if possible.
    pub(crate) async fn load(
        cx: Cx<'_>,
        crl: &str,
        span: &Span,
        known: Option<Arc<Self>>,
    ) -> Result<Arc<Self>, Failure> {
        let known = known.filter(|known| known.since == span.since);
        let empty_delta = span.since.clone().map(|base| Self {
            since: Some(base.clone()),
            until: base,
            ..Self::default()
        });
        for start in [known, empty_delta.map(Arc::new)].into_iter().flatten() {
            if start.until == span.until {
                return Ok(start);
            }
            let behind = span.until.number.saturating_sub(start.until.number);
            let listing_cost = span.stored.map(|stored| stored / NAMES_PER_CHANGE);
            if listing_cost.is_some_and(|cost| behind > cost.max(FEW_CHANGES)) {
                break;
            }
            if let Some(changes) = crl_log::between(cx, crl, &start.until, &span.until).await? {
                let is_heavy = start.count() + changes.len() >= heavy::MANY_ENTRIES;
                let until = span.until.clone();
                let update = move || Arc::new(start.updated(&changes, until));
                return heavy::run_if(is_heavy, update).await;
            }
        }
        let names = cx.store.list(&revoked::entries(crl)).await?;
        let (since, until) = (span.since.clone(), span.until.clone());
        let is_heavy = names.len() >= heavy::MANY_ENTRIES;
        heavy::run_if(is_heavy, move || {
            Arc::new(Self::listed(&names, since, until))
        })
        .await
    }

    fn listed(names: &[String], since: Option<Position>, until: Position) -> Self {
        let first = since.as_ref().map_or(0, |base| base.at.saturating_add(1));
        let times = first..=until.at;
        let all = names.iter().filter_map(|name| {
            let (serial, at) = name.split_once(',')?;
            Some((
                at.parse::<u64>().ok().filter(|at| times.contains(at))?,
                serial,
            ))
        });
        let mut all: Vec<_> = all.collect();
        all.sort_unstable();
        let mut entries = Self {
            since,
            until,
            ..Self::default()
        };
        for (at, serial) in all {
            if let Some(der) = entry_der(serial, at) {
                entries.push(at, &der);
            }
        }
        entries.shrunk()
    }

    fn updated(&self, changes: &[Change], until: Position) -> Self {
        let removed = changes.iter().flat_map(|change| &change.removed);
        // Imported revocations may have the same time.
        let mut removed: Vec<_> = removed
            .filter_map(|entry| Some((entry.at, entry_der(&entry.serial, entry.at)?)))
            .collect();
        removed.sort_unstable();
        let mut entries = Self {
            since: self.since.clone(),
            until,
            ..Self::default()
        };
        let mut keep = |at: u64, der: &[u8]| {
            let found = removed.binary_search_by(|one| (one.0, one.1.as_slice()).cmp(&(at, der)));
            if found.is_err() {
                entries.push(at, der);
            }
        };
        let mut rest = self.der.as_slice();
        for (at, len) in &self.index {
            let (der, after) = rest.split_at(*len);
            keep(*at, der);
            rest = after;
        }
        for change in changes {
            let added = change.added.as_deref();
            if let Some(der) = added.and_then(|serial| entry_der(serial, change.at)) {
                keep(change.at, &der);
            }
        }
        entries.shrunk()
    }

    fn push(&mut self, at: u64, der: &[u8]) {
        self.der.extend_from_slice(der);
        self.index.push((at, der.len()));
    }

    fn shrunk(mut self) -> Self {
        self.der.shrink_to_fit();
        self.index.shrink_to_fit();
        self
    }

    /// All entries in DER, one after the other.
    pub(crate) fn der(&self) -> &[u8] {
        &self.der
    }
}

fn entry_der(serial: &str, at: u64) -> Option<Vec<u8>> {
    let revoked = Revoked {
        serial: hex::decode(serial.replace(':', "")).ok()?,
        at: time::seconds(at),
        extensions: Vec::new(),
    };
    Some(revoked.der())
}

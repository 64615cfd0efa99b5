//! Removes expired certificates and their revocations, which it finds through the indexes by expiry.

use std::{collections::BTreeMap, time::Instant};

use strongroom_kit::{Cx, Failure};

use crate::{
    cert_store, crl_lock,
    crl_log::{self, Entry},
    expiry_index::{self, BACKFILL, REVOKED, UNREVOKED},
    revoked::{self, Revocation},
    tidy_bounds::{self, Cutoffs, Limits},
    time_index::{self, Backfill, Index},
    x509,
};

/// Certificates that one command removes: a revoked one takes about a kilobyte of it.
const STEP: usize = 100;
/// Attempts to commit a step, which conflicts with a concurrent rebuild of the same CRL.
const ATTEMPTS: usize = 16;

/// Indexes up to `limit` further certificates, and commits its progress. Returns whether all are indexed.
pub(crate) async fn backfill(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = Backfill::resume(cx, BACKFILL, limit).await? else {
        return Ok(true);
    };
    let mut serials = cert_store::serials(cx).await?;
    serials.retain(|serial| serial.as_str() > backfill.after());
    for serial in serials {
        if let Some(der) = cert_store::glance(cx, &serial).await? {
            let is_revoked = revoked::glance(cx, &serial).await?;
            expiry_index::add(cx, &serial, x509::not_after(&der)?, is_revoked);
        }
        if !backfill.advance(cx, &serial).await? {
            return Ok(false);
        }
    }
    backfill.finish(cx).await?;
    Ok(true)
}

/// The removal of expired certificates.
#[derive(Default)]
pub(crate) struct Sweep {
    /// Certificates that expired before this time are removed; `None`: none are.
    cutoff: Option<i64>,
    /// As `cutoff`, for revoked certificates. They stay as long as their revocation, whose expiry only they tell.
    revoked_cutoff: Option<i64>,
    /// No candidate is accepted after this time.
    until: Option<Instant>,
    /// The stored operation that this continues. Each step is conditional on it.
    pending: Option<Cutoffs>,
    is_cancelled: bool,
    nominated: u64,
    step: Vec<Candidate>,
    pub(crate) removed: u64,
    pub(crate) removed_revocations: u64,
}

struct Candidate {
    serial: String,
    /// `None`: it is not stored.
    not_after: Option<i64>,
    /// The entry that has nominated it.
    entry: Option<(Index, i64)>,
}

impl Sweep {
    pub(crate) fn new(cutoff: Option<i64>, revoked_cutoff: Option<i64>) -> Self {
        Self {
            cutoff,
            revoked_cutoff,
            ..Self::default()
        }
    }

    /// Ends the sweep at `until`, or when `pending` is cancelled or replaced.
    pub(crate) fn bounded(self, until: Option<Instant>, pending: Option<Cutoffs>) -> Self {
        Self {
            until,
            pending,
            ..self
        }
    }

    /// Returns whether it has removed everything that is due.
    pub(crate) async fn run(&mut self, cx: Cx<'_>, limits: Limits) -> Result<bool, Failure> {
        if self.cutoff.or(self.revoked_cutoff).is_none() {
            return Ok(true);
        }
        if !time_index::is_enabled(cx) {
            return self.scan(cx, limits.removals).await;
        }
        let is_indexed = backfill(cx, limits.backfill).await?;
        for (index, cutoff) in [(UNREVOKED, self.cutoff), (REVOKED, self.revoked_cutoff)] {
            let Some(cutoff) = cutoff else {
                continue;
            };
            let mut due = index.before(cutoff);
            while let Some((serial, at)) = due.next(cx).await? {
                let candidate = Candidate::read(cx, serial, Some((index, at))).await?;
                if !self.nominate(cx, candidate, limits.removals).await? {
                    return Ok(false);
                }
            }
            self.commit(cx).await?;
        }
        Ok(is_indexed && !self.is_cancelled)
    }

    /// As [`Sweep::run`] at feature level 1, which has no index.
    async fn scan(&mut self, cx: Cx<'_>, limit: u64) -> Result<bool, Failure> {
        for serial in cert_store::serials(cx).await? {
            let candidate = Candidate::read(cx, serial, None).await?;
            if let Some(not_after) = candidate.not_after
                && (self.is_due(not_after, false) || self.is_due(not_after, true))
            {
                let is_revoked = revoked::glance(cx, &candidate.serial).await?;
                if self.is_due(not_after, is_revoked)
                    && !self.nominate(cx, candidate, limit).await?
                {
                    return Ok(false);
                }
            }
        }
        self.commit(cx).await?;
        Ok(true)
    }

    fn is_due(&self, not_after: i64, is_revoked: bool) -> bool {
        let cutoff = if is_revoked {
            self.revoked_cutoff
        } else {
            self.cutoff
        };
        cutoff.is_some_and(|cutoff| not_after < cutoff)
    }

    /// Adds a candidate to the step. Returns `false` if a limit prevents that (the step is then committed), or after a cancellation.
    async fn nominate(
        &mut self,
        cx: Cx<'_>,
        candidate: Candidate,
        limit: u64,
    ) -> Result<bool, Failure> {
        let has_room =
            self.nominated < limit && self.until.is_none_or(|until| Instant::now() < until);
        if has_room {
            self.nominated += 1;
            self.step.push(candidate);
        }
        if !has_room || self.step.len() >= STEP {
            self.commit(cx).await?;
        }
        Ok(has_room && !self.is_cancelled)
    }

    async fn commit(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let _guard = crl_lock::acquire(cx).await;
        for _ in 0..ATTEMPTS {
            if tidy_bounds::is_cancelled(cx, self.pending).await? {
                self.is_cancelled = true;
                self.step.clear();
                return Ok(());
            }
            let (certificates, revocations) = self.write_step(cx).await?;
            match cx.store.save().await {
                Ok(()) => {
                    self.removed += certificates;
                    self.removed_revocations += revocations;
                    self.step.clear();
                    return Ok(());
                }
                Err(Failure::Overtaken) => {}
                Err(other) => return Err(other),
            }
        }
        Err(Failure::Overtaken)
    }

    /// Removes the candidates that are due, and gives their CRLs new numbers. Returns the counts of certificates and revocations.
    async fn write_step(&self, cx: Cx<'_>) -> Result<(u64, u64), Failure> {
        let (mut certificates, mut revocations) = (0, 0);
        let mut crls = BTreeMap::<String, Vec<Entry>>::new();
        for candidate in &self.step {
            let serial = candidate.serial.as_str();
            if let Some((index, at)) = candidate.entry {
                index.remove(cx, serial, at);
            }
            let Some(not_after) = candidate.not_after else {
                continue;
            };
            let revocation = cx.store.get::<Revocation>(serial).await?;
            if !self.is_due(not_after, revocation.is_some()) {
                expiry_index::add(cx, serial, not_after, revocation.is_some());
                continue;
            }
            if let Some(revocation) = revocation {
                let entry = revoked::forget(cx, serial, &revocation);
                crls.entry(revocation.crl).or_default().push(entry);
                revocations += 1;
            }
            cert_store::forget(cx, serial);
            certificates += 1;
        }
        for (crl, removed) in crls {
            crl_log::record(cx, &crl, None, removed, true).await?;
        }
        Ok((certificates, revocations))
    }
}

impl Candidate {
    async fn read(
        cx: Cx<'_>,
        serial: String,
        entry: Option<(Index, i64)>,
    ) -> Result<Self, Failure> {
        let stored = cert_store::glance(cx, &serial).await?;
        Ok(Self {
            not_after: stored.map(|der| x509::not_after(&der)).transpose()?,
            serial,
            entry,
        })
    }
}

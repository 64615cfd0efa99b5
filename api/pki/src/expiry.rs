//! Removes expired certificates and their revocations, which it finds through the indexes by
//! expiry.

use std::{collections::BTreeMap, time::Instant};

use strongroom_kit::{Cx, Failure};

use crate::{
    cert_store, crl_lock,
    crl_log::{self, CrlLogEntry},
    expiry_index::{self, BACKFILL_NAME, REVOKED, UNREVOKED},
    revocation_store::{self, CertificateRevocation},
    tidy_bounds::{self, TidyCutoffs, TidyLimits},
    time_index::{self, TimeIndex, TimeIndexBackfill},
    x509,
};

/// The number of certificates that one *step* removes, in one Raft command. A revoked certificate
/// adds about a kilobyte to the command.
const BATCH_SIZE: usize = 100;
/// Maximum number of attempts to commit a step, which conflicts with a concurrent rebuild of the
/// same CRL.
const MAX_COMMIT_ATTEMPTS: usize = 16;

/// Adds up to `limit` further certificates from before feature level 2 to the indexes, and commits
/// its progress. Returns whether all are indexed.
pub(crate) async fn backfill(cx: Cx<'_>, limit: usize) -> Result<bool, Failure> {
    let Some(mut backfill) = TimeIndexBackfill::resume(cx, BACKFILL_NAME, limit).await? else {
        return Ok(true);
    };
    let mut serials = cert_store::list_serials(cx).await?;
    serials.retain(|serial| serial.as_str() > backfill.last_indexed_name());
    for serial in serials {
        if let Some(der) = cert_store::get_untracked(cx, &serial).await? {
            let is_revoked = revocation_store::is_revoked_untracked(cx, &serial).await?;
            expiry_index::add(cx, &serial, x509::not_after(&der)?, is_revoked);
        }
        if !backfill.advance(cx, &serial).await? {
            return Ok(false);
        }
    }
    backfill.finish(cx).await?;
    Ok(true)
}

/// The removal of expired certificates in one [round](crate::tidy) of tidy.
#[derive(Default)]
pub(crate) struct ExpiredCertificateSweep {
    /// Unrevoked certificates that expired before this time, in seconds since the Unix epoch, are
    /// removed; `None`: none are.
    cutoff: Option<i64>,
    /// Like `cutoff`, for revoked certificates. They are kept as long as their revocation, because
    /// only the certificate records the expiry.
    revoked_cutoff: Option<i64>,
    /// After this time, no further certificate is added to a step.
    deadline: Option<Instant>,
    /// The cutoff times that identify the tidy operation which this sweep continues in the
    /// background, if any. A step commits only if that operation has not been cancelled or
    /// replaced.
    background_operation: Option<TidyCutoffs>,
    is_cancelled: bool,
    candidate_count: u64,
    /// The candidates of the next step.
    batch: Vec<ExpiryCandidate>,
    pub(crate) removed: SweepRemovals,
}

/// The counts of what a sweep, or one of its steps, has removed.
#[derive(Default)]
pub(crate) struct SweepRemovals {
    pub(crate) certificates: u64,
    pub(crate) revocations: u64,
}

/// A certificate that may be due for removal.
struct ExpiryCandidate {
    serial: String,
    /// `None`: the certificate is not stored.
    not_after: Option<i64>,
    /// The index, and the time in it, under which the candidate was found. `None` in a scan.
    index_entry: Option<(TimeIndex, i64)>,
}

impl ExpiredCertificateSweep {
    pub(crate) fn new(cutoffs: TidyCutoffs) -> Self {
        Self {
            cutoff: cutoffs.certificates,
            revoked_cutoff: cutoffs.revoked,
            ..Self::default()
        }
    }

    /// Stops the sweep at `deadline`, or when `background_operation` is cancelled or replaced.
    pub(crate) fn with_bounds(
        self,
        deadline: Option<Instant>,
        background_operation: Option<TidyCutoffs>,
    ) -> Self {
        Self {
            deadline,
            background_operation,
            ..self
        }
    }

    /// Removes expired certificates within `limits`. Returns whether all that are due have been
    /// removed.
    pub(crate) async fn run(&mut self, cx: Cx<'_>, limits: TidyLimits) -> Result<bool, Failure> {
        if self.cutoff.or(self.revoked_cutoff).is_none() {
            return Ok(true);
        }
        if !time_index::is_enabled(cx) {
            return self.run_by_scan(cx, limits.max_removals).await;
        }

        let is_backfill_complete = backfill(cx, limits.max_backfill).await?;
        for (index, cutoff) in [(UNREVOKED, self.cutoff), (REVOKED, self.revoked_cutoff)] {
            let Some(cutoff) = cutoff else {
                continue;
            };
            let mut due_entries = index.entries_before(cutoff);
            while let Some((serial, indexed_at)) = due_entries.next(cx).await? {
                let candidate =
                    ExpiryCandidate::load(cx, serial, Some((index, indexed_at))).await?;
                if !self
                    .add_candidate(cx, candidate, limits.max_removals)
                    .await?
                {
                    return Ok(false);
                }
            }
            self.commit_batch(cx).await?;
        }
        Ok(is_backfill_complete && !self.is_cancelled)
    }

    /// Like [`ExpiredCertificateSweep::run`], at feature level 1, which has no index.
    async fn run_by_scan(&mut self, cx: Cx<'_>, limit: u64) -> Result<bool, Failure> {
        let latest_cutoff = self.cutoff.max(self.revoked_cutoff);
        for serial in cert_store::list_serials(cx).await? {
            let candidate = ExpiryCandidate::load(cx, serial, None).await?;
            if let Some(not_after) = candidate.not_after
                && latest_cutoff.is_some_and(|cutoff| not_after < cutoff)
            {
                let is_revoked =
                    revocation_store::is_revoked_untracked(cx, &candidate.serial).await?;
                if self.is_due(not_after, is_revoked)
                    && !self.add_candidate(cx, candidate, limit).await?
                {
                    return Ok(false);
                }
            }
        }
        self.commit_batch(cx).await?;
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

    /// Adds a candidate to the step. Returns `false` if a limit prevents that (the step is then
    /// committed), or after a cancellation.
    async fn add_candidate(
        &mut self,
        cx: Cx<'_>,
        candidate: ExpiryCandidate,
        limit: u64,
    ) -> Result<bool, Failure> {
        let has_room = self.candidate_count < limit
            && self
                .deadline
                .is_none_or(|deadline| Instant::now() < deadline);
        if has_room {
            self.candidate_count += 1;
            self.batch.push(candidate);
        }
        if !has_room || self.batch.len() >= BATCH_SIZE {
            self.commit_batch(cx).await?;
        }
        Ok(has_room && !self.is_cancelled)
    }

    async fn commit_batch(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let _guard = crl_lock::acquire(cx).await;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            if tidy_bounds::is_cancelled(cx, self.background_operation).await? {
                self.is_cancelled = true;
                self.batch.clear();
                return Ok(());
            }
            let removed = self.write_batch(cx).await?;
            match cx.store.commit_now().await {
                Ok(()) => {
                    self.removed.certificates += removed.certificates;
                    self.removed.revocations += removed.revocations;
                    self.batch.clear();
                    return Ok(());
                }
                Err(Failure::Overtaken) => {}
                Err(other) => return Err(other),
            }
        }
        Err(Failure::Overtaken)
    }

    /// Removes the candidates that are due, indexes the others again, and records a rebuild of each
    /// CRL that loses entries.
    async fn write_batch(&self, cx: Cx<'_>) -> Result<SweepRemovals, Failure> {
        let mut counts = SweepRemovals::default();
        let mut removed_by_crl = BTreeMap::<String, Vec<CrlLogEntry>>::new();
        for candidate in &self.batch {
            let serial = candidate.serial.as_str();
            if let Some((index, indexed_at)) = candidate.index_entry {
                index.remove(cx, serial, indexed_at);
            }
            let Some(not_after) = candidate.not_after else {
                continue;
            };
            let revocation = cx.store.get::<CertificateRevocation>(serial).await?;
            if !self.is_due(not_after, revocation.is_some()) {
                expiry_index::add(cx, serial, not_after, revocation.is_some());
                continue;
            }

            if let Some(revocation) = revocation {
                let entry = revocation_store::remove(cx, serial, &revocation);
                removed_by_crl
                    .entry(revocation.crl_id)
                    .or_default()
                    .push(entry);
                counts.revocations += 1;
            }
            cert_store::remove(cx, serial);
            counts.certificates += 1;
        }

        for (crl_id, removed) in removed_by_crl {
            crl_log::record_change(cx, &crl_id, None, removed, crl_log::CrlScope::Complete).await?;
        }
        Ok(counts)
    }
}

impl ExpiryCandidate {
    async fn load(
        cx: Cx<'_>,
        serial: String,
        index_entry: Option<(TimeIndex, i64)>,
    ) -> Result<Self, Failure> {
        let stored = cert_store::get_untracked(cx, &serial).await?;
        Ok(Self {
            not_after: stored.map(|der| x509::not_after(&der)).transpose()?,
            serial,
            index_entry,
        })
    }
}

//! `tidy`: removes expired records.
//!
//! It works in steps, each a command of its own, so that what is done stays done. Nothing that is still valid is ever removed.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept, Seconds};

use crate::{
    authorities::{Issuer, Register, connect},
    auto_tidy::Auto,
    certs, expiry,
    revocation::{self, Revocation},
    time, x509,
};

/// Certificates, and orders of ACME, that one request removes at most, so that it is answered in time.
const MOST: u64 = 2_000;
/// Certificates from before feature level 2 that one request adds to the expiry index.
const MAX_BACKFILL: usize = 20_000;
/// Certificates that one command removes: a revoked one takes about a kilobyte of it.
const STEP: u64 = 100;

/// Options of a tidy operation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Tidy {
    /// Deletes expired certificates that are not revoked from storage.
    pub(crate) tidy_cert_store: bool,
    /// Deletes expired revoked certificates from storage and from the CRL.
    pub(crate) tidy_revoked_certs: bool,
    /// Older name of `tidy_revoked_certs`.
    pub(crate) tidy_revocation_list: bool,
    /// Deletes expired issuers, except the default issuer. Their keys are kept.
    pub(crate) tidy_expired_issuers: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_invalid_certs: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_move_legacy_ca_bundle: bool,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) tidy_revoked_cert_issuer_associations: bool,
    /// Deletes expired ACME orders, and ACME accounts that have no orders or certificates left.
    pub(crate) tidy_acme: bool,
    /// How long a certificate is kept after it expires.
    pub(crate) safety_buffer: Seconds,
    /// How long a revoked certificate is kept after it expires. Defaults to `safety_buffer`.
    pub(crate) revoked_safety_buffer: Option<Seconds>,
    /// How long an issuer is kept after it expires.
    pub(crate) issuer_safety_buffer: Seconds,
    /// How long an ACME account is kept after it was created or revoked, and after its last certificate expired.
    pub(crate) acme_account_safety_buffer: Seconds,
    /// Accepted for compatibility with Vault. Has no effect.
    #[schemars(extend("format" = "duration"))]
    pub(crate) pause_duration: String,
    /// Accepted for compatibility with Vault. Has no effect.
    pub(crate) page_size: u64,
}

impl Default for Tidy {
    fn default() -> Self {
        Self {
            tidy_cert_store: false,
            tidy_revoked_certs: false,
            tidy_revocation_list: false,
            tidy_expired_issuers: false,
            tidy_invalid_certs: false,
            tidy_move_legacy_ca_bundle: false,
            tidy_revoked_cert_issuer_associations: false,
            tidy_acme: false,
            safety_buffer: Seconds(259_200),
            revoked_safety_buffer: None,
            issuer_safety_buffer: Seconds(31_536_000),
            acme_account_safety_buffer: Seconds(2_592_000),
            pause_duration: "0s".to_owned(),
            page_size: 1000,
        }
    }
}

impl Tidy {
    pub(crate) fn wants_something(&self) -> bool {
        self.tidy_cert_store
            || self.tidy_revoked_certs
            || self.tidy_revocation_list
            || self.tidy_expired_issuers
            || self.tidy_invalid_certs
            || self.tidy_move_legacy_ca_bundle
            || self.tidy_revoked_cert_issuer_associations
            || self.tidy_acme
    }
}

pub(crate) const NOTHING: &str = "no tidy operations were requested. Enable at least one tidy operation to be run (tidy_cert_store / tidy_revoked_certs / tidy_invalid_certs / tidy_expired_issuers / tidy_move_legacy_ca_bundle / tidy_acme).";

/// Result of the last tidy operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Status {
    /// `Inactive` if tidy has never run, otherwise `Finished`.
    state: String,
    /// Start time of the last tidy operation, in RFC 3339 format.
    time_started: Option<String>,
    /// Reported end time of the last tidy operation. Always equal to `time_started`.
    time_finished: Option<String>,
    /// Always null. Returned for compatibility with Vault.
    error: Option<String>,
    /// Set if the operation reached its limit and must be run again.
    message: Option<String>,
    /// Number of certificates deleted, including revoked ones.
    cert_store_deleted_count: Option<u64>,
    /// Number of revocation entries deleted.
    revoked_cert_deleted_count: Option<u64>,
    /// Always 0 after a tidy operation. Returned for compatibility with Vault.
    missing_issuer_cert_count: Option<u64>,
    /// Number of stored certificates. Null unless `maintain_stored_certificate_counts` is set in `config/auto-tidy`.
    current_cert_store_count: Option<u64>,
    /// Number of revocation entries. Null unless `maintain_stored_certificate_counts` is set in `config/auto-tidy`.
    current_revoked_cert_count: Option<u64>,
    /// Number of ACME orders deleted.
    acme_orders_deleted_count: Option<u64>,
    /// Number of ACME accounts deleted.
    acme_account_deleted_count: Option<u64>,
    /// Always null. Returned for compatibility with Vault.
    acme_account_revoked_count: Option<u64>,
    /// Always null. Returned for compatibility with Vault.
    total_acme_account_count: Option<u64>,
    /// Whether the operation included expired certificates.
    tidy_cert_store: Option<bool>,
    /// Whether the operation included expired revoked certificates.
    tidy_revoked_certs: Option<bool>,
    /// Whether the operation included expired issuers.
    tidy_expired_issuers: Option<bool>,
    /// Whether the operation included ACME orders and accounts.
    tidy_acme: Option<bool>,
    /// Safety buffer used for certificates, in seconds.
    safety_buffer: Option<u64>,
    /// Safety buffer used for revoked certificates, in seconds.
    revoked_safety_buffer: Option<u64>,
    /// Safety buffer used for issuers, in seconds.
    issuer_safety_buffer: Option<u64>,
    /// Safety buffer used for ACME accounts, in seconds.
    acme_account_safety_buffer: Option<u64>,
    /// The `pause_duration` of the request, which has no effect.
    pause_duration: Option<String>,
    /// The `page_size` of the request, which has no effect.
    page_size: Option<u64>,
}

impl Kept for Status {
    const FOLDER: &str = "tidy";
}

/// `tidy-status`.
pub(crate) async fn status(cx: Cx<'_>, (): ()) -> Result<Data<Status>, Failure> {
    let known = cx.store.get::<Status>("").await?;
    let mut status = known.unwrap_or_else(|| Status {
        state: "Inactive".to_owned(),
        ..Status::default()
    });
    let auto = cx.store.get::<Auto>("").await?;
    if auto.is_some_and(|auto| auto.maintain_stored_certificate_counts) {
        let count = |names: Vec<String>| u64::try_from(names.len()).ok();
        status.current_cert_store_count = count(certs::serials(cx).await?);
        status.current_revoked_cert_count = count(cx.store.names::<Revocation>("").await?);
    }
    Ok(Data(status))
}

/// `tidy`: done when it is answered.
pub(crate) async fn tidy(cx: Cx<'_>, ask: Tidy) -> Result<Answer, Failure> {
    if !ask.wants_something() {
        let why = format!("Manual tidy requested but {NOTHING}");
        return Ok(accepted().warn(why));
    }
    let status = run(cx, &ask, Some((MOST, MAX_BACKFILL))).await?;
    let answer = accepted().warn("Tidy operation finished; see tidy-status for the result.");
    cx.store.put("", &status)?;
    Ok(match status.message {
        Some(message) => answer.warn(message),
        None => answer,
    })
}

fn accepted() -> Answer {
    Answer {
        status: Some(202),
        ..Answer::default()
    }
}

/// Tidies. `limits`: how many certificates it removes, and how many it indexes, at most.
pub(crate) async fn run(
    cx: Cx<'_>,
    ask: &Tidy,
    limits: Option<(u64, usize)>,
) -> Result<Status, Failure> {
    let (most, max_backfill) = limits.unwrap_or((u64::MAX, usize::MAX));
    let started = time::of_ms(cx.request.now_ms);
    let cutoff = |buffer: Seconds| {
        let buffer = i64::try_from(buffer.0).unwrap_or(i64::MAX);
        time::seconds(cx.request.now_ms).saturating_sub(buffer)
    };
    let of_revoked = ask.revoked_safety_buffer.unwrap_or(ask.safety_buffer);
    let mut sweep = Sweep {
        cutoff: ask.tidy_cert_store.then(|| cutoff(ask.safety_buffer)),
        revoked_cutoff: (ask.tidy_revoked_certs || ask.tidy_revocation_list)
            .then(|| cutoff(of_revoked)),
        limit: most,
        ..Sweep::default()
    };
    let is_complete = sweep.run(cx, max_backfill).await?;
    sweep.commit(cx).await?;
    if ask.tidy_expired_issuers {
        expired_issuers(cx, |end| end < cutoff(ask.issuer_safety_buffer)).await?;
    }
    let (orders, accounts) = if ask.tidy_acme {
        crate::acme::tidy(cx, ask.acme_account_safety_buffer.0, most).await?
    } else {
        (0, 0)
    };
    Ok(Status {
        state: "Finished".to_owned(),
        time_finished: Some(started.clone()),
        time_started: Some(started),
        message: (!is_complete).then(|| {
            "more certificates may have expired than one request removes: run tidy again".to_owned()
        }),
        cert_store_deleted_count: Some(sweep.removed),
        revoked_cert_deleted_count: Some(sweep.removed_revocations),
        missing_issuer_cert_count: Some(0),
        acme_orders_deleted_count: Some(orders),
        acme_account_deleted_count: Some(accounts),
        tidy_cert_store: Some(ask.tidy_cert_store),
        tidy_revoked_certs: Some(ask.tidy_revoked_certs || ask.tidy_revocation_list),
        tidy_expired_issuers: Some(ask.tidy_expired_issuers),
        tidy_acme: Some(ask.tidy_acme),
        safety_buffer: Some(ask.safety_buffer.0),
        revoked_safety_buffer: Some(of_revoked.0),
        issuer_safety_buffer: Some(ask.issuer_safety_buffer.0),
        acme_account_safety_buffer: Some(ask.acme_account_safety_buffer.0),
        pause_duration: Some(ask.pause_duration.clone()),
        page_size: Some(ask.page_size),
        ..Status::default()
    })
}

/// The removal of expired certificates.
#[derive(Default)]
struct Sweep {
    /// Certificates that expired before this time are removed; `None`: none are.
    cutoff: Option<i64>,
    /// As `cutoff`, for revoked certificates. They stay as long as their revocation, whose expiry only they tell.
    revoked_cutoff: Option<i64>,
    limit: u64,
    removed: u64,
    removed_revocations: u64,
    /// CRLs that the uncommitted step has changed.
    crls: BTreeSet<String>,
}

impl Sweep {
    /// Returns whether it has removed everything that is due.
    async fn run(&mut self, cx: Cx<'_>, max_backfill: usize) -> Result<bool, Failure> {
        let Some(latest) = self.cutoff.max(self.revoked_cutoff) else {
            return Ok(true);
        };
        if !expiry::is_enabled(cx) {
            for serial in certs::serials(cx).await? {
                if !self.visit(cx, &serial, None).await? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        let is_indexed = expiry::backfill(cx, max_backfill).await?;
        for hour in expiry::hours_before(cx, latest).await? {
            for (serial, not_after) in expiry::expired_in(cx, hour, latest).await? {
                if !self.visit(cx, &serial, Some(not_after)).await? {
                    return Ok(false);
                }
            }
        }
        Ok(is_indexed)
    }

    fn is_due(&self, not_after: i64, is_revoked: bool) -> bool {
        let cutoff = if is_revoked {
            self.revoked_cutoff
        } else {
            self.cutoff
        };
        cutoff.is_some_and(|cutoff| not_after < cutoff)
    }

    /// Removes a certificate if it is due, with its index entry for the time `indexed`. Returns `false` if the limit prevents that.
    async fn visit(
        &mut self,
        cx: Cx<'_>,
        serial: &str,
        indexed: Option<i64>,
    ) -> Result<bool, Failure> {
        let stored = certs::glance(cx, serial).await?;
        let Some(not_after) = stored.map(|der| x509::not_after(&der)).transpose()? else {
            if let Some(indexed) = indexed {
                expiry::remove(cx, serial, indexed);
            }
            return Ok(true);
        };
        let is_candidate = self.is_due(not_after, false) || self.is_due(not_after, true);
        // Only what is removed becomes a condition of the step.
        if !is_candidate || !self.is_due(not_after, revocation::glance(cx, serial).await?) {
            return Ok(true);
        }
        if self.removed >= self.limit {
            return Ok(false);
        }
        let revocation = cx.store.get::<Revocation>(serial).await?;
        if !self.is_due(not_after, revocation.is_some()) {
            return Ok(true);
        }
        if let Some(revocation) = revocation {
            revocation::forget(cx, serial, &revocation);
            self.removed_revocations += 1;
            self.crls.insert(revocation.crl);
        }
        certs::forget(cx, serial);
        if let Some(indexed) = indexed {
            expiry::remove(cx, serial, indexed);
        }
        self.removed += 1;
        if self.removed.is_multiple_of(STEP) {
            self.commit(cx).await?;
        }
        Ok(true)
    }

    /// Commits a step, together with new numbers for the CRLs that it has changed.
    async fn commit(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        for crl in std::mem::take(&mut self.crls) {
            revocation::renew(cx, &crl).await?;
        }
        cx.store.save().await
    }
}

/// Removes issuers that have ended, but the default one.
async fn expired_issuers(cx: Cx<'_>, is_over: impl Fn(i64) -> bool) -> Result<(), Failure> {
    let mut register = Register::load(cx).await?;
    for id in register.issuers.clone().into_keys() {
        let issuer = cx.store.need::<Issuer>(&id).await?;
        if is_over(x509::not_after(&issuer.der()?)?) && id != register.default_issuer {
            cx.store.remove::<Issuer>(&id);
            register.issuers.remove(&id);
        }
    }
    connect(cx, &mut register, None).await?;
    register.save(cx)
}

/// `tidy-cancel`.
pub(crate) async fn cancel(_: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let why = "Tidy operation cannot be cancelled as none is currently running.";
    Ok(Answer::default().warn(why))
}

//! `tidy`: removes expired records.
//!
//! It works in steps, each a command of its own, so that what is done stays done. Nothing that is still valid is ever removed.
//! What exceeds the limits of a request is left to the periodic job.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept, Seconds};

use crate::{
    acme,
    authorities::{Issuer, Register, connect},
    auto_tidy::Auto,
    certs,
    expiry::{Limits, Sweep},
    revocation::Revocation,
    time, time_index, x509,
};

/// What one request does, so that it responds in time.
const REQUEST: Limits = Limits {
    removals: 20_000,
    backfill: 20_000,
};
/// Limits of one request at feature level 1, where it also reads all records.
const UNINDEXED_REQUEST: Limits = Limits {
    removals: 2_000,
    ..REQUEST
};
/// What the continuation of a request does before it updates the status.
const CONTINUATION: Limits = Limits {
    backfill: usize::MAX,
    ..REQUEST
};
const UNLIMITED: Limits = Limits {
    removals: u64::MAX,
    backfill: usize::MAX,
};

/// How long a request removes certificates. Its steps queue with revocations, so their number does not bound that.
const REQUEST_TIME: Duration = Duration::from_secs(20);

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
    fn revoked_buffer(&self) -> Seconds {
        self.revoked_safety_buffer.unwrap_or(self.safety_buffer)
    }

    fn cutoffs(&self, cx: Cx<'_>) -> Cutoffs {
        let tidies_revoked = self.tidy_revoked_certs || self.tidy_revocation_list;
        Cutoffs {
            certificates: self.tidy_cert_store.then(|| cutoff(cx, self.safety_buffer)),
            revoked: tidies_revoked.then(|| cutoff(cx, self.revoked_buffer())),
            acme: self
                .tidy_acme
                .then(|| cutoff(cx, self.acme_account_safety_buffer)),
        }
    }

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

pub(crate) const NOTHING: &str = "nothing to tidy: set at least one of tidy_cert_store, tidy_revoked_certs, tidy_invalid_certs, tidy_expired_issuers, tidy_move_legacy_ca_bundle and tidy_acme";

/// Result of the last tidy operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Status {
    /// `Inactive` if tidy has never run, `Running` while it continues in the background, otherwise `Finished` or `Cancelled`.
    state: String,
    /// Start time of the last tidy operation, in RFC 3339 format.
    time_started: Option<String>,
    /// Reported end time of the last tidy operation. Equal to `time_started` unless the operation continued in the background.
    time_finished: Option<String>,
    /// Always null. Returned for compatibility with Vault.
    error: Option<String>,
    /// Set if the operation reached the limit of one request and has not finished.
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

/// Records that expired before these times are removed, in seconds since the Unix epoch; `None`: none of that kind are. Stored while a
/// request continues in the background.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cutoffs {
    certificates: Option<i64>,
    revoked: Option<i64>,
    acme: Option<i64>,
}

impl Kept for Cutoffs {
    const FOLDER: &str = "tidy-pending";
}

/// Whether the operation `pending` has been cancelled or replaced. The transaction becomes conditional on that.
pub(crate) async fn is_cancelled(cx: Cx<'_>, pending: Option<Cutoffs>) -> Result<bool, Failure> {
    Ok(pending.is_some() && cx.store.get::<Cutoffs>("").await? != pending)
}

/// `tidy`. It replaces an operation that continues in the background.
pub(crate) async fn tidy(cx: Cx<'_>, ask: Tidy) -> Result<Answer, Failure> {
    if !ask.wants_something() {
        let why = format!("Manual tidy requested but {NOTHING}");
        return Ok(accepted().warn(why));
    }
    let limits = if time_index::is_enabled(cx) {
        REQUEST
    } else {
        UNINDEXED_REQUEST
    };
    start(cx, &ask, limits).await
}

/// Tidies within `limits`, and leaves the rest to [`resume`] if the feature level allows that.
pub(crate) async fn start(cx: Cx<'_>, ask: &Tidy, limits: Limits) -> Result<Answer, Failure> {
    let can_continue = time_index::is_enabled(cx);
    let mut status = run(cx, ask, limits, Instant::now() + REQUEST_TIME).await?;
    let mut answer = accepted();
    if can_continue && status.message.is_some() {
        "Running".clone_into(&mut status.state);
        status.time_finished = None;
        status.message = Some(format!(
            "{UNFINISHED}, or wait while it continues in the background"
        ));
        cx.store.put("", &ask.cutoffs(cx))?;
    } else {
        answer = answer.warn("Tidy operation finished; see tidy-status for the result.");
        if can_continue {
            cx.store.remove::<Cutoffs>("");
        }
    }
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

const UNFINISHED: &str =
    "more certificates may have expired than one request removes: run tidy again";

fn cutoff(cx: Cx<'_>, buffer: Seconds) -> i64 {
    time::seconds(cx.request.now_ms).saturating_sub_unsigned(buffer.0)
}

/// Tidies with no limit but `until`, and returns whether it has finished. It keeps the status of a request that is still running.
pub(crate) async fn completely(cx: Cx<'_>, ask: &Tidy, until: Instant) -> Result<bool, Failure> {
    let status = run(cx, ask, UNLIMITED, until).await?;
    if !cx.store.contains::<Cutoffs>("").await? {
        cx.store.put("", &status)?;
    }
    Ok(status.message.is_none())
}

async fn run(cx: Cx<'_>, ask: &Tidy, limits: Limits, until: Instant) -> Result<Status, Failure> {
    let started = time::of_ms(cx.request.now_ms);
    let round = Round::run(cx, ask.cutoffs(cx), limits, until, None).await?;
    if ask.tidy_expired_issuers {
        expired_issuers(cx, |end| end < cutoff(cx, ask.issuer_safety_buffer)).await?;
    }
    let mut status = Status {
        state: "Finished".to_owned(),
        time_finished: Some(started.clone()),
        time_started: Some(started),
        message: (!round.is_complete).then(|| UNFINISHED.to_owned()),
        missing_issuer_cert_count: Some(0),
        tidy_cert_store: Some(ask.tidy_cert_store),
        tidy_revoked_certs: Some(ask.tidy_revoked_certs || ask.tidy_revocation_list),
        tidy_expired_issuers: Some(ask.tidy_expired_issuers),
        tidy_acme: Some(ask.tidy_acme),
        safety_buffer: Some(ask.safety_buffer.0),
        revoked_safety_buffer: Some(ask.revoked_buffer().0),
        issuer_safety_buffer: Some(ask.issuer_safety_buffer.0),
        acme_account_safety_buffer: Some(ask.acme_account_safety_buffer.0),
        pause_duration: Some(ask.pause_duration.clone()),
        page_size: Some(ask.page_size),
        ..Status::default()
    };
    status.add(&round);
    Ok(status)
}

/// What one round has removed.
struct Round {
    sweep: Sweep,
    acme: acme::Tidied,
    is_complete: bool,
}

impl Round {
    async fn run(
        cx: Cx<'_>,
        cutoffs: Cutoffs,
        limits: Limits,
        until: Instant,
        pending: Option<Cutoffs>,
    ) -> Result<Self, Failure> {
        // Without the index, the next round would start from the beginning.
        let until = time_index::is_enabled(cx).then_some(until);
        let mut sweep = Sweep::new(cutoffs.certificates, cutoffs.revoked).bounded(until, pending);
        let mut is_complete = Box::pin(sweep.run(cx, limits)).await?;
        let mut acme = acme::Tidied {
            pending,
            ..acme::Tidied::default()
        };
        if let Some(cutoff) = cutoffs.acme {
            is_complete &= Box::pin(acme.run(cx, cutoff, limits)).await?;
        }
        Ok(Self {
            sweep,
            acme,
            is_complete,
        })
    }
}

impl Status {
    fn add(&mut self, round: &Round) {
        for (count, removed) in [
            (&mut self.cert_store_deleted_count, round.sweep.removed),
            (
                &mut self.revoked_cert_deleted_count,
                round.sweep.removed_revocations,
            ),
            (&mut self.acme_orders_deleted_count, round.acme.orders),
            (&mut self.acme_account_deleted_count, round.acme.accounts),
        ] {
            *count.get_or_insert(0) += removed;
        }
    }

    /// Ends the operation that continues in the background.
    fn end(&mut self, cx: Cx<'_>, state: &str) {
        state.clone_into(&mut self.state);
        self.time_finished = Some(time::of_ms(cx.request.now_ms));
        self.message = None;
        cx.store.remove::<Cutoffs>("");
    }
}

/// Continues what a request has left, up to `until`, unless it is cancelled or replaced meanwhile.
pub(crate) async fn resume(cx: Cx<'_>, until: Instant) -> Result<(), Failure> {
    while Instant::now() < until
        && let Some(cutoffs) = cx.store.get::<Cutoffs>("").await?
    {
        // Each step, and the status, reads `Cutoffs` in a transaction of its own.
        cx.store.save().await?;
        let round = Round::run(cx, cutoffs, CONTINUATION, until, Some(cutoffs)).await?;
        cx.store.save().await?;
        let is_current = !is_cancelled(cx, Some(cutoffs)).await?;
        let mut status = cx.store.get::<Status>("").await?.unwrap_or_default();
        if is_current || status.state == "Cancelled" {
            status.add(&round);
            if is_current && round.is_complete {
                status.end(cx, "Finished");
            }
            cx.store.put("", &status)?;
        }
        cx.store.save().await?;
    }
    Ok(())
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
pub(crate) async fn cancel(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    if cx.store.contains::<Cutoffs>("").await? {
        let mut status = cx.store.get::<Status>("").await?.unwrap_or_default();
        status.end(cx, "Cancelled");
        cx.store.put("", &status)?;
        return Answer::of(&status);
    }
    let why = "No tidy is running, so there is nothing to cancel.";
    Ok(Answer::default().warn(why))
}

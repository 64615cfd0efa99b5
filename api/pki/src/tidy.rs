//! `tidy`: removes expired records.
//!
//! It works in steps, each a command of its own, so that what is done stays done. Nothing that is still valid is ever removed.
//! What exceeds the limits of a request is left to the periodic job.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept};

use crate::{
    acme,
    authorities::{Issuer, Register, connect},
    cert_store,
    expiry::Sweep,
    revoked::Revocation,
    tidy_bounds::{Cutoffs, Limits, is_cancelled},
    tidy_settings::{Auto, NOTHING, Tidy, cutoff},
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
        status.current_cert_store_count = count(cert_store::serials(cx).await?);
        status.current_revoked_cert_count = count(cx.store.names::<Revocation>("").await?);
    }
    Ok(Data(status))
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

//! `tidy`: removes expired records.
//!
//! It works in steps, each a command of its own, so that what is done stays done. Nothing that is still valid is ever removed.

use std::{collections::BTreeSet, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Kept, Seconds};

use crate::{
    authorities::{Issuer, Register, connect},
    certs,
    revocation::{self, Revocation},
    time, x509,
};

/// Certificates, and orders of ACME, that one request removes at most, so that it is answered in time.
const MOST: u64 = 2_000;
/// Certificates that one command removes: a revoked one takes about a kilobyte of it.
const STEP: u64 = 100;

/// How often the leader checks whether automatic tidying is due.
pub(crate) const POLL: Duration = Duration::from_secs(60);

/// What shall be cleared away.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Tidy {
    /// Certificates that have ended.
    tidy_cert_store: bool,
    /// Word of revoked certificates that have ended.
    tidy_revoked_certs: bool,
    /// The same, under an older name.
    tidy_revocation_list: bool,
    /// Issuers that have ended; their keys stay.
    tidy_expired_issuers: bool,
    /// Certificates that cannot be read: there are none.
    tidy_invalid_certs: bool,
    /// What older versions of Vault have left: there is nothing.
    tidy_move_legacy_ca_bundle: bool,
    /// Which issuer has revoked a certificate: that is always known.
    tidy_revoked_cert_issuer_associations: bool,
    /// Orders of ACME that have ended, and accounts that have none.
    tidy_acme: bool,
    /// How long after its end a certificate is kept.
    safety_buffer: Seconds,
    /// The same for a revoked one; as `safety_buffer` if it is not said.
    revoked_safety_buffer: Option<Seconds>,
    /// The same for an issuer.
    issuer_safety_buffer: Seconds,
    /// The same for an account of ACME.
    acme_account_safety_buffer: Seconds,
    /// Taken for Vault's sake.
    pause_duration: String,
    /// The same.
    page_size: u64,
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
    fn wants_something(&self) -> bool {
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

const NOTHING: &str = "no tidy operations were requested. Enable at least one tidy operation to be run (tidy_cert_store / tidy_revoked_certs / tidy_invalid_certs / tidy_expired_issuers / tidy_move_legacy_ca_bundle / tidy_acme).";

/// What came of the last time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Status {
    /// `Inactive` before the first time, then `Finished`.
    state: String,
    time_started: Option<String>,
    time_finished: Option<String>,
    error: Option<String>,
    /// Whether there is more.
    message: Option<String>,
    cert_store_deleted_count: Option<u64>,
    revoked_cert_deleted_count: Option<u64>,
    missing_issuer_cert_count: Option<u64>,
    current_cert_store_count: Option<u64>,
    current_revoked_cert_count: Option<u64>,
    acme_orders_deleted_count: Option<u64>,
    acme_account_deleted_count: Option<u64>,
    acme_account_revoked_count: Option<u64>,
    total_acme_account_count: Option<u64>,
    tidy_cert_store: Option<bool>,
    tidy_revoked_certs: Option<bool>,
    tidy_expired_issuers: Option<bool>,
    tidy_acme: Option<bool>,
    safety_buffer: Option<u64>,
    revoked_safety_buffer: Option<u64>,
    issuer_safety_buffer: Option<u64>,
    acme_account_safety_buffer: Option<u64>,
    pause_duration: Option<String>,
    page_size: Option<u64>,
}

impl Kept for Status {
    const FOLDER: &str = "tidy";
}

/// `tidy-status`.
pub(crate) async fn status(cx: Cx<'_>, (): ()) -> Result<Data<Status>, Failure> {
    let known = cx.store.get::<Status>("").await?;
    Ok(Data(known.unwrap_or_else(|| Status {
        state: "Inactive".to_owned(),
        ..Status::default()
    })))
}

/// `tidy`: done when it is answered.
pub(crate) async fn tidy(cx: Cx<'_>, ask: Tidy) -> Result<Answer, Failure> {
    if !ask.wants_something() {
        let why = format!("Manual tidy requested but {NOTHING}");
        return Ok(accepted().warn(why));
    }
    let status = run(cx, &ask, MOST).await?;
    let answer = accepted().warn("Tidy operation finished; see tidy-status for what it has done.");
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

async fn run(cx: Cx<'_>, ask: &Tidy, most: u64) -> Result<Status, Failure> {
    let started = time::of_ms(cx.request.now_ms);
    let is_over = |end: i64, buffer: Seconds| {
        let buffer = i64::try_from(buffer.0).unwrap_or(i64::MAX);
        end.saturating_add(buffer) < time::seconds(cx.request.now_ms)
    };
    let of_revoked = ask.revoked_safety_buffer.unwrap_or(ask.safety_buffer);
    let (mut removed, mut forgotten, mut left) = (0_u64, 0_u64, 0_u64);
    let mut lists = BTreeSet::new();
    let revoked = cx.store.names::<Revocation>("").await?;
    let serials = certs::serials(cx).await?;
    for serial in serials {
        let Some(der) = certs::glance(cx, &serial).await? else {
            continue;
        };
        let end = x509::certificate(&der)?.validity().not_after.timestamp();
        let is_revoked = revoked.binary_search(&serial).is_ok();
        let buffer = if is_revoked {
            of_revoked
        } else {
            ask.safety_buffer
        };
        let is_wanted = if is_revoked {
            // Without the certificate, the end of its revocation could not be told any more.
            ask.tidy_revoked_certs || ask.tidy_revocation_list
        } else {
            ask.tidy_cert_store
        };
        if !is_wanted || !is_over(end, buffer) {
            continue;
        }
        if removed >= most {
            left += 1;
            continue;
        }
        if is_revoked && let Some(known) = cx.store.get::<Revocation>(&serial).await? {
            revocation::forget(cx, &serial, &known);
            forgotten += 1;
            lists.insert(known.crl);
        }
        certs::forget(cx, &serial);
        removed += 1;
        if removed.is_multiple_of(STEP) {
            commit(cx, &mut lists).await?;
        }
    }
    commit(cx, &mut lists).await?;
    if ask.tidy_expired_issuers {
        expired_issuers(cx, |end| is_over(end, ask.issuer_safety_buffer)).await?;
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
        message: (left > 0)
            .then(|| format!("{left} more certificates have ended: ask for tidy again")),
        cert_store_deleted_count: Some(removed),
        revoked_cert_deleted_count: Some(forgotten),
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

/// Commits a step, together with new numbers for the revocation `lists` that it has changed.
async fn commit(cx: Cx<'_>, lists: &mut BTreeSet<String>) -> Result<(), Failure> {
    for crl in std::mem::take(lists) {
        revocation::renew(cx, &crl).await?;
    }
    cx.store.save().await
}

/// Removes issuers that have ended, but the default one.
async fn expired_issuers(cx: Cx<'_>, is_over: impl Fn(i64) -> bool) -> Result<(), Failure> {
    let mut register = Register::load(cx).await?;
    for id in register.issuers.clone().into_keys() {
        let issuer = cx.store.need::<Issuer>(&id).await?;
        let der = issuer.der()?;
        let end = x509::certificate(&der)?.validity().not_after.timestamp();
        if is_over(end) && id != register.default_issuer {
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

/// When it shall happen by itself.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Auto {
    /// Whether it shall.
    enabled: bool,
    /// How often.
    interval_duration: Seconds,
    /// Taken for Vault's sake.
    maintain_stored_certificate_counts: bool,
    /// The same.
    publish_stored_certificate_count_metrics: bool,
    /// Certificates that have ended.
    tidy_cert_store: bool,
    /// Word of revoked certificates that have ended.
    tidy_revoked_certs: bool,
    /// Issuers that have ended; their keys stay.
    tidy_expired_issuers: bool,
    /// Certificates that cannot be read: there are none.
    tidy_invalid_certs: bool,
    /// What older versions of Vault have left: there is nothing.
    tidy_move_legacy_ca_bundle: bool,
    /// Which issuer has revoked a certificate: that is always known.
    tidy_revoked_cert_issuer_associations: bool,
    /// Orders of ACME that have ended, and accounts that have none.
    tidy_acme: bool,
    /// How long after its end a certificate is kept.
    safety_buffer: Seconds,
    /// The same for a revoked one.
    revoked_safety_buffer: Seconds,
    /// The same for an issuer.
    issuer_safety_buffer: Seconds,
    /// The same for an account of ACME.
    acme_account_safety_buffer: Seconds,
    /// Taken for Vault's sake.
    pause_duration: String,
    /// The same.
    page_size: u64,
}

impl Kept for Auto {
    const FOLDER: &str = "config/auto-tidy";
}

impl Default for Auto {
    fn default() -> Self {
        Self {
            enabled: false,
            interval_duration: Seconds(43_200),
            maintain_stored_certificate_counts: false,
            publish_stored_certificate_count_metrics: false,
            tidy_cert_store: false,
            tidy_revoked_certs: false,
            tidy_expired_issuers: false,
            tidy_invalid_certs: false,
            tidy_move_legacy_ca_bundle: false,
            tidy_revoked_cert_issuer_associations: false,
            tidy_acme: false,
            safety_buffer: Seconds(259_200),
            revoked_safety_buffer: Seconds(259_200),
            issuer_safety_buffer: Seconds(31_536_000),
            acme_account_safety_buffer: Seconds(2_592_000),
            pause_duration: "0s".to_owned(),
            page_size: 1000,
        }
    }
}

impl Auto {
    /// What it would do.
    fn tidy(&self) -> Tidy {
        Tidy {
            tidy_cert_store: self.tidy_cert_store,
            tidy_revoked_certs: self.tidy_revoked_certs,
            tidy_expired_issuers: self.tidy_expired_issuers,
            tidy_invalid_certs: self.tidy_invalid_certs,
            tidy_move_legacy_ca_bundle: self.tidy_move_legacy_ca_bundle,
            tidy_revoked_cert_issuer_associations: self.tidy_revoked_cert_issuer_associations,
            tidy_acme: self.tidy_acme,
            safety_buffer: self.safety_buffer,
            revoked_safety_buffer: Some(self.revoked_safety_buffer),
            issuer_safety_buffer: self.issuer_safety_buffer,
            acme_account_safety_buffer: self.acme_account_safety_buffer,
            ..Tidy::default()
        }
    }
}

/// Changes it.
pub(crate) async fn set_auto(cx: Cx<'_>, change: Change<Auto>) -> Result<Data<Auto>, Failure> {
    let auto = change.onto(cx.store.get("").await?)?;
    if auto.enabled && !auto.tidy().wants_something() {
        return Err(Failure::BadRequest(format!(
            "Auto-tidy enabled but {NOTHING}"
        )));
    }
    cx.store.put("", &auto)?;
    Ok(Data(auto))
}

/// When automatic tidying last finished, milliseconds since the Unix epoch.
#[derive(Serialize, Deserialize)]
struct LastAuto(u64);

impl Kept for LastAuto {
    const FOLDER: &str = "auto-tidy";
}

/// Tidies as `config/auto-tidy` says, if it is due. A round that is cut off goes on [`POLL`] later.
pub(crate) async fn automatically(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let auto = cx.store.get::<Auto>("").await?;
    let Some(auto) = auto.filter(|auto| auto.enabled) else {
        return Ok(());
    };
    let now_ms = cx.request.now_ms;
    let last = cx.store.get::<LastAuto>("").await?;
    // In both directions: a clock that was ahead must not stop it for as long.
    if last.is_some_and(|last| last.0.abs_diff(now_ms) / 1000 < auto.interval_duration.0) {
        return Ok(());
    }
    let status = run(cx, &auto.tidy(), u64::MAX).await?;
    cx.store.put("", &LastAuto(now_ms))?;
    cx.store.put("", &status)
}

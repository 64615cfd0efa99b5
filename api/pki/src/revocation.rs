//! Revokes certificates.
//!
//! A revocation writes a few small values and raises the issuer's CRL number. The CRL itself is built when a client requests it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Lease, pem};

use crate::{
    authorities::{Issuer, Register},
    cert_store, crl_lock,
    crl_log::{self, List},
    expiry_index,
    keys::PrivateKey,
    revoked::{self, Revocation},
    settings::CrlSettings,
    time, x509,
};

/// Has the complete list of an issuer made anew.
pub(crate) async fn renew(cx: Cx<'_>, crl: &str) -> Result<(), Failure> {
    crl_log::record(cx, crl, None, Vec::new(), true).await?;
    Ok(())
}

/// The same for all issuers.
pub(crate) async fn renew_all(cx: Cx<'_>) -> Result<(), Failure> {
    let mut lists = Vec::new();
    for id in Register::load(cx).await?.issuers.keys() {
        let issuer = cx.store.get::<Issuer>(id).await?;
        lists.extend(issuer.map(|issuer| issuer.crl));
    }
    lists.sort_unstable();
    lists.dedup();
    for crl in lists {
        renew(cx, &crl).await?;
    }
    Ok(())
}

/// Result of rebuilding the CRLs.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Rotated {
    /// Always true.
    success: bool,
}

/// `crl/rotate`.
pub(crate) async fn rotate(cx: Cx<'_>, (): ()) -> Result<Data<Rotated>, Failure> {
    renew_all(cx).await?;
    Ok(Data(Rotated { success: true }))
}

/// `crl/rotate-delta`: deltas are always up to date.
pub(crate) async fn rotate_delta(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let answer = Answer::of(&Rotated { success: true })?;
    if CrlSettings::load(cx).await?.enable_delta {
        return Ok(answer);
    }
    Ok(answer.warn("Nothing was rebuilt, because delta CRLs are not enabled."))
}

/// As [`revoke`], in the mount's queue, and commits the transaction. Only on the leader.
pub(crate) async fn revoke_and_commit(cx: Cx<'_>, serial: &str, der: &[u8]) -> Result<(), Failure> {
    let _guard = crl_lock::acquire(cx).await;
    revoke(cx, serial, der).await?;
    cx.store.save().await
}

/// Revokes a certificate that one of the issuers has signed. Doing it again changes nothing.
async fn revoke(cx: Cx<'_>, serial: &str, der: &[u8]) -> Result<Revocation, Failure> {
    if let Some(known) = cx.store.get::<Revocation>(serial).await? {
        return Ok(known);
    }
    let certificate = x509::certificate(der)?;
    let mut crl = None;
    for id in Register::load(cx).await?.issuers.keys() {
        let Some(issuer) = cx.store.get::<Issuer>(id).await? else {
            continue;
        };
        let own = issuer.der()?;
        if own == der {
            return Err(Failure::BadRequest(format!(
                "issuer {id} cannot be put on its own CRL"
            )));
        }
        if crl.is_none() && x509::is_signed_by(&certificate, &x509::certificate(&own)?) {
            crl = Some(issuer.crl);
        }
    }
    let crl = crl.ok_or_else(|| {
        Failure::bad("no issuer of this mount has signed the certificate; to revoke it, import the CA that did, with its key")
    })?;
    add(
        cx,
        serial,
        certificate.validity().not_after.timestamp(),
        &crl,
    )
    .await
}

/// Adds a serial number to a list, whoever it belongs to.
pub(crate) async fn add(
    cx: Cx<'_>,
    serial: &str,
    not_after: i64,
    crl: &str,
) -> Result<Revocation, Failure> {
    let completes = !CrlSettings::load(cx).await?.auto_rebuild;
    let list = crl_log::record(cx, crl, Some(serial), Vec::new(), completes).await?;
    revoked::put(cx, serial, not_after, crl, list.latest().at)
}

/// The number of revocations on `crl`, of which this request has added `added`. Those from feature level 1 are counted once.
async fn size(cx: Cx<'_>, crl: &str, added: usize) -> Result<usize, Failure> {
    let mut list = List::load(cx, crl).await?;
    if let Some(size) = list.size {
        return Ok(usize::try_from(size).unwrap_or(usize::MAX));
    }
    // Whatever changes the listing also changes `list`, on which the request is conditional.
    let size = cx.store.list(&revoked::entries(crl)).await?.len() + added;
    if cx.store.feature_level() >= Feature::VaultSettings.level() {
        list.size = u64::try_from(size).ok();
        cx.store.put(crl, &list)?;
    }
    Ok(size)
}

/// What the lease of a certificate keeps.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Leased {
    /// Serial number of the certificate, in colon-separated hexadecimal.
    serial_number: String,
}

/// A lease until `not_after`, seconds since the Unix epoch. A certificate cannot be given more time, so neither can its lease.
///
/// # Errors
/// If the mount allows no lease that long: its end would revoke the certificate early.
pub(crate) fn lease(cx: Cx<'_>, serial_number: String, not_after: i64) -> Result<Lease, Failure> {
    let left = not_after.saturating_sub(time::seconds(cx.request.now_ms));
    // 0 would be the mount's default.
    let ttl = u64::try_from(left).unwrap_or(0).max(1);
    if ttl > cx.request.mount.max_lease_ttl {
        return Err(Failure::bad(
            "with generate_lease, the certificate's TTL cannot exceed the mount's max_lease_ttl: request a shorter TTL, or tune the mount",
        ));
    }
    Ok(Lease {
        renewable: false,
        ..Lease::new(&Leased { serial_number })?.lasting(ttl, ttl)
    })
}

/// Revokes the certificate of a lease that has ended, unless it has expired with it.
pub(crate) async fn end_lease(cx: Cx<'_>, leased: Leased) -> Result<(), Failure> {
    let Some(der) = cert_store::find(cx, &leased.serial_number).await? else {
        return Ok(());
    };
    if has_expired(cx, &der)? {
        return Ok(());
    }
    match revoke_and_commit(cx, &leased.serial_number, &der).await {
        // Its issuer was deleted: there is no list to put it in, however often this is tried.
        Ok(()) | Err(Failure::BadRequest(_)) => Ok(()),
        Err(other) => Err(other),
    }
}

/// Or will have before anybody reads a list.
fn has_expired(cx: Cx<'_>, der: &[u8]) -> Result<bool, Failure> {
    Ok(x509::not_after(der)? < time::seconds(cx.request.now_ms) + 2)
}

/// A certificate to revoke.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Revoke {
    /// Serial number of the stored certificate to revoke, in hexadecimal with colons or hyphens. Cannot be combined with `certificate`.
    serial_number: String,
    /// Certificate to revoke, in PEM format. It does not have to be stored in this mount. Cannot be combined with `serial_number`.
    certificate: String,
}

/// A certificate to revoke, and its private key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RevokeWithKey {
    /// Serial number of the stored certificate to revoke, in hexadecimal with colons or hyphens. Cannot be combined with `certificate`.
    serial_number: String,
    /// Certificate to revoke, in PEM format. It does not have to be stored in this mount. Cannot be combined with `serial_number`.
    certificate: String,
    /// Private key of the certificate, in PEM format, as proof of possession.
    private_key: strongroom_kit::Secret,
}

/// Result of a revocation.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Outcome {
    /// Revocation time, in seconds since the Unix epoch.
    revocation_time: i64,
    /// Revocation time, in RFC 3339 format.
    revocation_time_rfc3339: String,
    /// Always `revoked`.
    state: &'static str,
}

/// Serial number and DER of what is meant.
async fn meant(cx: Cx<'_>, serial: &str, pem: &str) -> Result<(String, Vec<u8>), Failure> {
    match (serial, pem) {
        ("", "") => Err(Failure::bad("set serial_number or certificate")),
        ("", pem) => {
            let der = x509::certificate_of(pem)
                .ok_or_else(|| Failure::bad("failed to parse certificate: invalid PEM"))?;
            let serial = x509::serial_of(&x509::certificate(&der)?);
            Ok((serial, der))
        }
        (serial, "") => {
            let serial = cert_store::normal(serial);
            let der = cert_store::find(cx, &serial).await?.ok_or_else(|| {
                Failure::BadRequest(format!("certificate with serial {serial} not found."))
            })?;
            Ok((serial, der))
        }
        _ => Err(Failure::bad(
            "serial_number and certificate are mutually exclusive",
        )),
    }
}

async fn finish(cx: Cx<'_>, certificate: (String, Vec<u8>)) -> Result<Answer, Failure> {
    let _guard = crl_lock::acquire(cx).await;
    let answer = Box::pin(prepare(cx, certificate)).await?;
    cx.store.save().await?;
    Ok(answer)
}

async fn prepare(cx: Cx<'_>, (serial, der): (String, Vec<u8>)) -> Result<Answer, Failure> {
    let settings = CrlSettings::load(cx).await?;
    let is_new = !cx.store.contains::<Revocation>(&serial).await?;
    if is_new && has_expired(cx, &der)? && !settings.allow_expired_cert_revocation {
        return Ok(Answer::default().warn(format!(
            "certificate {serial} has already expired, so it is not added to the CRL"
        )));
    }
    let revocation = revoke(cx, &serial, &der).await?;
    if cert_store::find(cx, &serial).await?.is_none() {
        // So that it can be looked at.
        let not_after = x509::not_after(&der)?;
        cert_store::keep(cx, &serial, &der, not_after);
        expiry_index::mark_revoked(cx, &serial, not_after);
    }
    if settings.size_limit().is_some() && !settings.auto_rebuild && !settings.disable {
        let size = size(cx, &revocation.crl, usize::from(is_new)).await?;
        if let Err(why) = settings.check_size(size) {
            // As in Vault, the revocation is stored, and the client learns that it is not published.
            let why = format!("the certificate is revoked, but the CRL cannot be published: {why}");
            return Ok(Answer {
                refusal: Some(Box::new(Failure::Refused(why))),
                ..Answer::default()
            });
        }
    }
    Answer::of(&Outcome {
        revocation_time: time::seconds(revocation.at),
        revocation_time_rfc3339: time::of_ms(revocation.at),
        state: "revoked",
    })
}

/// For operators.
pub(crate) async fn by_serial(cx: Cx<'_>, ask: Revoke) -> Result<Answer, Failure> {
    finish(cx, meant(cx, &ask.serial_number, &ask.certificate).await?).await
}

/// For who has the certificate's key.
pub(crate) async fn with_key(cx: Cx<'_>, ask: RevokeWithKey) -> Result<Answer, Failure> {
    let text = ask.private_key.reveal();
    if text.is_empty() {
        return Err(Failure::bad("revoke-with-key needs private_key"));
    }
    let (serial, der) = meant(cx, &ask.serial_number, &ask.certificate).await?;
    let blocks = pem::blocks(text).map_err(|why| {
        Failure::BadRequest(format!("failed to parse provided private key: {why}"))
    })?;
    let mut key = None;
    for block in blocks {
        if key.is_none() {
            key = PrivateKey::import(&block.der).await?;
        }
    }
    let key = key.ok_or_else(|| Failure::bad("failed to parse provided private key"))?;
    if key.public()? != x509::certificate(&der)?.public_key().raw {
        return Err(Failure::listed(
            "provided private key does not match certificate's public key",
        ));
    }
    finish(cx, (serial, der)).await
}

//! Revokes certificates, and keeps the records from which CRLs are built.
//!
//! A revocation writes a few small values and raises the issuer's CRL number. The CRL itself is built when a client requests it.
//!
//! Invariant: the revocation times of one issuer only grow, whatever the clocks of the nodes say.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Kept, Lease, pem, store::nothing};

use crate::{
    authorities::{Issuer, Register},
    certs,
    config::CrlSettings,
    keys::PrivateKey,
    time,
    x509::{self, Revoked},
};

/// That a certificate is revoked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Revocation {
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// The list that it is in.
    pub(crate) crl: String,
}

impl Kept for Revocation {
    const FOLDER: &str = "revoked";
}

/// What is known of the lists of an issuer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct List {
    /// Grows with every revocation, and whenever a list is made anew.
    pub(crate) number: u64,
    /// When it last grew, in milliseconds since the Unix epoch.
    pub(crate) changed_at: u64,
    /// Number of the complete list.
    pub(crate) complete: u64,
    /// What it holds was revoked by then.
    pub(crate) complete_at: u64,
}

impl Kept for List {
    const FOLDER: &str = "crl";
}

impl List {
    fn grow(&mut self, now_ms: u64) {
        self.number += 1;
        self.changed_at = now_ms.max(self.changed_at + 1);
    }

    fn complete(&mut self) {
        self.complete = self.number;
        self.complete_at = self.changed_at;
    }
}

/// A revocation since the last complete CRL, so that a delta is built without listing all. It is stored under the CRL and its position in
/// the delta, and the next delta overwrites it.
#[derive(Serialize, Deserialize)]
struct DeltaEntry {
    serial: String,
    /// Milliseconds since the Unix epoch.
    at: u64,
}

impl Kept for DeltaEntry {
    const FOLDER: &str = "crl-delta";
}

/// The names of the values here say everything: serial number, comma, time.
fn entries(crl: &str) -> String {
    ["listed/", crl].concat()
}

/// Has the complete list of an issuer made anew.
pub(crate) async fn renew(cx: Cx<'_>, crl: &str) -> Result<(), Failure> {
    let mut list = cx.store.get::<List>(crl).await?.unwrap_or_default();
    list.grow(cx.request.now_ms);
    list.complete();
    cx.store.put(crl, &list)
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
    Ok(
        answer
            .warn("requested rebuild of delta CRL when delta CRL is not enabled; this is a no-op"),
    )
}

/// The revocations on `crl` within `times`, in milliseconds since the Unix epoch.
pub(crate) async fn between(
    cx: Cx<'_>,
    crl: &str,
    times: RangeInclusive<u64>,
) -> Result<Vec<Revoked>, Failure> {
    let names = cx.store.list(&entries(crl)).await?;
    let all = names.iter().filter_map(|name| {
        let (serial, at) = name.split_once(',')?;
        crl_entry(serial, at.parse().ok().filter(|at| times.contains(at))?)
    });
    let mut all: Vec<_> = all.collect();
    all.sort_unstable_by_key(|one| one.at);
    Ok(all)
}

/// The revocations on `crl` since its last complete version.
pub(crate) async fn since_complete(
    cx: Cx<'_>,
    crl: &str,
    list: &List,
) -> Result<Vec<Revoked>, Failure> {
    let times = list.complete_at.saturating_add(1)..=list.changed_at;
    let mut all = Vec::new();
    for position in 1..=list.number.saturating_sub(list.complete) {
        match cx
            .store
            .get::<DeltaEntry>(&format!("{crl}/{position}"))
            .await?
        {
            Some(entry) if times.contains(&entry.at) => {
                all.extend(crl_entry(&entry.serial, entry.at))
            }
            // Revoked at feature level 1.
            Some(_) | None => return between(cx, crl, times).await,
        }
    }
    Ok(all)
}

fn crl_entry(serial: &str, at: u64) -> Option<Revoked> {
    Some(Revoked {
        serial: hex::decode(serial.replace(':', "")).ok()?,
        at: time::seconds(at),
        extensions: Vec::new(),
    })
}

/// Revokes a certificate that one of the issuers has signed. Doing it again changes nothing.
pub(crate) async fn revoke(cx: Cx<'_>, serial: &str, der: &[u8]) -> Result<Revocation, Failure> {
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
                "adding issuer (id: {id}) to its own CRL is not allowed"
            )));
        }
        if crl.is_none() && x509::is_signed_by(&certificate, &x509::certificate(&own)?) {
            crl = Some(issuer.crl);
        }
    }
    let crl = crl.ok_or_else(|| {
        Failure::bad("unable to verify signature on presented cert from any present issuer in this mount; certificates from previous CAs will need to have their issuing CA and key re-imported if revocation is necessary")
    })?;
    add(cx, serial, &crl).await
}

/// Adds a serial number to a list, whoever it belongs to.
pub(crate) async fn add(cx: Cx<'_>, serial: &str, crl: &str) -> Result<Revocation, Failure> {
    let settings = CrlSettings::load(cx).await?;
    let mut list = cx.store.get::<List>(crl).await?.unwrap_or_default();
    list.grow(cx.request.now_ms);
    if !settings.auto_rebuild {
        list.complete();
    }
    cx.store.put(crl, &list)?;
    let at = list.changed_at;
    let name = format!("{}/{serial},{at}", entries(crl));
    cx.store.write(name, Some(nothing()), false);
    if settings.auto_rebuild && cx.store.feature_level() >= Feature::VaultSettings.level() {
        let position = list.number.saturating_sub(list.complete);
        let serial = serial.to_owned();
        cx.store
            .put(&format!("{crl}/{position}"), &DeltaEntry { serial, at })?;
    }
    let crl = crl.to_owned();
    let revocation = Revocation { at, crl };
    cx.store.put(serial, &revocation)?;
    Ok(revocation)
}

/// Whether a certificate is revoked, without making that a condition of the request.
pub(crate) async fn glance(cx: Cx<'_>, serial: &str) -> Result<bool, Failure> {
    let path = format!("{}/{serial}", Revocation::FOLDER);
    Ok(cx.store.glance(&path, false).await?.is_some())
}

/// Forgets that a certificate was revoked, once it has ended.
pub(crate) fn forget(cx: Cx<'_>, serial: &str, known: &Revocation) {
    cx.store.remove::<Revocation>(serial);
    let name = format!("{}/{serial},{}", entries(&known.crl), known.at);
    cx.store.write(name, None, false);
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
    let Some(der) = certs::find(cx, &leased.serial_number).await? else {
        return Ok(());
    };
    if has_expired(cx, &der)? {
        return Ok(());
    }
    match revoke(cx, &leased.serial_number, &der).await {
        // Its issuer was deleted: there is no list to put it in, however often this is tried.
        Ok(_) | Err(Failure::BadRequest(_)) => Ok(()),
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
        ("", "") => Err(Failure::bad(
            "The serial number or certificate to revoke must be provided.",
        )),
        ("", pem) => {
            let der = x509::certificate_of(pem)
                .ok_or_else(|| Failure::bad("failed to parse certificate: invalid PEM"))?;
            let serial = x509::serial_of(&x509::certificate(&der)?);
            Ok((serial, der))
        }
        (serial, "") => {
            let serial = certs::normal(serial);
            let der = certs::find(cx, &serial).await?.ok_or_else(|| {
                Failure::BadRequest(format!("certificate with serial {serial} not found."))
            })?;
            Ok((serial, der))
        }
        _ => Err(Failure::bad(
            "Must provide either the certificate or the serial to revoke; not both.",
        )),
    }
}

async fn finish(cx: Cx<'_>, (serial, der): (String, Vec<u8>)) -> Result<Answer, Failure> {
    let settings = CrlSettings::load(cx).await?;
    let is_new = !cx.store.contains::<Revocation>(&serial).await?;
    if is_new && has_expired(cx, &der)? && !settings.allow_expired_cert_revocation {
        return Ok(Answer::default().warn(format!(
            "certificate with serial {serial} already expired; refusing to add to CRL"
        )));
    }
    let revocation = revoke(cx, &serial, &der).await?;
    if certs::find(cx, &serial).await?.is_none() {
        // So that it can be looked at.
        certs::keep(cx, &serial, &der, x509::not_after(&der)?);
    }
    if settings.size_limit().is_some() && !settings.auto_rebuild && !settings.disable {
        let size = cx.store.list(&entries(&revocation.crl)).await?.len() + usize::from(is_new);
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
        return Err(Failure::bad(
            "Must have private key to revoke via the /revoke-with-key path.",
        ));
    }
    let (serial, der) = meant(cx, &ask.serial_number, &ask.certificate).await?;
    let blocks = pem::blocks(text).map_err(|why| {
        Failure::BadRequest(format!("failed to parse provided private key: {why}"))
    })?;
    let key = blocks.iter().find_map(|block| PrivateKey::read(&block.der));
    let key = key.ok_or_else(|| Failure::bad("failed to parse provided private key"))?;
    if key.public()? != x509::certificate(&der)?.public_key().raw {
        return Err(Failure::listed(
            "provided private key does not match certificate's public key",
        ));
    }
    finish(cx, (serial, der)).await
}

//! Revokes certificates and builds revocation lists.
//!
//! Nothing is made when a certificate is revoked but three small values. A list is made when a client asks for it and then remembered by the
//! node, under a number that every revocation raises: so it is made once on each node for each number, however often it is read.
//!
//! Invariants
//! - A list follows from what is stored: every node gives the same one, with its own signature at most.
//! - A complete list holds what was revoked up to its time; the delta beside it holds the rest.
//! - Times of revocations of one issuer only grow, whatever the clocks of the nodes say.

use std::sync::{Arc, Mutex, PoisonError};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept, Lease, Raw, store::nothing};

use crate::{
    asn1,
    authorities::{Issuer, Register, Signer, private_key},
    certs,
    config::{CrlSettings, seconds},
    issue::issuer_in_path,
    keys::PrivateKey,
    time,
    x509::{self, Crl, Revoked},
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
struct List {
    /// Grows with every revocation, and whenever a list is made anew.
    number: u64,
    /// When it last grew, in milliseconds since the Unix epoch.
    changed_at: u64,
    /// Number of the complete list.
    complete: u64,
    /// What it holds was revoked by then.
    complete_at: u64,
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

/// So many seconds after a time in milliseconds; an operator may have said very many.
fn after(ms: u64, seconds: u64) -> u64 {
    ms.saturating_add(seconds.saturating_mul(1000))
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

/// What [`rotate`] says.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Rotated {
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

/// Which list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Complete,
    Delta,
}

/// Lists that this node has made, newest last. They are public.
static MADE: Mutex<Vec<(String, Arc<Vec<u8>>)>> = Mutex::new(Vec::new());
/// Lists that are remembered.
const MOST: usize = 64;
/// Bytes that they may take together.
const MOST_BYTES: usize = 64 << 20;

fn remembered(name: &str) -> Option<Arc<Vec<u8>>> {
    let made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
    let found = made.iter().find(|(known, _)| known == name);
    found.map(|(_, der)| Arc::clone(der))
}

fn remember(name: String, der: &Arc<Vec<u8>>) {
    let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
    made.push((name, Arc::clone(der)));
    while made.len() > MOST
        || (made.len() > 1 && made.iter().map(|(_, der)| der.len()).sum::<usize>() > MOST_BYTES)
    {
        made.remove(0);
    }
}

/// The list of the issuer that `reference` means, in DER.
pub(crate) async fn list(
    cx: Cx<'_>,
    reference: &str,
    which: Which,
) -> Result<Arc<Vec<u8>>, Failure> {
    let register = Register::load(cx).await?;
    let issuer = cx.store.need::<Issuer>(register.issuer(reference)?).await?;
    let settings = CrlSettings::load(cx).await?;
    let crl = &issuer.crl.clone();
    let mut list = cx.store.get::<List>(crl).await?.unwrap_or_default();
    let expiry = seconds(&settings.expiry);
    let grace = seconds(&settings.auto_rebuild_grace_period).min(expiry / 2);
    if cx.request.now_ms >= after(list.complete_at, expiry - grace) {
        renew(cx, crl).await?;
        list = cx.store.need::<List>(crl).await?;
    }
    let List {
        number, changed_at, ..
    } = list;
    let accessor = cx.request.mount.accessor;
    let name = format!("{accessor}/{crl}/{number}/{changed_at}/{which:?}");
    if let Some(der) = remembered(&name) {
        return Ok(der);
    }
    let signer = signing_issuer(cx, &register, issuer).await?;
    let revoked = match (settings.disable, which) {
        (true, _) => Vec::new(),
        (false, Which::Complete) => revoked(cx, crl, |at| at <= list.complete_at).await?,
        (false, Which::Delta) => revoked(cx, crl, |at| at > list.complete_at).await?,
    };
    let der = Arc::new(make(&list, which, expiry, &signer, &revoked).await?);
    remember(name, &der);
    Ok(der)
}

/// Issuers with the same name and key sign the same list: one of them may.
async fn signing_issuer(
    cx: Cx<'_>,
    register: &Register,
    issuer: Issuer,
) -> Result<Signer, Failure> {
    let mut found = Some(issuer.clone()).filter(can_sign);
    for id in register.issuers.keys() {
        if found.is_some() {
            break;
        }
        let other = cx.store.get::<Issuer>(id).await?;
        found = other.filter(|other| other.crl == issuer.crl && can_sign(other));
    }
    let issuer = found.ok_or_else(|| {
        Failure::bad("no issuer with this name and key may sign CRLs, or its key is elsewhere")
    })?;
    Ok(Signer {
        id: String::new(),
        der: issuer.der()?,
        key: private_key(cx, &issuer.key_id).await?,
        issuer,
    })
}

fn can_sign(issuer: &Issuer) -> bool {
    issuer.may("crl-signing") && !issuer.key_id.is_empty()
}

async fn revoked(
    cx: Cx<'_>,
    crl: &str,
    belongs: impl Fn(u64) -> bool,
) -> Result<Vec<Revoked>, Failure> {
    let names = cx.store.list(&entries(crl)).await?;
    let mut all: Vec<_> = names
        .iter()
        .filter_map(|name| {
            let (serial, at) = name.split_once(',')?;
            let at = at.parse().ok().filter(|at| belongs(*at))?;
            Some(Revoked {
                serial: hex::decode(serial.replace(':', "")).ok()?,
                at: time::seconds(at),
                extensions: Vec::new(),
            })
        })
        .collect();
    all.sort_unstable_by_key(|one| one.at);
    Ok(all)
}

async fn make(
    list: &List,
    which: Which,
    expiry: u64,
    signer: &Signer,
    revoked: &[Revoked],
) -> Result<Vec<u8>, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let mut extensions = vec![asn1::authority_key_id(&x509::subject_key_id(&issuer))];
    let (number, at) = match which {
        Which::Complete => (list.complete, list.complete_at),
        Which::Delta => (list.number, list.changed_at),
    };
    extensions.push(x509::number(asn1::CRL_NUMBER, false, number));
    if which == Which::Delta {
        extensions.push(x509::number(asn1::DELTA_CRL, true, list.complete));
    }
    let crl = Crl {
        issuer: issuer.subject().as_raw(),
        this_update: time::seconds(at),
        // A delta is of no use without its complete list.
        next_update: time::seconds(after(list.complete_at, expiry)),
        revoked,
        extensions: &extensions,
    };
    crl.signed(&signer.key, signer.revocation_scheme()).await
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
    let crl = crl.to_owned();
    let revocation = Revocation { at, crl };
    cx.store.put(serial, &revocation)?;
    Ok(revocation)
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
            "with generate_lease a certificate cannot outlast the mount's max_lease_ttl: ask for a shorter one, or tune the mount",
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
    let end = x509::certificate(der)?.validity().not_after.timestamp();
    Ok(end < time::seconds(cx.request.now_ms) + 2)
}

/// `revoke`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Revoke {
    /// Of a certificate that is stored here.
    serial_number: String,
    /// A certificate that is not, in PEM.
    certificate: String,
}

/// `revoke-with-key`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RevokeWithKey {
    /// Of a certificate that is stored here.
    serial_number: String,
    /// A certificate that is not, in PEM.
    certificate: String,
    /// The certificate's private key, in PEM: who has it may revoke.
    private_key: strongroom_kit::Secret,
}

/// What became of it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Outcome {
    /// Seconds since the Unix epoch.
    revocation_time: i64,
    /// The same as a time.
    revocation_time_rfc3339: String,
    /// `revoked`.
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
    if has_expired(cx, &der)?
        && cx.store.get::<Revocation>(&serial).await?.is_none()
        && !CrlSettings::load(cx).await?.allow_expired_cert_revocation
    {
        return Ok(Answer::default().warn(format!(
            "certificate with serial {serial} already expired; refusing to add to CRL"
        )));
    }
    let revocation = revoke(cx, &serial, &der).await?;
    if certs::find(cx, &serial).await?.is_none() {
        // So that it can be looked at.
        certs::keep(cx, &serial, &der);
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
    let blocks = x509::blocks(text).unwrap_or_default();
    let key = blocks.iter().find_map(|(_, der)| PrivateKey::read(der));
    let key = key.ok_or_else(|| Failure::bad("failed to parse provided private key"))?;
    if key.public()? != x509::certificate(&der)?.public_key().raw {
        return Err(Failure::listed(
            "provided private key does not match certificate's public key",
        ));
    }
    finish(cx, (serial, der)).await
}

/// The issuer that a path is about, and whether it wants a delta.
fn asked(cx: Cx<'_>) -> (&str, Which) {
    let inside = cx.request.path;
    let is_delta = inside.contains("crl/delta");
    (
        issuer_in_path(cx).unwrap_or_default(),
        if is_delta {
            Which::Delta
        } else {
            Which::Complete
        },
    )
}

/// The list as anybody can fetch it. Nothing, where there is no issuer yet.
async fn fetched(cx: Cx<'_>) -> Result<Arc<Vec<u8>>, Failure> {
    let (reference, which) = asked(cx);
    if reference.is_empty() && Register::load(cx).await?.default_issuer.is_empty() {
        return Ok(Arc::default());
    }
    list(cx, reference, which).await
}

/// DER.
pub(crate) async fn der(cx: Cx<'_>, (): ()) -> Result<Raw, Failure> {
    Ok(Raw("application/pkix-crl", fetched(cx).await?.to_vec()))
}

/// PEM.
pub(crate) async fn pem(cx: Cx<'_>, (): ()) -> Result<Raw, Failure> {
    let der = fetched(cx).await?;
    let text = match der.as_slice() {
        [] => String::new(),
        der => x509::pem("X509 CRL", der),
    };
    Ok(Raw("application/x-pem-file", text.into_bytes()))
}

/// In JSON.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Listed {
    /// PEM.
    crl: String,
}

/// The list of one issuer.
pub(crate) async fn json(cx: Cx<'_>, (): ()) -> Result<Data<Listed>, Failure> {
    let (reference, which) = asked(cx);
    let der = list(cx, reference, which).await?;
    Ok(Data(Listed {
        crl: x509::pem("X509 CRL", &der),
    }))
}

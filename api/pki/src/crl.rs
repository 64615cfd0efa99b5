//! Builds and serves an issuer's complete and delta CRLs.
//!
//! Invariants
//! - A CRL follows from what is stored: every node builds the same one, apart from its signature.
//! - A complete CRL holds what was revoked up to its time; the delta holds the rest.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Answer, Cx, Failure, Raw, Reply as _};

use crate::{
    asn1::{self, Extension},
    authorities::{Issuer, Register, Signer, private_key},
    config::{CrlSettings, seconds, urls_of},
    crl_cache::{self, Built, Version},
    issue::issuer_in_path,
    revocation::{self, List},
    time,
    x509::{self, Crl},
};

/// Which of an issuer's CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Complete,
    Delta,
}

/// A signed CRL.
#[derive(Default)]
pub(crate) struct Current {
    pub(crate) der: Arc<Vec<u8>>,
    /// `thisUpdate`, in seconds since the Unix epoch.
    this_update: i64,
}

/// The CRL of the issuer that `reference` names.
pub(crate) async fn current(cx: Cx<'_>, reference: &str, which: Which) -> Result<Current, Failure> {
    let register = Register::load(cx).await?;
    let id = register.issuer(reference)?;
    let crl = &cx.store.need::<Issuer>(id).await?.crl;
    let settings = CrlSettings::load(cx).await?;
    let mut list = cx.store.get::<List>(crl).await?.unwrap_or_default();
    let expiry = seconds(&settings.expiry);
    let grace = seconds(&settings.auto_rebuild_grace_period).min(expiry / 2);
    let is_due = cx.request.now_ms >= after(list.complete_at, expiry - grace);
    if is_due {
        revocation::renew(cx, crl).await?;
        list = cx.store.need::<List>(crl).await?;
    }
    let (number, at) = number_and_time(&list, which);
    let version = Version {
        number,
        at,
        is_committed: !is_due,
    };
    let name = format!("{}/{crl}/{which:?}", cx.request.mount.accessor);
    let build = async {
        let signer = signing_issuer(cx, &register, id, crl).await?;
        build(cx, &signer, &settings, &list, which).await
    };
    Ok(Current {
        der: crl_cache::get(&name, version, Box::pin(build)).await?,
        this_update: time::seconds(at),
    })
}

fn number_and_time(list: &List, which: Which) -> (u64, u64) {
    match which {
        Which::Complete => (list.complete, list.complete_at),
        Which::Delta => (list.number, list.changed_at),
    }
}

/// So many seconds after a time in milliseconds.
fn after(ms: u64, seconds: u64) -> u64 {
    ms.saturating_add(seconds.saturating_mul(1000))
}

/// Issuers with the same subject and key share a CRL, and any of them may sign it.
async fn signing_issuer(
    cx: Cx<'_>,
    register: &Register,
    preferred: &str,
    crl: &str,
) -> Result<Signer, Failure> {
    let mut ids = vec![preferred];
    ids.extend(register.issuers.keys().map(String::as_str));
    for id in ids {
        if let Some(issuer) = cx.store.get::<Issuer>(id).await?
            && issuer.crl == crl
            && issuer.may("crl-signing")
            && !issuer.key_id.is_empty()
        {
            return Ok(Signer {
                id: id.to_owned(),
                der: issuer.der()?,
                key: private_key(cx, &issuer.key_id).await?,
                issuer,
            });
        }
    }
    Err(Failure::bad(
        "cannot sign the CRL: no issuer with this subject and key has both the crl-signing usage and its private key in this mount",
    ))
}

async fn build(
    cx: Cx<'_>,
    signer: &Signer,
    settings: &CrlSettings,
    list: &List,
    which: Which,
) -> Result<Built, Failure> {
    let crl = &signer.issuer.crl;
    let revoked = match (settings.disable, which) {
        (true, _) => Vec::new(),
        (false, Which::Complete) => revocation::between(cx, crl, 0..=list.complete_at).await?,
        (false, Which::Delta) => revocation::since_complete(cx, crl, list).await?,
    };
    if let Err(too_large) = settings.check_size(revoked.len()) {
        return Ok(Err(too_large));
    }
    let issuer = x509::certificate(&signer.der)?;
    let (number, at) = number_and_time(list, which);
    let base = (which == Which::Delta).then_some(list.complete);
    let mut extensions = standard_extensions(signer, number, base)?;
    if which == Which::Complete && settings.enable_delta {
        extensions.extend(freshest_crl(cx, signer).await?);
    }
    let crl = Crl {
        issuer: issuer.subject().as_raw(),
        this_update: time::seconds(at),
        // A delta is of no use without its complete CRL.
        next_update: time::seconds(after(list.complete_at, seconds(&settings.expiry))),
        revoked: &revoked,
        extensions: &extensions,
    };
    let der = crl.signed(&signer.key, signer.revocation_scheme()).await?;
    Ok(Ok(Arc::new(der)))
}

/// The extensions of every CRL. A delta has the number of its complete CRL as `base`.
pub(crate) fn standard_extensions(
    signer: &Signer,
    number: u64,
    base: Option<u64>,
) -> Result<Vec<Extension>, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let mut extensions = vec![
        asn1::authority_key_id(&x509::subject_key_id(&issuer)),
        x509::number(asn1::CRL_NUMBER, false, number),
    ];
    extensions.extend(base.map(|base| x509::number(asn1::DELTA_CRL, true, base)));
    Ok(extensions)
}

async fn freshest_crl(cx: Cx<'_>, signer: &Signer) -> Result<Option<Extension>, Failure> {
    let urls = match urls_of(cx, &signer.id, &signer.issuer).await {
        Ok(urls) => urls.delta_crl_distribution_points,
        // A URL template that cannot be filled in stops issuance. It must not stop revocation.
        Err(Failure::BadRequest(_)) => Vec::new(),
        Err(other) => return Err(other),
    };
    Ok((!urls.is_empty()).then(|| asn1::crl_points(asn1::FRESHEST_CRL, &urls)))
}

/// The CRL that the request's path names.
async fn requested(cx: Cx<'_>) -> Result<Current, Failure> {
    let reference = issuer_in_path(cx).unwrap_or_default();
    if reference.is_empty() && Register::load(cx).await?.default_issuer.is_empty() {
        return Ok(Current::default());
    }
    let is_delta = cx.request.path.contains("crl/delta");
    let which = if is_delta {
        Which::Delta
    } else {
        Which::Complete
    };
    current(cx, reference, which).await
}

impl Current {
    /// Adds `Last-Modified`, against which the API evaluates `If-Modified-Since`. It is the end of the second of `thisUpdate`, and is sent
    /// only after that: a second revocation within the same second must not look unmodified.
    fn dated(&self, cx: Cx<'_>, mut answer: Answer) -> Answer {
        let modified = self.this_update.saturating_add(1);
        if !self.der.is_empty() && modified <= time::seconds(cx.request.now_ms) {
            answer
                .headers
                .extend(time::http(modified).map(|date| ("last-modified", date)));
        }
        answer
    }
}

/// The CRL in DER; empty if the mount has no issuer yet.
pub(crate) async fn der(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let crl = requested(cx).await?;
    Ok(crl.dated(cx, Raw("application/pkix-crl", crl.der.to_vec()).answer()?))
}

/// The CRL in PEM; empty if the mount has no issuer yet.
pub(crate) async fn pem(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let crl = requested(cx).await?;
    let text = match crl.der.as_slice() {
        [] => String::new(),
        der => x509::pem("X509 CRL", der),
    };
    Ok(crl.dated(
        cx,
        Raw("application/x-pem-file", text.into_bytes()).answer()?,
    ))
}

/// A CRL in a JSON response.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CrlResponse {
    /// CRL in PEM format, unless another format was requested.
    pub(crate) crl: String,
}

/// The CRL of one issuer in JSON.
pub(crate) async fn json(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let crl = requested(cx).await?;
    let response = CrlResponse {
        crl: x509::pem("X509 CRL", &crl.der),
    };
    Ok(crl.dated(cx, Answer::of(&response)?))
}

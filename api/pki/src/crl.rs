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
    authorities::{Issuer, Register, Signer, issuer_in_path, private_key, urls_of},
    crl_cache::{self, Built, Guard, SignedCrl, Version},
    crl_entries::{Entries, Span},
    crl_log::List,
    heavy,
    settings::{CrlSettings, seconds},
    time,
    x509::{self, Crl},
};

/// Which of an issuer's CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Complete,
    Delta,
}

/// What is stored about a CRL, apart from its entries.
struct State {
    list: List,
    settings: CrlSettings,
    version: Version,
    span: Span,
}

impl State {
    /// Reads it, and renews the complete CRL if that is about to expire.
    async fn read(cx: Cx<'_>, crl: &str, which: Which) -> Result<Self, Failure> {
        let (mut list, settings) = list_and_settings(cx, crl).await?;
        let expiry = seconds(&settings.expiry);
        let grace = seconds(&settings.auto_rebuild_grace_period).min(expiry / 2);
        let is_due = cx.request.now_ms >= after(list.complete_at, expiry - grace);
        // The entries are those of committed positions: this request's renewal may fail.
        let base = if is_due { list.latest() } else { list.base() };
        let (since, until) = match which {
            Which::Complete => (None, base),
            Which::Delta => (Some(base), list.latest()),
        };
        let stored = list.size;
        if is_due {
            list = list.renewed(cx, crl)?;
        }
        let version = Version {
            position: match which {
                Which::Complete => list.base(),
                Which::Delta => list.latest(),
            },
            is_committed: !is_due,
        };
        Ok(Self {
            list,
            settings,
            version,
            span: Span {
                since,
                until,
                stored,
            },
        })
    }
}

/// Reads both as of one moment: a CRL number must never be signed with the settings of another.
async fn list_and_settings(cx: Cx<'_>, crl: &str) -> Result<(List, CrlSettings), Failure> {
    const ATTEMPTS: usize = 4;
    for _ in 0..ATTEMPTS {
        let before = CrlSettings::load(cx).await?;
        let list = List::load(cx, crl).await?;
        let settings = CrlSettings::load(cx).await?;
        if settings == before {
            return Ok((list, settings));
        }
    }
    Err(Failure::Overtaken)
}

/// The CRL of the issuer that `reference` names.
pub(crate) async fn current(cx: Cx<'_>, reference: &str, which: Which) -> Built {
    let register = Register::load(cx).await?;
    let id = register.issuer(reference)?;
    let crl = &cx.store.need::<Issuer>(id).await?.crl;
    let mut state = State::read(cx, crl, which).await?;
    let name = format!("{}/{crl}/{which:?}", cx.request.mount.accessor);
    let mut cache = crl_cache::lock(name).await;
    if state.version.is_committed && cache.find(&state.version).is_none() {
        // The newest version also serves all requests that are waiting.
        state = State::read(cx, crl, which).await?;
    }
    if let Some(built) = cache.find(&state.version) {
        return built;
    }
    let signer = Box::pin(signing_issuer(cx, &register, id, crl)).await?;
    let built = Box::pin(build(cx, &signer, &state, which, &mut cache)).await?;
    cache.keep(state.version, built.clone());
    built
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

/// An outer error is not cached.
async fn build(
    cx: Cx<'_>,
    signer: &Signer,
    state: &State,
    which: Which,
    cache: &mut Guard,
) -> Result<Built, Failure> {
    let State {
        list,
        settings,
        version,
        span,
    } = state;
    let mut entries = Arc::<Entries>::default();
    if !settings.disable {
        entries = Entries::load(cx, &signer.issuer.crl, span, cache.entries()).await?;
        cache.keep_entries(Arc::clone(&entries));
    }
    if let Err(too_large) = settings.check_size(entries.count()) {
        return Ok(Err(too_large));
    }
    let (base, modified) = match which {
        Which::Complete => (None, list.base_modified()),
        Which::Delta => (Some(list.base().number), list.latest_modified()),
    };
    let mut extensions = standard_extensions(signer, version.position.number, base)?;
    if which == Which::Complete && settings.enable_delta {
        extensions.extend(freshest_crl(cx, signer).await?);
    }
    let crl = Crl {
        issuer: x509::certificate(&signer.der)?.subject().as_raw().to_vec(),
        this_update: time::seconds(version.position.at),
        // A delta is of no use without its complete CRL.
        next_update: time::seconds(after(list.complete_at, seconds(&settings.expiry))),
        extensions,
    };
    let scheme = signer.revocation_scheme();
    let is_heavy = entries.der().len() >= heavy::LARGE_BYTES;
    let unsigned = heavy::run_if(is_heavy, move || crl.unsigned(scheme, entries.der())).await?;
    let der = signer
        .key
        .signed_in::<{ heavy::CRL_QUEUE }>(scheme, unsigned)
        .await?;
    Ok(Ok(Arc::new(SignedCrl::new(der, modified))))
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
async fn requested(cx: Cx<'_>) -> Built {
    let reference = issuer_in_path(cx).unwrap_or_default();
    if reference.is_empty() && Register::load(cx).await?.default_issuer.is_empty() {
        return Ok(Arc::default());
    }
    let is_delta = cx.request.path.contains("crl/delta");
    let which = if is_delta {
        Which::Delta
    } else {
        Which::Complete
    };
    current(cx, reference, which).await
}

/// Adds `Last-Modified`, against which the API evaluates `If-Modified-Since`. A CRL that changes more than once in a second takes dates in
/// the future, and those are not sent before they have come.
fn dated(cx: Cx<'_>, crl: &SignedCrl, mut answer: Answer) -> Answer {
    if !crl.der.is_empty() && crl.modified <= time::seconds(cx.request.now_ms) {
        let date = time::http(crl.modified);
        answer
            .headers
            .extend(date.map(|date| ("last-modified", date)));
    }
    answer
}

/// The CRL in DER; empty if the mount has no issuer yet.
pub(crate) async fn der(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let crl = requested(cx).await?;
    Ok(dated(
        cx,
        &crl,
        Raw("application/pkix-crl", crl.der.clone()).answer()?,
    ))
}

/// The CRL in PEM; empty if the mount has no issuer yet.
pub(crate) async fn pem(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let crl = requested(cx).await?;
    let text = if crl.der.is_empty() {
        ""
    } else {
        crl.pem().await?
    };
    let body = Raw("application/x-pem-file", text.as_bytes().to_vec());
    Ok(dated(cx, &crl, body.answer()?))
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
        crl: crl.pem().await?.to_owned(),
    };
    Ok(dated(cx, &crl, Answer::of(&response)?))
}

//! Asks whether a certificate was revoked: OCSP, RFC 6960.
//!
//! Invariants
//! - An answer counts if the certificate's issuer has signed it, or a responder that the issuer, or the operator, lets sign such answers;
//!   and while its time lasts.
//! - Only servers are asked that the operator has named, or a certificate that a role trusts.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, UnparsedPublicKey};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use strongroom_kit::{
    memory::{Ages, Memory},
    remote::{self, Call, CallError, Retry, Trust},
};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
};

use self::message::{Response, Status, certificate_id, request};

mod message;

/// Seconds that clocks may differ.
const SKEW: u64 = 300;
const AGES: Ages = Ages {
    fresh: Duration::from_secs(5 * 60),
    usable: Duration::from_secs(5 * 60),
};
/// For a second query after a response that is not valid, or says "unknown": at most one a second for each certificate.
const RETRY: Ages = Ages {
    fresh: Duration::from_secs(1),
    usable: Duration::from_secs(1),
};
/// For all attempts at one server, whatever `ocsp_max_retries` says.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
static ANSWERS: LazyLock<Memory<Vec<u8>, CallError>> = LazyLock::new(|| Memory::new(1_000));

/// id-kp-OCSPSigning, 1.3.6.1.5.5.7.3.9.
const SIGNS_ANSWERS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 9];
/// id-ad-ocsp, 1.3.6.1.5.5.7.48.1.
const SERVER: &str = "1.3.6.1.5.5.7.48.1";
/// sha1WithRSAEncryption, 1.2.840.113549.1.1.5, which many responders still sign with.
const SHA1_WITH_RSA: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5];

/// What a role says about OCSP.
pub(super) struct Wanted<'a> {
    /// Instead of those that certificates name.
    pub(super) servers: &'a [String],
    /// Who may sign answers besides the issuer.
    pub(super) signers: Vec<CertificateDer<'static>>,
    /// All servers must say that it is good.
    pub(super) all: bool,
    /// Admits a client if the servers are unreachable or do not know its certificate.
    pub(super) fail_open: bool,
    /// Seconds since a response's `thisUpdate`, at most; 0: no limit.
    pub(super) max_age: u64,
    /// How often a query to an unavailable server is repeated.
    pub(super) retries: u64,
}

/// Why a certificate is neither good nor revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OcspError {
    #[error(
        "OCSP needs the certificate's issuer; add it to the role's certificate or ocsp_ca_certificates"
    )]
    NoIssuer,
    #[error("neither the certificate nor the role names an OCSP server")]
    NoServer,
    #[error("an OCSP response is malformed, not signed for the issuer, or too old")]
    Invalid,
    #[error("no OCSP server knows the status of the certificate")]
    Unknown,
    #[error("an OCSP server is unavailable")]
    Unavailable,
}

/// What `answer` says of the certificate with this id, and its `thisUpdate`. `None`: nothing that counts.
fn dated_status(
    answer: &[u8],
    id: &[u8],
    issuer: &CertificateDer<'_>,
    signers: &[CertificateDer<'_>],
    now: u64,
) -> Option<(Status, u64)> {
    let Response::Successful(signed) = message::response(answer)? else {
        return None;
    };
    let is_genuine = std::iter::once(issuer).chain(signers).any(|authority| {
        signs(authority, &signed)
            || signed.certificates.iter().any(|signer| {
                may_sign(&signer.as_slice().into(), authority, now) && signs(signer, &signed)
            })
    });
    if !is_genuine {
        return None;
    }
    let mut singles = message::singles(&signed.data)?.into_iter();
    let single = singles.find(|single| single.id == id)?;
    let since = single.this_update;
    let until = single.next_update.unwrap_or(since + 86_400);
    let is_current = since <= now + SKEW && now <= until.saturating_add(SKEW);
    is_current.then_some((single.status, since))
}

/// Whether the key of the certificate `signer` has signed `response`.
fn signs(signer: &[u8], response: &message::Signed) -> bool {
    let Ok((_, signer)) = x509_parser::parse_x509_certificate(signer) else {
        return false;
    };
    let (data, signature) = (&response.data, &response.signature);
    if response.algorithm.starts_with(SHA1_WITH_RSA) {
        let key = &signer.public_key().subject_public_key.data;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, key);
        return key.verify(data, signature).is_ok();
    }
    let info = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&info).is_ok_and(|key| {
        let known = ALL_VERIFICATION_ALGS.iter();
        let mut known =
            known.filter(|known| known.signature_alg_id().as_ref() == response.algorithm);
        known.any(|known| key.verify_signature(*known, data, signature).is_ok())
    })
}

/// Whether `authority` lets `signer` sign answers.
fn may_sign(signer: &CertificateDer<'_>, authority: &CertificateDer<'_>, now: u64) -> bool {
    let signer = EndEntityCert::try_from(signer).ok();
    let anchor = webpki::anchor_from_trusted_cert(authority).ok();
    let Some((signer, anchor)) = signer.zip(anchor) else {
        return false;
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    let usage = KeyUsage::required(SIGNS_ANSWERS);
    let anchors = [anchor];
    signer
        .verify_for_usage(ALL_VERIFICATION_ALGS, &anchors, &[], now, usage, None, None)
        .is_ok()
}

/// Servers that the certificate names.
fn servers(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extensions = certificate.extensions().iter();
    let places = extensions.filter_map(|one| {
        if let ParsedExtension::AuthorityInfoAccess(places) = one.parsed_extension() {
            Some(places.accessdescs.iter())
        } else {
            None
        }
    });
    let places = places.flatten();
    let servers = places.filter(|place| place.access_method.to_id_string() == SERVER);
    let urls = servers.filter_map(|place| {
        if let GeneralName::URI(url) = place.access_location {
            Some(url.to_owned())
        } else {
            None
        }
    });
    urls.collect()
}

fn is_unavailable(response: &remote::Response) -> bool {
    matches!(
        message::response(&response.body),
        Some(Response::Unavailable)
    )
}

/// An error page is an outage, and is never cached as a response.
async fn post(url: &str, id: &[u8], retries: u64) -> Result<Vec<u8>, CallError> {
    let trust = Trust::default();
    let retry = Retry {
        max_retries: u32::try_from(retries).unwrap_or(u32::MAX),
        is_transient: |response| !response.is_success() || is_unavailable(response),
    };
    let call = Call::post(url, &trust, "application/ocsp-request", request(id).into());
    let response = call
        .with("accept", "application/ocsp-response")
        .retrying(retry)
        .send()
        .await?;
    if !response.is_success() {
        return Err(CallError::Broken(format!(
            "the server responds with status {}",
            response.status
        )));
    }
    if is_unavailable(&response) {
        return Err(CallError::Broken(
            "the server responds with tryLater or internalError".to_owned(),
        ));
    }
    Ok(response.body.to_vec())
}

async fn ask(url: &str, id: &[u8], retries: u64, ages: Ages) -> Result<Arc<Vec<u8>>, CallError> {
    let fetch = async {
        let outcome = tokio::time::timeout(QUERY_TIMEOUT, post(url, id, retries)).await;
        outcome.unwrap_or(Err(CallError::Timeout))
    };
    let name = [url, " ", &hex::encode(id)].concat();
    ANSWERS.get(&name, ages, Box::pin(fetch)).await
}

/// Whether the first certificate of `chain`, which goes up to an authority, is good.
///
/// # Errors
/// Nobody says so, nor the opposite.
pub(super) async fn is_good(
    chain: &[Vec<u8>],
    wanted: &Wanted<'_>,
    now: u64,
) -> Result<bool, OcspError> {
    let [own, issuer, ..] = chain else {
        return Err(OcspError::NoIssuer);
    };
    let parse = |der| x509_parser::parse_x509_certificate(der).map_err(|_| OcspError::Unknown);
    let (id, named) = {
        let ((_, own), (_, issuer)) = (parse(own)?, parse(issuer)?);
        (certificate_id(&own, &issuer), servers(&own))
    };
    let issuer = CertificateDer::from(issuer.as_slice());
    let servers = if wanted.servers.is_empty() {
        &named
    } else {
        wanted.servers
    };
    if servers.is_empty() {
        return Err(OcspError::NoServer);
    }
    let (mut good, mut is_invalid, mut unclear) = (0, false, OcspError::Unknown);
    for url in servers {
        match query(url, &id, &issuer, wanted, now).await {
            Ok(Some(Status::Revoked)) => return Ok(false),
            Ok(Some(Status::Good)) if !wanted.all => return Ok(true),
            Ok(Some(Status::Good)) => good += 1,
            Ok(Some(Status::Unknown)) => {}
            Ok(None) => is_invalid = true,
            Err(error) => {
                tracing::warn!(%error, "an OCSP server is unavailable");
                unclear = OcspError::Unavailable;
            }
        }
    }
    if is_invalid {
        Err(OcspError::Invalid)
    } else if good == servers.len() || wanted.fail_open {
        Ok(true)
    } else {
        Err(unclear)
    }
}

/// What one server says. `None`: its response is invalid.
async fn query(
    url: &str,
    id: &[u8],
    issuer: &CertificateDer<'_>,
    wanted: &Wanted<'_>,
    now: u64,
) -> Result<Option<Status>, CallError> {
    let check = |response: &[u8]| {
        if matches!(message::response(response), Some(Response::Unauthorized)) {
            return Some(Status::Unknown);
        }
        let (status, this_update) = dated_status(response, id, issuer, &wanted.signers, now)?;
        let is_recent = wanted.max_age == 0 || now.saturating_sub(this_update) <= wanted.max_age;
        (is_recent || status == Status::Revoked).then_some(status)
    };
    let cached = check(&ask(url, id, wanted.retries, AGES).await?);
    if matches!(cached, Some(Status::Good | Status::Revoked)) {
        return Ok(cached);
    }
    // A cached response may have become too old since it was fetched, and a responder may know the certificate by now.
    Ok(check(&ask(url, id, wanted.retries, RETRY).await?))
}

#[cfg(any(test, feature = "fuzz"))]
pub(super) mod fuzz;
#[cfg(test)]
mod tests;

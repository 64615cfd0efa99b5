//! Checks the revocation status of a certificate with OCSP (RFC 6960).
//!
//! Invariants
//! - A status of good or revoked is accepted only during the response's validity period, and only
//!   if it is signed by the certificate's issuer or by a responder that the issuer or the operator
//!   has authorized. The unsigned error `unauthorized` counts as the status unknown.
//! - Only servers named by the operator, or by a certificate that a role trusts, are queried.
//!
//! A cached response is reused while it is younger than `fresh` and, if a new query fails, while it
//! is younger than `usable`.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, UnparsedPublicKey};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use strongroom_kit::{
    fetch_cache::{CacheMaxAges, FetchCache},
    remote::{self, OutboundError, OutboundRequest, Retry, ServerTrust},
};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
};

use self::message::{ParsedOcspCertStatus, ParsedOcspResponse, certificate_id, encode_request};

mod message;

/// Tolerated difference between this server's clock and a responder's.
const CLOCK_SKEW_SECONDS: u64 = 300;
/// A response is cached for five minutes. An older one is not used, even if the server is
/// unavailable.
const RESPONSE_CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: Duration::from_secs(5 * 60),
    usable: Duration::from_secs(5 * 60),
};
/// For a second query after a response that is not valid, or says "unknown": at most one a second
/// for each certificate.
const REQUERY_CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: Duration::from_secs(1),
    usable: Duration::from_secs(1),
};
/// Time limit for all attempts at one server, regardless of `ocsp_max_retries`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
static RESPONSE_CACHE: LazyLock<FetchCache<Vec<u8>, OutboundError>> =
    LazyLock::new(|| FetchCache::new(1_000));

/// id-kp-OCSPSigning, 1.3.6.1.5.5.7.3.9.
const ID_KP_OCSP_SIGNING: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 9];
/// id-ad-ocsp, 1.3.6.1.5.5.7.48.1.
const ID_AD_OCSP: &str = "1.3.6.1.5.5.7.48.1";
/// sha1WithRSAEncryption, 1.2.840.113549.1.1.5, which many responders still sign with.
const SHA1_WITH_RSA: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5];

/// The OCSP settings of a role.
pub(super) struct OcspCheckOptions<'a> {
    /// Responder URLs to use instead of those in the certificate.
    pub(super) server_overrides: &'a [String],
    /// Certificates that may sign responses, in addition to the issuer.
    pub(super) trusted_signers: Vec<CertificateDer<'static>>,
    /// Requires every server to report the certificate as good, unless `fail_open` is set.
    pub(super) query_all_servers: bool,
    /// Admits a client if the servers are unreachable or do not know its certificate.
    pub(super) fail_open: bool,
    /// Maximum time since a response's `thisUpdate`. 0 means no limit.
    pub(super) max_age_seconds: u64,
    /// Maximum number of retries of a query to an unavailable server.
    pub(super) max_retries: u64,
}

/// Why a certificate is neither good nor revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OcspError {
    #[error(
        "OCSP needs the certificate's issuer; add it to the role's certificate or \
         ocsp_ca_certificates"
    )]
    NoIssuer,
    #[error("neither the certificate nor the role names an OCSP server")]
    NoServer,
    #[error("an OCSP response is malformed, not signed for the issuer, or too old")]
    InvalidResponse,
    #[error("no OCSP server knows the status of the certificate")]
    UnknownStatus,
    #[error("an OCSP server is unavailable")]
    Unavailable,
}

/// Returns the status and `thisUpdate` that `response` gives for `cert_id`, or `None` unless the
/// response is authentic, current and covers that certificate.
fn verify_response(
    response: &[u8],
    cert_id: &[u8],
    issuer: &CertificateDer<'_>,
    signers: &[CertificateDer<'_>],
    now: u64,
) -> Option<(ParsedOcspCertStatus, u64)> {
    let ParsedOcspResponse::Successful(signed) = message::parse_response(response)? else {
        return None;
    };
    let is_authentic = std::iter::once(issuer).chain(signers).any(|ca| {
        has_signed(ca, &signed)
            || signed.certificates.iter().any(|signer| {
                is_authorized_responder(&signer.as_slice().into(), ca, now)
                    && has_signed(signer, &signed)
            })
    });
    if !is_authentic {
        return None;
    }

    let mut single_responses = message::parse_single_responses(&signed.response_data)?.into_iter();
    let single_response =
        single_responses.find(|single_response| single_response.cert_id == cert_id)?;
    let this_update = single_response.this_update;
    // A response without `nextUpdate` is valid for a day.
    let next_update = single_response.next_update.unwrap_or(this_update + 86_400);
    let is_current = this_update <= now + CLOCK_SKEW_SECONDS
        && now <= next_update.saturating_add(CLOCK_SKEW_SECONDS);
    is_current.then_some((single_response.status, this_update))
}

/// Whether the key of the certificate `signer` has signed `response`.
fn has_signed(signer: &[u8], response: &message::ParsedBasicOcspResponse) -> bool {
    let Ok((_, signer)) = x509_parser::parse_x509_certificate(signer) else {
        return false;
    };
    let data = &response.response_data;
    let signature = &response.signature;
    if response.algorithm.starts_with(SHA1_WITH_RSA) {
        let key = &signer.public_key().subject_public_key.data;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, key);
        return key.verify(data, signature).is_ok();
    }
    let info = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&info).is_ok_and(|key| {
        ALL_VERIFICATION_ALGS
            .iter()
            .filter(|algorithm| algorithm.signature_alg_id().as_ref() == response.algorithm)
            .any(|algorithm| key.verify_signature(*algorithm, data, signature).is_ok())
    })
}

/// Whether `ca` has authorized `signer` to sign OCSP responses.
fn is_authorized_responder(signer: &CertificateDer<'_>, ca: &CertificateDer<'_>, now: u64) -> bool {
    let signer = EndEntityCert::try_from(signer).ok();
    let anchor = webpki::anchor_from_trusted_cert(ca).ok();
    let Some((signer, anchor)) = signer.zip(anchor) else {
        return false;
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    let usage = KeyUsage::required(ID_KP_OCSP_SIGNING);
    let anchors = [anchor];
    signer
        .verify_for_usage(ALL_VERIFICATION_ALGS, &anchors, &[], now, usage, None, None)
        .is_ok()
}

/// The OCSP URLs in the certificate's Authority Information Access extension.
fn responder_urls(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extensions = certificate.extensions().iter();
    let descriptions = extensions.filter_map(|extension| {
        if let ParsedExtension::AuthorityInfoAccess(descriptions) = extension.parsed_extension() {
            Some(descriptions.accessdescs.iter())
        } else {
            None
        }
    });
    let descriptions = descriptions.flatten();
    let servers =
        descriptions.filter(|description| description.access_method.to_id_string() == ID_AD_OCSP);
    let urls = servers.filter_map(|description| {
        if let GeneralName::URI(url) = description.access_location {
            Some(url.to_owned())
        } else {
            None
        }
    });
    urls.collect()
}

fn is_unavailable(response: &remote::OutboundResponse) -> bool {
    matches!(
        message::parse_response(&response.body),
        Some(ParsedOcspResponse::Unavailable)
    )
}

/// Sends an OCSP request. An HTTP error page counts as an outage, so that it is never cached as a
/// response.
async fn post_request(
    url: &str,
    cert_id: &[u8],
    max_retries: u64,
) -> Result<Vec<u8>, OutboundError> {
    let trust = ServerTrust::default();
    let retry = Retry {
        max_retries: u32::try_from(max_retries).unwrap_or(u32::MAX),
        is_transient: |response| !response.is_success() || is_unavailable(response),
    };

    let call = OutboundRequest::post(
        url,
        &trust,
        "application/ocsp-request",
        encode_request(cert_id).into(),
    );
    let response = call
        .header("accept", "application/ocsp-response")
        .with_retry(retry)
        .send()
        .await?;

    if !response.is_success() {
        return Err(OutboundError::Broken(format!(
            "the server responds with status {}",
            response.status
        )));
    }
    if is_unavailable(&response) {
        return Err(OutboundError::Broken(
            "the server responds with tryLater or internalError".to_owned(),
        ));
    }
    Ok(response.body.to_vec())
}

async fn fetch_cached_response(
    url: &str,
    cert_id: &[u8],
    max_retries: u64,
    ages: CacheMaxAges,
) -> Result<Arc<Vec<u8>>, OutboundError> {
    let fetch = async {
        let outcome =
            tokio::time::timeout(QUERY_TIMEOUT, post_request(url, cert_id, max_retries)).await;
        outcome.unwrap_or(Err(OutboundError::Timeout))
    };
    let cache_key = [url, " ", &hex::encode(cert_id)].concat();
    RESPONSE_CACHE
        .get_or_fetch(&cache_key, ages, Box::pin(fetch))
        .await
}

/// Whether the status of the first certificate of `chain` is good (`true`) or revoked (`false`).
/// With `fail_open`, an unknown status or an outage counts as good. The second certificate must be
/// the issuer of the first.
///
/// # Errors
/// The status could not be determined.
pub(super) async fn is_good(
    chain: &[Vec<u8>],
    options: &OcspCheckOptions<'_>,
    now: u64,
) -> Result<bool, OcspError> {
    let [leaf, issuer, ..] = chain else {
        return Err(OcspError::NoIssuer);
    };
    let parse =
        |der| x509_parser::parse_x509_certificate(der).map_err(|_| OcspError::UnknownStatus);
    let (cert_id, certificate_urls) = {
        let (_, leaf) = parse(leaf)?;
        let (_, issuer) = parse(issuer)?;
        (certificate_id(&leaf, &issuer), responder_urls(&leaf))
    };
    let issuer = CertificateDer::from(issuer.as_slice());

    let servers = if options.server_overrides.is_empty() {
        &certificate_urls
    } else {
        options.server_overrides
    };
    if servers.is_empty() {
        return Err(OcspError::NoServer);
    }

    let mut good_count = 0;
    let mut has_invalid_response = false;
    let mut inconclusive_error = OcspError::UnknownStatus;
    for url in servers {
        match query_status(url, &cert_id, &issuer, options, now).await {
            Ok(Some(ParsedOcspCertStatus::Revoked)) => return Ok(false),
            Ok(Some(ParsedOcspCertStatus::Good)) if !options.query_all_servers => return Ok(true),
            Ok(Some(ParsedOcspCertStatus::Good)) => good_count += 1,
            Ok(Some(ParsedOcspCertStatus::Unknown)) => {}
            Ok(None) => has_invalid_response = true,
            Err(error) => {
                tracing::warn!(%error, "an OCSP server is unavailable");
                inconclusive_error = OcspError::Unavailable;
            }
        }
    }

    if has_invalid_response {
        Err(OcspError::InvalidResponse)
    } else if good_count == servers.len() || options.fail_open {
        Ok(true)
    } else {
        Err(inconclusive_error)
    }
}

/// Returns the status that one server reports, or `None` if its response is invalid.
async fn query_status(
    url: &str,
    cert_id: &[u8],
    issuer: &CertificateDer<'_>,
    options: &OcspCheckOptions<'_>,
    now: u64,
) -> Result<Option<ParsedOcspCertStatus>, OutboundError> {
    let check = |response: &[u8]| {
        if matches!(
            message::parse_response(response),
            Some(ParsedOcspResponse::Unauthorized)
        ) {
            return Some(ParsedOcspCertStatus::Unknown);
        }
        let (status, this_update) =
            verify_response(response, cert_id, issuer, &options.trusted_signers, now)?;
        let is_recent = options.max_age_seconds == 0
            || now.saturating_sub(this_update) <= options.max_age_seconds;
        (is_recent || status == ParsedOcspCertStatus::Revoked).then_some(status)
    };

    let cached = check(
        &fetch_cached_response(url, cert_id, options.max_retries, RESPONSE_CACHE_AGES).await?,
    );
    if matches!(
        cached,
        Some(ParsedOcspCertStatus::Good | ParsedOcspCertStatus::Revoked)
    ) {
        return Ok(cached);
    }

    // A cached response may have become too old since it was fetched, and a responder may know the
    // certificate by now.
    Ok(check(
        &fetch_cached_response(url, cert_id, options.max_retries, REQUERY_CACHE_AGES).await?,
    ))
}

#[cfg(any(test, feature = "fuzz"))]
pub(super) mod fuzz;
#[cfg(test)]
mod tests;

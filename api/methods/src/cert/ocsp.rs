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

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use jiff::{civil::DateTime, tz::TimeZone};
use rustls_pki_types::{CertificateDer, UnixTime};
use strongroom_kit::{
    memory::{Ages, Memory},
    remote::{Call, CallError, Trust},
};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
};

/// Seconds that clocks may differ.
const SKEW: u64 = 300;
const AGES: Ages = Ages {
    fresh: Duration::from_secs(5 * 60),
    usable: Duration::from_secs(5 * 60),
};
/// For a second query after a response that is not valid: at most one a second for each certificate.
const RETRY: Ages = Ages {
    fresh: Duration::from_secs(1),
    usable: Duration::from_secs(1),
};
static ANSWERS: LazyLock<Memory<Vec<u8>, CallError>> = LazyLock::new(|| Memory::new(1_000));

/// id-kp-OCSPSigning, 1.3.6.1.5.5.7.3.9.
const SIGNS_ANSWERS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 9];
/// id-pkix-ocsp-basic, 1.3.6.1.5.5.7.48.1.1.
const BASIC: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 0x30, 1, 1];
/// id-ad-ocsp, 1.3.6.1.5.5.7.48.1.
const SERVER: &str = "1.3.6.1.5.5.7.48.1";
/// SHA-1, which every server knows. It names certificates here and protects nothing.
const SHA1: &[u8] = &[0x30, 9, 6, 5, 0x2b, 0x0e, 3, 2, 0x1a, 5, 0];

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 2;
const OCTETS: u8 = 4;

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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Good,
    Revoked,
    Unknown,
}

fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len();
    let mut all = vec![tag];
    match u8::try_from(len) {
        Ok(short) if short < 0x80 => all.push(short),
        _ => {
            let bytes = len.to_be_bytes();
            let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
            let bytes = bytes.get(zeros..).unwrap_or_default();
            // At most 8 of them.
            all.push(0x80 | u8::try_from(bytes.len()).unwrap_or(8));
            all.extend(bytes);
        }
    }
    all.extend(content);
    all
}

/// A value in DER: its tag, what is in it, all of it, and what follows.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    whole: &'a [u8],
    rest: &'a [u8],
}

fn read(der: &[u8]) -> Option<Element<'_>> {
    let (&[tag, first], mut after) = der.split_first_chunk::<2>()?;
    let mut len = usize::from(first);
    if first >= 0x80 {
        let count = usize::from(first & 0x7f);
        let bytes = after.get(..count).filter(|_| (1..=4).contains(&count))?;
        len = bytes
            .iter()
            .fold(0, |len, byte| (len << 8) | usize::from(*byte));
        after = after.get(count..)?;
    }
    let (content, rest) = after.split_at_checked(len)?;
    Some(Element {
        tag,
        content,
        whole: der.get(..der.len() - rest.len())?,
        rest,
    })
}

/// What is in the first value, which has this tag, and what follows.
fn expect(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let element = read(der)?;
    (element.tag == tag).then_some((element.content, element.rest))
}

/// Names `certificate` to a server.
fn certificate_id(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> Vec<u8> {
    let hash = |bytes: &[u8]| tlv(OCTETS, digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref());
    let parts = [
        SHA1.to_vec(),
        hash(issuer.subject().as_raw()),
        hash(&issuer.public_key().subject_public_key.data),
        tlv(INTEGER, certificate.raw_serial()),
    ];
    tlv(SEQUENCE, &parts.concat())
}

fn request(id: &[u8]) -> Vec<u8> {
    // Request, requestList, tbsRequest, OCSPRequest.
    (0..4).fold(id.to_vec(), |inner, _| tlv(SEQUENCE, &inner))
}

fn time(der: &[u8]) -> Option<(u64, &[u8])> {
    let (text, rest) = expect(der, 0x18)?;
    let text = std::str::from_utf8(text).ok()?;
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", text).ok()?;
    let time = TimeZone::UTC.to_timestamp(time).ok()?.as_second();
    Some((u64::try_from(time).ok()?, rest))
}

/// What `answer` says of the certificate with this id, and its `thisUpdate`. `None`: nothing that counts.
fn dated_status(
    answer: &[u8],
    id: &[u8],
    issuer: &CertificateDer<'_>,
    signers: &[CertificateDer<'_>],
    now: u64,
) -> Option<(Status, u64)> {
    let (answer, _) = expect(answer, SEQUENCE)?;
    // successful(0).
    let (outcome, answer) = expect(answer, 0x0a)?;
    let (answer, _) = expect(expect(answer, 0xa0).filter(|_| outcome == [0])?.0, SEQUENCE)?;
    let (kind, answer) = expect(answer, 6)?;
    let (answer, _) = expect(answer, OCTETS).filter(|_| kind == BASIC)?;
    let (answer, _) = expect(answer, SEQUENCE)?;
    let signed = read(answer).filter(|signed| signed.tag == SEQUENCE)?;
    let (algorithm, answer) = expect(signed.rest, SEQUENCE)?;
    let (signature, answer) = expect(answer, 3)?;
    let signature = signature.strip_prefix(&[0])?;
    let mut shown = Vec::new();
    if let Some((certificates, _)) = expect(answer, 0xa0) {
        let (mut all, _) = expect(certificates, SEQUENCE)?;
        while let Some(one) = read(all) {
            shown.push(CertificateDer::from(one.whole));
            all = one.rest;
        }
    }
    let is_genuine = std::iter::once(issuer).chain(signers).any(|authority| {
        signs(authority, signed.whole, algorithm, signature)
            || shown.iter().any(|signer| {
                may_sign(signer, authority, now)
                    && signs(signer, signed.whole, algorithm, signature)
            })
    });
    if !is_genuine {
        return None;
    }
    let mut data = signed.content;
    // Version and name of who answers.
    while let Some(element) = read(data).filter(|element| element.tag >= 0xa0) {
        data = element.rest;
    }
    let (mut answers, _) = expect(time(data)?.1, SEQUENCE)?;
    while let Some((one, rest)) = expect(answers, SEQUENCE) {
        answers = rest;
        let about = read(one)?;
        if about.whole != id {
            continue;
        }
        let status = read(about.rest)?;
        let (since, more) = time(status.rest)?;
        let until = expect(more, 0xa0).and_then(|(until, _)| time(until));
        let until = until.map_or(since + 86_400, |(until, _)| until);
        if now + SKEW < since || now > until.saturating_add(SKEW) {
            return None;
        }
        let status = match status.tag {
            0x80 => Status::Good,
            0xa1 => Status::Revoked,
            _ => Status::Unknown,
        };
        return Some((status, since));
    }
    None
}

/// Whether `signer` has signed `message`.
fn signs(signer: &CertificateDer<'_>, message: &[u8], algorithm: &[u8], signature: &[u8]) -> bool {
    let Ok(signer) = EndEntityCert::try_from(signer) else {
        return false;
    };
    let known = ALL_VERIFICATION_ALGS.iter();
    let mut known = known.filter(|known| known.signature_alg_id().as_ref() == algorithm);
    known.any(|known| signer.verify_signature(*known, message, signature).is_ok())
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

async fn ask(url: &str, id: &[u8], ages: Ages) -> Result<Arc<Vec<u8>>, CallError> {
    let name: String = id.iter().map(|byte| format!("{byte:02x}")).collect();
    let fetch = async {
        let trust = Trust::default();
        let call = Call::post(url, &trust, "application/ocsp-request", request(id).into());
        let answer = call
            .with("accept", "application/ocsp-response")
            .send()
            .await?;
        Ok(answer.body.to_vec())
    };
    ANSWERS.get(&[url, " ", &name].concat(), ages, fetch).await
}

/// Whether the first certificate of `chain`, which goes up to an authority, is good.
///
/// # Errors
/// Nobody says so, nor the opposite.
pub(super) async fn is_good(
    chain: &[Vec<u8>],
    wanted: &Wanted<'_>,
    now: u64,
) -> Result<bool, &'static str> {
    let [own, issuer, ..] = chain else {
        return Err(
            "OCSP needs the certificate's issuer, in certificate or ocsp_ca_certificates of the role",
        );
    };
    let unclear = "no OCSP server says whether the certificate was revoked";
    let parse = |der| x509_parser::parse_x509_certificate(der).map_err(|_| unclear);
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
        return Err("neither the certificate nor the role names an OCSP server");
    }
    let (mut good, mut is_invalid) = (0, false);
    for url in servers {
        match query(url, &id, &issuer, wanted, now).await {
            Ok(Some(Status::Revoked)) => return Ok(false),
            Ok(Some(Status::Good)) if !wanted.all => return Ok(true),
            Ok(Some(Status::Good)) => good += 1,
            Ok(Some(Status::Unknown)) => {}
            Ok(None) => is_invalid = true,
            Err(error) => tracing::warn!(%error, "an OCSP server cannot be asked"),
        }
    }
    if is_invalid {
        Err("an OCSP response is malformed, not signed for the issuer, or too old")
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
        let (status, this_update) = dated_status(response, id, issuer, &wanted.signers, now)?;
        let is_recent = wanted.max_age == 0 || now.saturating_sub(this_update) <= wanted.max_age;
        (is_recent || status == Status::Revoked).then_some(status)
    };
    if let Some(status) = check(&ask(url, id, AGES).await?) {
        return Ok(Some(status));
    }
    // A cached response may have become too old since it was fetched.
    Ok(check(&ask(url, id, RETRY).await?))
}

#[cfg(any(test, feature = "fuzz"))]
pub(super) mod fuzz;
#[cfg(test)]
mod tests;

//! The OCSP responder (RFC 6960).
//!
//! A request is DER in the body, or base64-encoded DER in the path. The issuer signs the response
//! with its own key.
//!
//! Invariant: clients are unauthenticated, so the work for a request is bounded, and only issuers
//! with the usage `ocsp-signing` respond.

use aws_lc_rs::digest::{Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA224, SHA256, SHA384, SHA512};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Failure, IntoResponse as _, RawResponse, Response, encoding,
    jose::strip_leading_zeros,
    ocsp::{BASIC_RESPONSE_OID, SHA1_OID, issuer_hashes, response_status},
};
use yasna::{ASN1Result, BERReaderSeq, DERWriter, Tag, construct_der, models::ObjectIdentifier};

use crate::{
    asn1::{self, StaticOid, sequence, to_oid, write_generalized_time, write_tagged_bytes},
    authorities::{IssuerKeyRegistry, PkiIssuer, SigningIssuer, load_private_key},
    revocation_store::CertificateRevocation,
    settings::{CrlConfig, duration_secs},
    time, x509,
};

const NONCE_OID: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 48, 1, 2];
/// Maximum number of certificates whose status one response reports. Further ones in the request
/// are ignored.
const MAX_CERT_IDS: usize = 32;
/// Maximum size of the nonce extension's value (RFC 9654). A longer nonce is ignored.
const MAX_NONCE_BYTES: usize = 130;

/// An unsuccessful `OCSPResponseStatus`. Each has its own HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OcspErrorStatus {
    Malformed,
    Unauthorized,
}

impl OcspErrorStatus {
    fn to_response(self) -> Result<Response, Failure> {
        let (code, status) = match self {
            Self::Malformed => (response_status::MALFORMED_REQUEST, 400),
            Self::Unauthorized => (response_status::UNAUTHORIZED, 401),
        };
        let der = sequence(|der| der.next().write_enum(code));
        Ok(Response {
            status: Some(status),
            ..ocsp_http_response(der)?
        })
    }
}

fn ocsp_http_response(der: Vec<u8>) -> Result<Response, Failure> {
    RawResponse("application/ocsp-response", der).answer()
}

/// A `CertID`: identifies a certificate whose status is requested.
#[derive(Debug)]
struct OcspCertId {
    /// The complete encoding, which the response echoes.
    der: Vec<u8>,
    hash_algorithm: ObjectIdentifier,
    issuer_name_hash: Vec<u8>,
    issuer_key_hash: Vec<u8>,
    serial_number: Vec<u8>,
}

/// The parts of an OCSP request that the responder uses.
struct ParsedOcspRequest {
    cert_ids: Vec<OcspCertId>,
    nonce: Option<Vec<u8>>,
}

fn parse_request(der: &[u8]) -> ASN1Result<ParsedOcspRequest> {
    if !strongroom_kit::ber::lengths_fit(der) {
        return Err(yasna::ASN1Error::new(yasna::ASN1ErrorKind::Invalid));
    }
    yasna::parse_der(der, |der| {
        der.read_sequence(|der| {
            let request = der.next().read_sequence(read_tbs_request)?;
            // Skip the optional signature: the identity of the client does not matter.
            der.read_optional(|der| der.read_tagged(Tag::context(0), |der| der.read_der()))?;
            Ok(request)
        })
    })
}

fn read_tbs_request(der: &mut BERReaderSeq<'_, '_>) -> ASN1Result<ParsedOcspRequest> {
    // Skip `version` and `requestorName`.
    for tag in [0, 1] {
        der.read_optional(|der| der.read_tagged(Tag::context(tag), |der| der.read_der()))?;
    }

    let mut cert_ids = Vec::new();
    der.next().read_sequence_of(|der| {
        let cert_id_der = der.read_sequence(|der| {
            let cert_id_der = der.next().read_der()?;
            der.read_optional(|der| der.read_tagged(Tag::context(0), |der| der.read_der()))?;
            Ok(cert_id_der)
        })?;
        if cert_ids.len() < MAX_CERT_IDS {
            cert_ids.push(parse_cert_id(cert_id_der)?);
        }
        Ok(())
    })?;

    let mut nonce = None;
    der.read_optional(|der| {
        der.read_tagged(Tag::context(2), |der| {
            der.read_sequence_of(|der| {
                der.read_sequence(|der| {
                    let id = der.next().read_oid()?;
                    der.read_optional(|der| der.read_bool())?;
                    let value = der.next().read_bytes()?;
                    if x509::oid_equals(&id, NONCE_OID) && value.len() <= MAX_NONCE_BYTES {
                        nonce = Some(value);
                    }
                    Ok(())
                })
            })
        })
    })?;
    Ok(ParsedOcspRequest { cert_ids, nonce })
}

fn parse_cert_id(cert_id_der: Vec<u8>) -> ASN1Result<OcspCertId> {
    let (hash_algorithm, issuer_name_hash, issuer_key_hash, serial) =
        yasna::parse_der(&cert_id_der, |der| {
            der.read_sequence(|der| {
                let hash_algorithm = der.next().read_sequence(|der| {
                    let id = der.next().read_oid()?;
                    der.read_optional(|der| der.read_der())?;
                    Ok(id)
                })?;
                let name = der.next().read_bytes()?;
                let key = der.next().read_bytes()?;
                let (serial, _) = der.next().read_bigint_bytes()?;
                Ok((hash_algorithm, name, key, serial))
            })
        })?;
    Ok(OcspCertId {
        der: cert_id_der,
        hash_algorithm,
        issuer_name_hash,
        issuer_key_hash,
        serial_number: serial,
    })
}

impl OcspCertId {
    /// Whether the name and key hashes match the issuer certificate `der`.
    fn matches_issuer(&self, der: &[u8]) -> Result<bool, Failure> {
        let algorithm: &'static Algorithm = match self.hash_algorithm.components().as_slice() {
            SHA1_OID => &SHA1_FOR_LEGACY_USE_ONLY,
            [2, 16, 840, 1, 101, 3, 4, 2, 1] => &SHA256,
            [2, 16, 840, 1, 101, 3, 4, 2, 2] => &SHA384,
            [2, 16, 840, 1, 101, 3, 4, 2, 3] => &SHA512,
            [2, 16, 840, 1, 101, 3, 4, 2, 4] => &SHA224,
            _ => return Ok(false),
        };
        let [name, key] = issuer_hashes(algorithm, &x509::parse_certificate(der)?);
        Ok(name.as_ref() == self.issuer_name_hash && key.as_ref() == self.issuer_key_hash)
    }

    fn serial_number(&self) -> String {
        x509::colon_hex(strip_leading_zeros(&self.serial_number))
    }
}

/// An OCSP request in the path.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct OcspRequestPath {
    /// Base64-encoded DER OCSP request.
    #[serde(default)]
    request: String,
}

/// Responds to an OCSP request in the path of a GET request.
pub(crate) async fn handle_get(
    cx: Cx<'_>,
    OcspRequestPath { request }: OcspRequestPath,
) -> Result<Response, Failure> {
    // The server converts a request that contains `//` to the URL-safe alphabet.
    match encoding::base64(&request).or_else(|_| encoding::base64_url(&request)) {
        Ok(der) => respond(cx, &der).await,
        Err(_) => OcspErrorStatus::Malformed.to_response(),
    }
}

/// Responds to an OCSP request in the body of a POST request.
pub(crate) async fn handle_post(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    respond(cx, cx.request.body).await
}

async fn respond(cx: Cx<'_>, der: &[u8]) -> Result<Response, Failure> {
    let config = CrlConfig::load(cx).await?;
    if config.ocsp_disable {
        return OcspErrorStatus::Unauthorized.to_response();
    }
    let Ok(ParsedOcspRequest { cert_ids, nonce }) = parse_request(der) else {
        return OcspErrorStatus::Malformed.to_response();
    };
    let Some(first) = cert_ids.first() else {
        return OcspErrorStatus::Malformed.to_response();
    };
    // The first certificate selects the issuer that responds. Those of other issuers are reported
    // as unknown.
    let Some(signer) = find_responder(cx, first).await? else {
        return OcspErrorStatus::Unauthorized.to_response();
    };

    let mut statuses = Vec::with_capacity(cert_ids.len());
    for cert_id in &cert_ids {
        let status = if cert_id.matches_issuer(&signer.certificate_der)? {
            let revocation = cx
                .store
                .get::<CertificateRevocation>(&cert_id.serial_number())
                .await?;
            match revocation.filter(|revocation| revocation.crl_id == signer.issuer.crl_id) {
                Some(revocation) => {
                    // A clock that was ahead must not postpone the revocation.
                    let revoked_at_ms = revocation.revoked_at_ms.min(cx.request.now_ms);
                    OcspCertStatus::Revoked(time::ms_to_secs(revoked_at_ms))
                }
                // A certificate that was never issued is also reported as good: it cannot be
                // distinguished from one that was issued with `no_store`.
                None => OcspCertStatus::Good,
            }
        } else {
            OcspCertStatus::Unknown
        };
        statuses.push((cert_id, status));
    }

    let now = time::ms_to_secs(cx.request.now_ms);
    let validity_secs = i64::try_from(duration_secs(&config.ocsp_expiry)).unwrap_or(i64::MAX);
    let next_update = (validity_secs > 0).then(|| now.saturating_add(validity_secs));
    ocsp_http_response(sign_response(&signer, &statuses, now, next_update, nonce.as_deref()).await?)
}

/// Finds an issuer that matches `cert_id` and can sign OCSP responses.
async fn find_responder(
    cx: Cx<'_>,
    cert_id: &OcspCertId,
) -> Result<Option<SigningIssuer>, Failure> {
    for id in IssuerKeyRegistry::load(cx).await?.issuers.keys() {
        let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? else {
            continue;
        };
        let der = issuer.certificate_der()?;
        let can_sign = issuer.has_usage("ocsp-signing") && !issuer.key_id.is_empty();
        if can_sign && cert_id.matches_issuer(&der)? {
            return Ok(Some(SigningIssuer {
                id: id.clone(),
                key: load_private_key(cx, &issuer.key_id).await?,
                issuer,
                certificate_der: der,
            }));
        }
    }
    Ok(None)
}

/// The status of a certificate in a response.
#[derive(Clone, Copy, Debug)]
enum OcspCertStatus {
    Good,
    /// The revocation time, in seconds since the Unix epoch.
    Revoked(i64),
    Unknown,
}

impl OcspCertStatus {
    fn write(self, der: DERWriter<'_>) {
        match self {
            Self::Good => write_tagged_bytes(der, 0, &[]),
            Self::Unknown => write_tagged_bytes(der, 2, &[]),
            Self::Revoked(revoked_at) => der.write_tagged_implicit(Tag::context(1), |der| {
                der.write_sequence(|der| write_generalized_time(der.next(), revoked_at));
            }),
        }
    }
}

async fn sign_response(
    signer: &SigningIssuer,
    statuses: &[(&OcspCertId, OcspCertStatus)],
    now: i64,
    next_update: Option<i64>,
    nonce: Option<&[u8]>,
) -> Result<Vec<u8>, Failure> {
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    let tbs_response_data = sequence(|der| {
        der.next().write_tagged(Tag::context(1), |der| {
            der.write_der(issuer.subject().as_raw());
        });
        write_generalized_time(der.next(), now);
        der.next().write_sequence(|der| {
            for (cert_id, status) in statuses {
                der.next().write_sequence(|der| {
                    der.next().write_der(&cert_id.der);
                    status.write(der.next());
                    write_generalized_time(der.next(), now);
                    if let Some(next_update) = next_update {
                        der.next().write_tagged(Tag::context(0), |der| {
                            write_generalized_time(der, next_update)
                        });
                    }
                });
            }
        });
        if let Some(nonce) = nonce {
            let nonce = asn1::DerExtension::non_critical(NONCE_OID, nonce.to_vec());
            der.next().write_tagged(Tag::context(1), |der| {
                der.write_der(&asn1::encode_extensions(&[nonce]));
            });
        }
    });

    let basic_response = signer
        .key
        .sign_tbs_in_queue::<{ crate::cpu_work::OCSP_QUEUE }>(
            signer.revocation_scheme(),
            tbs_response_data,
        )
        .await?;
    Ok(construct_der(|der| {
        der.write_sequence(|der| {
            der.next().write_enum(response_status::SUCCESSFUL);
            der.next().write_tagged(Tag::context(0), |der| {
                der.write_sequence(|der| {
                    der.next().write_oid(&to_oid(BASIC_RESPONSE_OID));
                    der.next().write_bytes(&basic_response);
                });
            });
        });
    }))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index, test_runner::RngSeed};
    use strongroom_kit::testing::mutations;

    use super::*;

    /// A request for serial numbers 1 and 2, with a nonce.
    fn valid_request() -> Vec<u8> {
        let id = |serial: u8| {
            sequence(|der| {
                der.next().write_sequence(|der| {
                    der.next().write_oid(&to_oid(&[1, 3, 14, 3, 2, 26]));
                    der.next().write_null();
                });
                der.next().write_bytes(&[0xaa; 20]);
                der.next().write_bytes(&[0xbb; 20]);
                der.next().write_u8(serial);
            })
        };
        let nonce =
            asn1::encode_extensions(&[asn1::DerExtension::non_critical(NONCE_OID, vec![7; 16])]);
        sequence(|der| {
            der.next().write_sequence(|der| {
                der.next().write_sequence(|der| {
                    for serial in [1, 2] {
                        der.next()
                            .write_sequence(|der| der.next().write_der(&id(serial)));
                    }
                });
                der.next()
                    .write_tagged(Tag::context(2), |der| der.write_der(&nonce));
            });
        })
    }

    #[test]
    fn a_mutated_request_is_rejected_or_parses_to_different_content() {
        let summary = |ParsedOcspRequest { cert_ids, nonce }| {
            let ids = cert_ids.into_iter().map(|id| (id.serial_number(), id.der));
            (ids.collect::<Vec<_>>(), nonce)
        };
        let valid = valid_request();
        let original = summary(parse_request(&valid).unwrap());
        assert_eq!([&original.0[0].0, &original.0[1].0], ["01", "02"]);
        assert_eq!(original.1, Some(vec![7; 16]));
        let mut accepted = 0;
        for der in mutations(&valid) {
            if let Ok(request) = parse_request(&der) {
                assert_eq!(der.len(), valid.len(), "wrong length: {der:02x?}");
                assert_ne!(summary(request), original, "{der:02x?}");
                accepted += 1;
            }
        }
        assert!(accepted > 0, "no mutation got past the syntax checks");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(6960), ..ProptestConfig::default() })]

        #[test]
        fn several_mutations_never_add_a_cert_id(changes in vec(any::<(Index, u8)>(), 2..6)) {
            let mut der = valid_request();
            for (at, byte) in changes {
                *at.get_mut(&mut der) = byte;
            }
            if let Ok(request) = parse_request(&der) {
                prop_assert!(request.cert_ids.len() <= 2);
            }
        }
    }

    #[test]
    fn a_length_that_overflows_is_refused() {
        assert!(
            parse_request(b"\x30\x0e\x30\x0c\xa0\x0a\x04\x88\xff\xff\xff\xff\xff\xff\xff\xf5")
                .is_err()
        );
    }
}

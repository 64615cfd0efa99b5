//! The OCSP responder (RFC 6960).
//!
//! In: a request in DER, in the body or in base64 in the path. Out: an answer signed by the issuer itself.
//!
//! Invariant: a client need not have a token, so a request is bounded, and only issuers with the usage `ocsp-signing` answer.

use aws_lc_rs::digest::{
    Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA224, SHA256, SHA384, SHA512, digest,
};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Answer, Cx, Failure, Raw, Reply as _, encoding};
use yasna::{ASN1Result, BERReaderSeq, DERWriter, Tag, construct_der, models::ObjectIdentifier};

use crate::{
    asn1::{self, Known, bytes, known, long_time, sequence},
    authorities::{Issuer, Register, Signer, private_key},
    revoked::Revocation,
    settings::{CrlSettings, seconds},
    time, x509,
};

const BASIC: Known = &[1, 3, 6, 1, 5, 5, 7, 48, 1, 1];
const NONCE: Known = &[1, 3, 6, 1, 5, 5, 7, 48, 1, 2];
/// Certificates that one request can ask about.
const MOST: usize = 32;
/// Bytes of a nonce (RFC 9654).
const MOST_NONCE: usize = 130;

/// Why there is no answer, and its HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    Malformed,
    Unauthorized,
}

impl Refusal {
    fn answer(self) -> Result<Answer, Failure> {
        let (code, status) = match self {
            Self::Malformed => (1, 400),
            Self::Unauthorized => (6, 401),
        };
        let der = sequence(|der| der.next().write_enum(code));
        Ok(Answer {
            status: Some(status),
            ..response(der)?
        })
    }
}

fn response(der: Vec<u8>) -> Result<Answer, Failure> {
    Raw("application/ocsp-response", der).answer()
}

/// A certificate that is asked about.
#[derive(Debug)]
struct Asked {
    /// All of it, to be repeated.
    whole: Vec<u8>,
    hash: ObjectIdentifier,
    issuer_name: Vec<u8>,
    issuer_key: Vec<u8>,
    serial: Vec<u8>,
}

/// A request: what it is about, and its nonce.
type Request = (Vec<Asked>, Option<Vec<u8>>);

fn read(der: &[u8]) -> ASN1Result<Request> {
    if !strongroom_kit::ber::lengths_fit(der) {
        return Err(yasna::ASN1Error::new(yasna::ASN1ErrorKind::Invalid));
    }
    yasna::parse_der(der, |der| {
        der.read_sequence(|der| {
            let request = der.next().read_sequence(read_inside)?;
            // A signature: who asks does not matter.
            der.read_optional(|der| der.read_tagged(Tag::context(0), |der| der.read_der()))?;
            Ok(request)
        })
    })
}

fn read_inside(der: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Request> {
    for tag in [0, 1] {
        der.read_optional(|der| der.read_tagged(Tag::context(tag), |der| der.read_der()))?;
    }
    let mut asked = Vec::new();
    der.next().read_sequence_of(|der| {
        let whole = der.read_sequence(|der| {
            let whole = der.next().read_der()?;
            der.read_optional(|der| der.read_tagged(Tag::context(0), |der| der.read_der()))?;
            Ok(whole)
        })?;
        if asked.len() < MOST {
            asked.push(read_id(whole)?);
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
                    if x509::is(&id, NONCE) && value.len() <= MOST_NONCE {
                        nonce = Some(value);
                    }
                    Ok(())
                })
            })
        })
    })?;
    Ok((asked, nonce))
}

fn read_id(whole: Vec<u8>) -> ASN1Result<Asked> {
    let (hash, issuer_name, issuer_key, serial) = yasna::parse_der(&whole, |der| {
        der.read_sequence(|der| {
            let hash = der.next().read_sequence(|der| {
                let id = der.next().read_oid()?;
                der.read_optional(|der| der.read_der())?;
                Ok(id)
            })?;
            let name = der.next().read_bytes()?;
            let key = der.next().read_bytes()?;
            let (serial, _) = der.next().read_bigint_bytes()?;
            Ok((hash, name, key, serial))
        })
    })?;
    Ok(Asked {
        whole,
        hash,
        issuer_name,
        issuer_key,
        serial,
    })
}

impl Asked {
    /// Whether this is the issuer that is meant.
    fn is_of(&self, der: &[u8]) -> Result<bool, Failure> {
        let by: &'static Algorithm = match self.hash.components().as_slice() {
            [1, 3, 14, 3, 2, 26] => &SHA1_FOR_LEGACY_USE_ONLY,
            [2, 16, 840, 1, 101, 3, 4, 2, 1] => &SHA256,
            [2, 16, 840, 1, 101, 3, 4, 2, 2] => &SHA384,
            [2, 16, 840, 1, 101, 3, 4, 2, 3] => &SHA512,
            [2, 16, 840, 1, 101, 3, 4, 2, 4] => &SHA224,
            _ => return Ok(false),
        };
        let issuer = x509::certificate(der)?;
        let key = &issuer.public_key().subject_public_key.data;
        Ok(
            digest(by, issuer.subject().as_raw()).as_ref() == self.issuer_name
                && digest(by, key).as_ref() == self.issuer_key,
        )
    }

    fn serial(&self) -> String {
        let zeros = self.serial.iter().take_while(|byte| **byte == 0).count();
        x509::colons(self.serial.get(zeros..).unwrap_or_default())
    }
}

/// An OCSP request in the path.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct InPath {
    /// Base64-encoded DER OCSP request.
    #[serde(default)]
    request: String,
}

/// Asked with GET.
pub(crate) async fn get(cx: Cx<'_>, InPath { request }: InPath) -> Result<Answer, Failure> {
    match encoding::base64(&request) {
        Ok(der) => answer(cx, &der).await,
        Err(_) => Refusal::Malformed.answer(),
    }
}

/// Asked with POST.
pub(crate) async fn post(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    answer(cx, cx.request.body).await
}

async fn answer(cx: Cx<'_>, der: &[u8]) -> Result<Answer, Failure> {
    let settings = CrlSettings::load(cx).await?;
    if settings.ocsp_disable {
        return Refusal::Unauthorized.answer();
    }
    let Ok((asked, nonce)) = read(der) else {
        return Refusal::Malformed.answer();
    };
    let Some(first) = asked.first() else {
        return Refusal::Malformed.answer();
    };
    let Some(signer) = issuer_of(cx, first).await? else {
        return Refusal::Unauthorized.answer();
    };
    let mut states = Vec::with_capacity(asked.len());
    for one in &asked {
        let state = if one.is_of(&signer.der)? {
            let revoked = cx.store.get::<Revocation>(&one.serial()).await?;
            match revoked.filter(|revoked| revoked.crl == signer.issuer.crl) {
                Some(revoked) => State::Revoked(time::seconds(revoked.at)),
                // Also what is not stored, or was never issued, which cannot be told apart.
                None => State::Good,
            }
        } else {
            State::Unknown
        };
        states.push((one, state));
    }
    let now = time::seconds(cx.request.now_ms);
    let expiry = i64::try_from(seconds(&settings.ocsp_expiry)).unwrap_or(i64::MAX);
    let end = (expiry > 0).then(|| now.saturating_add(expiry));
    response(signed(&signer, &states, now, end, nonce.as_deref()).await?)
}

/// The issuer that is asked about, if it may answer.
async fn issuer_of(cx: Cx<'_>, asked: &Asked) -> Result<Option<Signer>, Failure> {
    for id in Register::load(cx).await?.issuers.keys() {
        let Some(issuer) = cx.store.get::<Issuer>(id).await? else {
            continue;
        };
        let der = issuer.der()?;
        let may = issuer.may("ocsp-signing") && !issuer.key_id.is_empty();
        if may && asked.is_of(&der)? {
            return Ok(Some(Signer {
                id: id.clone(),
                key: private_key(cx, &issuer.key_id).await?,
                issuer,
                der,
            }));
        }
    }
    Ok(None)
}

/// What is known of a certificate.
#[derive(Clone, Copy, Debug)]
enum State {
    Good,
    /// Seconds since the Unix epoch.
    Revoked(i64),
    Unknown,
}

impl State {
    fn write(self, der: DERWriter<'_>) {
        match self {
            Self::Good => bytes(der, 0, &[]),
            Self::Unknown => bytes(der, 2, &[]),
            Self::Revoked(at) => der.write_tagged_implicit(Tag::context(1), |der| {
                der.write_sequence(|der| long_time(der.next(), at));
            }),
        }
    }
}

async fn signed(
    signer: &Signer,
    states: &[(&Asked, State)],
    now: i64,
    end: Option<i64>,
    nonce: Option<&[u8]>,
) -> Result<Vec<u8>, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let inside = sequence(|der| {
        der.next().write_tagged(Tag::context(1), |der| {
            der.write_der(issuer.subject().as_raw());
        });
        long_time(der.next(), now);
        der.next().write_sequence(|der| {
            for (asked, state) in states {
                der.next().write_sequence(|der| {
                    der.next().write_der(&asked.whole);
                    state.write(der.next());
                    long_time(der.next(), now);
                    if let Some(end) = end {
                        der.next()
                            .write_tagged(Tag::context(0), |der| long_time(der, end));
                    }
                });
            }
        });
        if let Some(nonce) = nonce {
            let nonce = asn1::Extension::new(NONCE, false, nonce.to_vec());
            der.next().write_tagged(Tag::context(1), |der| {
                der.write_der(&asn1::extensions(&[nonce]));
            });
        }
    });
    let basic = signer
        .key
        .signed_in::<{ crate::heavy::OCSP_QUEUE }>(signer.revocation_scheme(), inside)
        .await?;
    Ok(construct_der(|der| {
        der.write_sequence(|der| {
            der.next().write_enum(0);
            der.next().write_tagged(Tag::context(0), |der| {
                der.write_sequence(|der| {
                    der.next().write_oid(&known(BASIC));
                    der.next().write_bytes(&basic);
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
                    der.next().write_oid(&known(&[1, 3, 14, 3, 2, 26]));
                    der.next().write_null();
                });
                der.next().write_bytes(&[0xaa; 20]);
                der.next().write_bytes(&[0xbb; 20]);
                der.next().write_u8(serial);
            })
        };
        let nonce = asn1::extensions(&[asn1::Extension::new(NONCE, false, vec![7; 16])]);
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
    fn a_mutated_request_is_rejected_or_read_as_another_one() {
        let summary = |(asked, nonce): Request| {
            let ids = asked.into_iter().map(|one| (one.serial(), one.whole));
            (ids.collect::<Vec<_>>(), nonce)
        };
        let valid = valid_request();
        let original = summary(read(&valid).unwrap());
        assert_eq!([&original.0[0].0, &original.0[1].0], ["01", "02"]);
        assert_eq!(original.1, Some(vec![7; 16]));
        let mut accepted = 0;
        for der in mutations(&valid) {
            if let Ok(request) = read(&der) {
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
        fn several_mutations_add_no_certificate(changes in vec(any::<(Index, u8)>(), 2..6)) {
            let mut der = valid_request();
            for (at, byte) in changes {
                *at.get_mut(&mut der) = byte;
            }
            if let Ok((asked, _)) = read(&der) {
                prop_assert!(asked.len() <= 2);
            }
        }
    }

    #[test]
    fn a_length_that_overflows_is_refused() {
        assert!(read(b"\x30\x0e\x30\x0c\xa0\x0a\x04\x88\xff\xff\xff\xff\xff\xff\xff\xf5").is_err());
    }
}

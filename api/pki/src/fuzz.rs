//! Fuzz targets for `deploy/fuzz`: valid seed inputs, and the properties that must hold for any
//! input. The targets call the endpoints of an in-memory mount.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::{
    pin::pin,
    sync::LazyLock,
    task::{Context, Poll, Waker},
};

use aws_lc_rs::{
    digest::{SHA256, digest},
    signature::Ed25519KeyPair,
};
use serde_json::{Value, json};
use strongroom_kit::{Endpoints, Failure, Operation, ber::lengths_fit, testing::TestMount};
use yasna::Tag;

use crate::{
    asn1::{self, DerExtension, DistinguishedName, SubjectAltNames, sequence, to_oid},
    keys::{PkiPrivateKey, PkiSignatureScheme},
    x509::{self, TbsCertificate},
};

/// A fuzz target: a function that returns valid inputs, and one that checks an input and returns
/// whether the parser accepted it.
pub type Parser = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// OCSP requests, CSRs and imported certificates.
pub const DER: &[Parser] = &[
    (ocsp_seeds, check_ocsp),
    (csr_seeds, check_csr),
    (|| vec![CA.clone()], check_import),
];
/// Signed ACME requests.
pub const JOSE: &[Parser] = &[(crate::acme::fuzz::seeds, crate::acme::fuzz::check)];

static TABLE: LazyLock<Endpoints> = LazyLock::new(crate::endpoints);
/// A fixed Ed25519 key, so that its signatures are the same in every run.
static KEY: LazyLock<PkiPrivateKey> = LazyLock::new(|| {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
    PkiPrivateKey::parse_der_blocking(pair.to_pkcs8v1().unwrap().as_ref()).unwrap()
});
static CA: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let subject = subject();
    let certificate = TbsCertificate {
        serial: &[1],
        issuer: &subject,
        subject: &subject,
        not_before: 0,
        not_after: 4_000_000_000,
        public_key_der: &KEY.public_key_der().unwrap(),
        extensions: &[
            asn1::basic_constraints(Some(Some(2))),
            asn1::key_usage(0x8600),
            asn1::authority_key_id(&[1; 20]),
            alt_names(),
        ],
    };
    unwrap_ready(certificate.sign(&KEY, PkiSignatureScheme::Ed25519))
});
/// A mount with [`CA`] as its issuer. Nothing is committed to it after setup.
static MOUNT: LazyLock<std::sync::Mutex<TestMount<'static>>> = LazyLock::new(|| {
    let mount = TestMount::new(&TABLE);
    let key = x509::encode_pem("PRIVATE KEY", &KEY.to_pkcs8().unwrap());
    let bundle = json!({ "pem_bundle": x509::encode_pem("CERTIFICATE", &CA) + &key });
    mount
        .run_blocking(Operation::Write, "config/ca", bundle)
        .unwrap();
    let role = json!({
        "allow_any_name": true,
        "key_type": "any",
        "allowed_uri_sans": "*",
        "allowed_other_sans": "*",
    });
    mount
        .run_blocking(Operation::Write, "roles/any", role)
        .unwrap();
    mount.into()
});

/// Runs a future that is ready at once. An in-memory mount never waits, nor does signing a small
/// input with an Ed25519 key.
fn poll_once<T>(future: impl Future<Output = T>) -> T {
    let result = match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    };
    result.unwrap()
}

fn unwrap_ready(future: impl Future<Output = Result<Vec<u8>, Failure>>) -> Vec<u8> {
    poll_once(future).unwrap()
}

/// Sends a write request without committing it, and returns the body of a successful response.
/// Asserts that bad input causes no internal error.
fn send_write(path: &str, fields: &Value, body: &[u8]) -> Option<Vec<u8>> {
    let mut mount = MOUNT.lock().unwrap();
    mount.body = body.to_vec();
    let result = poll_once(mount.run_uncommitted(Operation::Write, path, fields));
    let failure = result.as_ref().err();
    assert!(
        !matches!(failure, Some(Failure::Internal(_))),
        "{failure:?}"
    );
    let (response, _) = result.ok()?;
    if response.status.is_some_and(|status| status != 200) {
        return None;
    }
    response.data.as_ref().map(|data| data.to_vec())
}

fn subject() -> Vec<u8> {
    let parts = [(asn1::ORGANIZATION, "Bänk"), (asn1::COMMON_NAME, "a.test")];
    let parts = parts.map(|(kind, value)| (kind, vec![value.to_owned()]));
    DistinguishedName(parts.into()).to_der()
}

fn alt_names() -> DerExtension {
    let names = SubjectAltNames {
        dns: vec!["*.a.test".to_owned()],
        emails: vec!["b@a.test".to_owned()],
        ips: vec![[192, 0, 2, 1].into()],
        uris: vec!["spiffe://a.test/b".to_owned()],
        other_names: vec![(to_oid(&[1, 2, 3, 4]), "other".to_owned())],
    };
    names.to_extension(false).unwrap().unwrap()
}

fn ocsp_seeds() -> Vec<Vec<u8>> {
    let ca = x509::parse_certificate(&CA).unwrap();

    let id = sequence(|der| {
        der.next().write_sequence(|der| {
            let sha256 = to_oid(&[2, 16, 840, 1, 101, 3, 4, 2, 1]);
            der.next().write_oid(&sha256);
            der.next().write_null();
        });
        let key: &[u8] = &ca.public_key().subject_public_key.data;
        for part in [ca.subject().as_raw(), key] {
            der.next().write_bytes(digest(&SHA256, part).as_ref());
        }
        der.next().write_u32(4711);
    });

    let nonce = DerExtension::new(&[1, 3, 6, 1, 5, 5, 7, 48, 1, 2], false, vec![7; 16]);
    let nonce = asn1::encode_extensions(&[nonce]);
    let request = sequence(|der| {
        der.next().write_sequence(|der| {
            der.next().write_sequence(|der| {
                for _ in 0..2 {
                    der.next().write_sequence(|der| der.next().write_der(&id));
                }
            });
            der.next()
                .write_tagged(Tag::context(2), |der| der.write_der(&nonce));
        });
    });
    vec![request]
}

/// Checks that the response to any OCSP request is well-formed.
fn check_ocsp(input: &[u8]) -> bool {
    let response = send_write("ocsp", &json!({}), input);
    assert!(response.as_deref().is_none_or(lengths_fit));
    response.is_some()
}

/// A `CertificationRequestInfo`, which [`check_csr`] signs.
fn csr_seeds() -> Vec<Vec<u8>> {
    let usage = asn1::ext_key_usage(&[to_oid(&[1, 3, 6, 1, 5, 5, 7, 3, 1])]);
    let extensions = [alt_names(), asn1::key_usage(0x8000), usage];
    let info = sequence(|der| {
        der.next().write_u8(0);
        der.next().write_der(&subject());
        der.next().write_der(&KEY.public_key_der().unwrap());
        asn1::write_extension_request(der.next(), &extensions);
    });
    vec![info]
}

/// Checks that a certificate issued for any CSR can be parsed and is not a CA certificate.
fn check_csr(input: &[u8]) -> bool {
    let csr = unwrap_ready(KEY.sign_tbs(PkiSignatureScheme::Ed25519, input.to_vec()));
    let fields = json!({ "csr": x509::encode_pem("CERTIFICATE REQUEST", &csr), "ttl": "1h" });
    let responses = ["sign/any", "sign-verbatim"].map(|path| send_write(path, &fields, &[]));
    for response in responses.iter().flatten() {
        let response: Value = serde_json::from_slice(response).unwrap();
        let pem = response.get("certificate").and_then(Value::as_str);
        let der = x509::first_certificate_der(pem.unwrap()).unwrap();
        let certificate = x509::parse_certificate(&der).unwrap();
        assert!(lengths_fit(&der));
        assert!(!certificate.extensions().is_empty());
        assert_eq!(x509::ca_path_length(&certificate), None);
    }
    responses.iter().all(Option::is_some)
}

fn check_import(input: &[u8]) -> bool {
    let fields = json!({ "pem_bundle": x509::encode_pem("CERTIFICATE", input) });
    send_write("issuers/import/cert", &fields, &[]).is_some()
}

#[test]
fn every_parser_accepts_its_seeds() {
    for (parser, (seeds, check)) in [DER, JOSE].concat().into_iter().enumerate() {
        for (index, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {index}");
        }
    }
}

//! `recorded.json`: certificates, requests and answers made by OpenSSL 3.0, valid for a hundred
//! years.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use strongroom_kit::testing::{MockHttpServer, MockResponse};

use super::*;

const NOW: u64 = 1_900_000_000;

fn recorded() -> Value {
    serde_json::from_str(include_str!("recorded.json")).unwrap()
}

fn bytes(value: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(value.as_str().unwrap()).unwrap()
}

fn id_of(name: &str) -> Vec<u8> {
    let recorded = recorded();
    let (own, ca) = (
        bytes(&recorded[name]["certificate"]),
        bytes(&recorded["ca"]),
    );
    let parse = |der| x509_parser::parse_x509_certificate(der).unwrap().1;
    certificate_id(&parse(&own), &parse(&ca))
}

fn says(answer: &[u8], name: &str, now: u64) -> Option<ParsedOcspCertStatus> {
    let ca = CertificateDer::from(bytes(&recorded()["ca"]));
    verify_response(answer, &id_of(name), &ca, &[], now).map(|(status, _)| status)
}

#[test]
fn requests_are_those_of_openssl() {
    for name in ["good", "revoked", "other"] {
        assert_eq!(
            encode_request(&id_of(name)),
            bytes(&recorded()[name]["request"]),
            "{name}"
        );
    }
}

#[test]
fn responses_are_parsed() {
    let recorded = recorded();
    let answer = |name: &str| bytes(&recorded[name]["answer"]);
    for (name, want) in [
        ("good", ParsedOcspCertStatus::Good),
        ("revoked", ParsedOcspCertStatus::Revoked),
        ("other", ParsedOcspCertStatus::Unknown),
    ] {
        assert_eq!(says(&answer(name), name, NOW), Some(want), "{name}");
    }
    assert_eq!(
        says(&bytes(&recorded["by_ca"]), "good", NOW),
        Some(ParsedOcspCertStatus::Good)
    );
    // By somebody who may not sign answers, about somebody else, not yet, not any more.
    assert_eq!(says(&bytes(&recorded["by_other"]), "good", NOW), None);
    assert_eq!(says(&answer("good"), "revoked", NOW), None);
    assert_eq!(says(&answer("good"), "good", 1_700_000_000), None);
    assert_eq!(says(&answer("good"), "good", 5_000_000_000), None);
}

#[test]
fn no_bit_flip_improves_the_status_in_a_response() {
    let whole = bytes(&recorded()["revoked"]["answer"]);
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut forged = whole.clone();
            forged[at] ^= 1 << bit;
            assert_ne!(
                says(&forged, "revoked", NOW),
                Some(ParsedOcspCertStatus::Good),
                "{at} {bit}"
            );
        }
        assert_eq!(says(&whole[..at], "revoked", NOW), None);
    }
}

#[tokio::test]
async fn servers_are_asked_until_one_knows() {
    let recorded = recorded();
    let ca = bytes(&recorded["ca"]);
    let answers = ["good", "revoked"].map(|name| {
        (
            name,
            bytes(&recorded[name]["request"]),
            bytes(&recorded[name]["answer"]),
        )
    });
    let server = MockHttpServer::start(move |asked| {
        // The stand-in takes bodies for text: the serial is at their end.
        let about = answers
            .iter()
            .find(|(_, request, _)| asked.body.as_bytes().last() == request.last());
        MockResponse::bytes(200, about.unwrap().2.clone())
    });
    let server = server.await.unwrap();
    let away = "http://127.0.0.1:1".to_owned();
    for (name, servers, all, fail_open, want) in [
        ("good", vec![server.url.clone()], false, false, Ok(true)),
        (
            "good",
            vec![away.clone(), server.url.clone()],
            false,
            false,
            Ok(true),
        ),
        (
            "good",
            vec![away.clone(), server.url.clone()],
            true,
            false,
            Err(()),
        ),
        ("good", vec![away.clone()], false, false, Err(())),
        ("good", vec![], false, false, Err(())),
        ("good", vec![away.clone()], false, true, Ok(true)),
        (
            "revoked",
            vec![away, server.url.clone()],
            false,
            true,
            Ok(false),
        ),
    ] {
        let wanted = OcspCheckOptions {
            server_overrides: &servers,
            trusted_signers: Vec::new(),
            query_all_servers: all,
            fail_open,
            max_age_seconds: 0,
            max_retries: 0,
        };
        let chain = [bytes(&recorded[name]["certificate"]), ca.clone()];
        let got = is_good(&chain, &wanted, NOW).await;
        assert_eq!(got.map_err(drop), want, "{name} {servers:?}");
    }
    assert_eq!(server.requests().len(), 2);
    assert_eq!(
        server.requests()[0].header("content-type"),
        "application/ocsp-request"
    );
}

proptest::proptest! {
    #[test]
    fn arbitrary_responses_do_not_panic(bytes: Vec<u8>) {
        proptest::prop_assert_eq!(says(&bytes, "good", NOW), None);
    }
}

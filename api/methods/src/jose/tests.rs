//! `vectors.json`: examples of the RFCs, and for algorithms without one tokens that the Python
//! library `jwcrypto` has made.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::json;
use strongroom_kit::testing::mutations;

use super::*;

#[derive(Deserialize)]
struct Vector {
    source: String,
    key: Value,
    token: String,
}

fn vectors() -> Vec<Vector> {
    serde_json::from_str(include_str!("vectors.json")).unwrap()
}

fn set(keys: &[&Value]) -> Vec<JwsVerificationKey> {
    parse_jwks(json!({"keys": keys}).to_string().as_bytes()).unwrap()
}

/// RFC 7515, A.2, whose claims are JSON.
fn joe() -> Vector {
    vectors().remove(0)
}

#[test]
fn each_token_is_verified_by_its_own_key_and_no_other() {
    let all = vectors();
    for Vector { source, key, token } in &all {
        let parsed = UnverifiedJwt::parse(token).unwrap();
        assert!(parsed.is_signed_by(&set(&[key])), "{source}");
        for other in all.iter().filter(|other| other.key != *key) {
            let nameless = UnverifiedJwt {
                key_id: None,
                ..UnverifiedJwt::parse(token).unwrap()
            };
            assert!(
                !nameless.is_signed_by(&set(&[&other.key])),
                "{source} {}",
                other.source
            );
        }
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let mut signature = BASE64_URL_SAFE_NO_PAD.decode(signature).unwrap();
        for at in 0..signature.len() {
            signature[at] ^= 1;
            let forged = [signed, ".", &BASE64_URL_SAFE_NO_PAD.encode(&signature)].concat();
            assert!(
                !UnverifiedJwt::parse(&forged)
                    .unwrap()
                    .is_signed_by(&set(&[key])),
                "{source} {at}"
            );
            signature[at] ^= 1;
        }
    }
}

#[test]
fn claims_are_given_after_the_signature_only() {
    let Vector { key, token, .. } = joe();
    let claims = UnverifiedJwt::parse(&token).unwrap().verify(&set(&[&key]));
    assert_eq!(claims.unwrap()["iss"], "joe");
    assert!(UnverifiedJwt::parse(&token).unwrap().verify(&[]).is_none());
}

#[test]
fn tokens_that_no_public_key_can_verify_are_rejected() {
    let Vector { key, token, .. } = joe();
    let rest = token.split_once('.').unwrap().1;
    let with = |header: &str| [&BASE64_URL_SAFE_NO_PAD.encode(header), ".", rest].concat();
    for (text, want) in [
        (
            with(r#"{"alg":"none"}"#),
            JwsParseError::UnsupportedAlgorithm,
        ),
        (
            with(r#"{"alg":"HS256"}"#),
            JwsParseError::UnsupportedAlgorithm,
        ),
        (
            with(r#"{"alg":"rs256"}"#),
            JwsParseError::UnsupportedAlgorithm,
        ),
        (
            with(r#"{"alg":"RS256","crit":["b64"],"b64":false}"#),
            JwsParseError::CriticalExtension,
        ),
        (
            with(r#"{"alg":"RS256","b64":false}"#),
            JwsParseError::CriticalExtension,
        ),
        (
            with(r#"{"alg":"none","alg":"RS256"}"#),
            JwsParseError::Malformed,
        ),
        (
            with(r#"{"alg":"RS256","x":1,"x":2}"#),
            JwsParseError::Malformed,
        ),
        (with(r#"["RS256",null,null]"#), JwsParseError::Malformed),
        (
            with(r#"["RS256",null,null,null]"#),
            JwsParseError::Malformed,
        ),
        (with(r#"{"kid":"a"}"#), JwsParseError::Malformed),
        (with("x"), JwsParseError::Malformed),
        ("a.b".to_owned(), JwsParseError::WrongPartCount),
        (String::new(), JwsParseError::WrongPartCount),
        (format!("{token}.x"), JwsParseError::WrongPartCount),
        (format!("{token}="), JwsParseError::Malformed),
    ] {
        assert_eq!(UnverifiedJwt::parse(&text).err(), Some(want), "{text}");
    }
    // The signature of a token whose header was exchanged is wrong, whatever the algorithm.
    let other = with(r#"{"alg":"PS256"}"#);
    assert!(
        !UnverifiedJwt::parse(&other)
            .unwrap()
            .is_signed_by(&set(&[&key]))
    );
}

#[test]
fn a_key_verifies_only_for_its_declared_use() {
    let Vector { key, token, .. } = joe();
    for (field, value, want) in [
        ("alg", json!("RS256"), true),
        ("alg", json!("RS512"), false),
        ("alg", json!("RSA-OAEP"), false),
        ("use", json!("sig"), true),
        ("use", json!("enc"), false),
        ("key_ops", json!(["verify"]), true),
        ("key_ops", json!(["encrypt"]), false),
        ("x5c", json!(["…"]), true),
    ] {
        let mut key = key.clone();
        key[field] = value;
        let parsed = UnverifiedJwt::parse(&token).unwrap();
        assert_eq!(parsed.is_signed_by(&set(&[&key])), want, "{key}");
    }
}

#[test]
fn a_named_key_is_looked_for_by_its_name() {
    let Vector { key, token, .. } = joe();
    let named = |name: &str| {
        let mut key = key.clone();
        key["kid"] = name.into();
        set(&[&key])
    };
    for (asked, key, want) in [
        (None, named("a"), true),
        (Some("a"), named("a"), true),
        (Some("a"), set(&[&key]), true),
        (Some("b"), named("a"), false),
    ] {
        let token = UnverifiedJwt {
            key_id: asked.map(str::to_owned),
            ..UnverifiedJwt::parse(&token).unwrap()
        };
        assert_eq!(token.is_signed_by(&key), want, "{asked:?}");
    }
}

#[test]
fn keys_in_pem_are_those_of_the_set() {
    for algorithm in [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ] {
        let pair = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let certificate = rcgen::CertificateParams::default()
            .self_signed(&pair)
            .unwrap();
        let key = parse_pem_key(&pair.public_key_pem()).unwrap();
        assert_eq!(
            parse_pem_key(&certificate.pem()),
            Some(key),
            "{algorithm:?}"
        );
        assert_eq!(parse_pem_key(&pair.serialize_pem()), None);
    }
    assert_eq!(parse_pem_key("x"), None);
}

#[test]
fn no_mutated_token_is_verified() {
    let Vector { key, token, .. } = joe();
    let keys = set(&[&key]);
    assert!(
        UnverifiedJwt::parse(&token)
            .unwrap()
            .verify(&keys)
            .is_some()
    );
    // Mutations of the text, and of the JSON in the header.
    let (header, rest) = token.split_once('.').unwrap();
    let header = BASE64_URL_SAFE_NO_PAD.decode(header).unwrap();
    let headers =
        mutations(&header).map(|json| format!("{}.{rest}", BASE64_URL_SAFE_NO_PAD.encode(json)));
    let texts = mutations(token.as_bytes()).filter_map(|bytes| String::from_utf8(bytes).ok());
    let mut parsed = 0;
    for text in texts.chain(headers) {
        if let Ok(token) = UnverifiedJwt::parse(&text) {
            assert!(!token.is_signed_by(&keys), "{text}");
            assert!(
                token
                    .unverified_claims()
                    .is_none_or(|claims| claims.is_object())
            );
            parsed += 1;
        }
    }
    assert!(parsed > 0, "no mutation got past the syntax checks");
}

#[test]
fn a_mutated_key_set_verifies_only_with_the_original_key() {
    let Vector { key, token, .. } = joe();
    let token = UnverifiedJwt::parse(&token).unwrap();
    let original = set(&[&key]).remove(0).material;
    let mut changed = 0;
    for json in mutations(json!({"keys": [key]}).to_string().as_bytes()) {
        let mut keys = parse_jwks(&json).unwrap_or_default();
        keys.retain(|key| key.material != original);
        assert!(!token.is_signed_by(&keys), "{}", json.escape_ascii());
        changed += keys.len();
    }
    assert!(changed > 0, "no mutation got past the syntax checks");
}

#[test]
fn a_mutated_pem_key_is_parsed_or_rejected() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::default()
        .self_signed(&pair)
        .unwrap();
    for text in [pair.public_key_pem(), certificate.pem()] {
        let (_, pem) = x509_parser::pem::parse_x509_pem(text.as_bytes()).unwrap();
        let encode = |der: &[u8]| {
            let (label, body) = (&pem.label, base64::prelude::BASE64_STANDARD.encode(der));
            format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
        };
        assert!(parse_pem_key(&encode(&pem.contents)).is_some());
        let mut parsed = 0;
        for der in mutations(&pem.contents) {
            if parse_pem_key(&encode(&der)).is_some() {
                assert!(der.len() >= pem.contents.len(), "truncated: {der:02x?}");
                parsed += 1;
            }
        }
        assert!(parsed > 0, "no mutation got past the syntax checks");
    }
}

#[test]
fn white_space_in_tokens_and_pem_keys_is_ignored() {
    let Vector { key, token, .. } = joe();
    let (start, end) = token.split_at(64);
    for text in [
        format!("{token}\n"),
        format!("\u{feff} {token}\r\n"),
        format!("{start}\n  {end}"),
    ] {
        let claims = UnverifiedJwt::parse(&text).unwrap().verify(&set(&[&key]));
        assert_eq!(claims.unwrap()["iss"], "joe", "{text:?}");
    }
    let pem = rcgen::KeyPair::generate().unwrap().public_key_pem();
    for text in [pem.replace('\n', "\n    "), pem.replace('\n', " ")] {
        assert_eq!(parse_pem_key(&text).unwrap(), parse_pem_key(&pem).unwrap());
    }
}

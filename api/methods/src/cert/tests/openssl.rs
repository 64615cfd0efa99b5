//! `openssl.json`: what rcgen cannot create, from OpenSSL 3.0 and valid for a hundred years. `root`
//! has issued `v1`, `bmp`, `t61` and `intermediate` (`pathlen:0`), which has issued `below` and
//! `too_deep_ca`. `by_client` is signed by `v1`. Only the CAs have extensions.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{
    revocation::{login_with, pem},
    *,
};

fn recorded(name: &str) -> Vec<u8> {
    let all: Value = serde_json::from_str(include_str!("openssl.json")).unwrap();
    BASE64_STANDARD.decode(all[name].as_str().unwrap()).unwrap()
}

#[tokio::test]
async fn version_1_and_ca_certificates_log_in_along_a_valid_chain() {
    for (trusted, presented, expected) in [
        ("root", "v1", Some("v1")),
        ("root", "intermediate", Some("intermediate")),
        ("root", "below intermediate root", Some("below")),
        ("intermediate", "below", Some("below")),
        ("root", "bmp", Some("Zoë")),
        ("root", "t61", Some("Zoë")),
        ("root", "below", None),
        ("intermediate", "v1 root", None),
        ("root", "too_deep too_deep_ca intermediate", None),
        ("root", "by_client v1", None),
        ("root v1", "by_client", None),
    ] {
        let mut mount = TestMount::new(table("cert").unwrap());
        mount.now_ms = 1_900_000_000_000;
        mount.certificates = presented.split(' ').map(recorded).collect();
        let certificate: String = trusted
            .split(' ')
            .map(|name| pem(&recorded(name)))
            .collect();
        mount
            .data(Write, "certs/web", json!({"certificate": certificate}))
            .unwrap();
        let name = log_in(&mount, "")
            .await
            .ok()
            .map(|grant| grant.alias.unwrap().name);
        assert_eq!(name.as_deref(), expected, "{trusted}: {presented}");
        mount.now_ms = 9_000_000_000_000;
        assert!(log_in(&mount, "").await.is_err(), "expired: {presented}");
    }
}

#[tokio::test]
async fn an_ocsp_response_that_is_signed_with_sha_1_counts() {
    let role = json!({"certificate": pem(&recorded("root")), "ocsp_fail_open": true});
    for (own, response, expected) in [
        ("v1", "sha1_v1_good", None),
        (
            "intermediate",
            "sha1_intermediate_revoked",
            Some(NO_MATCHING_CHAIN),
        ),
    ] {
        let responses = vec![MockResponse::bytes(200, recorded(response))];
        let error = login_with(role.clone(), &[&recorded(own)], responses)
            .await
            .err();
        assert_eq!(error.map(|error| error.to_string()).as_deref(), expected);
    }
}

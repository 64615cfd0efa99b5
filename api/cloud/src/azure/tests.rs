//! Each source against a mock on loopback.

use std::fs;

use serde_json::json;
use strongroom_kit::testing::{MockHttpServer, MockResponse};

use super::*;
use crate::testing::{NOW, parameter, variables, verified_claims};

/// A token says how it was obtained.
async fn azure() -> MockHttpServer {
    let server = MockHttpServer::start(|request| {
        let field = |name| parameter(request, name);
        let (path, _) = request.line.split_once('?').unwrap_or((&request.line, ""));
        let proof = match path {
            "POST /t/oauth2/v2.0/token" => field("client_secret") + &field("client_assertion"),
            "GET /identity" => request.header("x-identity-header").to_owned(),
            "GET /metadata/identity/oauth2/token" => format!("imds-{}", request.header("metadata")),
            _ => return MockResponse::new(404, ""),
        };
        let token = format!(
            "{proof} {} {}{}",
            field("client_id"),
            field("scope"),
            field("resource")
        );
        match proof.as_str() {
            "expired" => MockResponse::new(
                401,
                json!({"error": "invalid_client", "error_codes": [7_000_222], "error_description": proof}),
            ),
            "busy" => MockResponse::new(503, ""),
            _ => MockResponse::new(
                200,
                json!({"access_token": token, "expires_on": (NOW + 3600).to_string()}),
            ),
        }
    });
    server.await.unwrap()
}

#[tokio::test]
async fn the_first_configured_source_is_used() {
    let (server, file) = (azure().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, "pod\n").unwrap();
    let identity = format!("{}/identity", server.url);
    let all = [
        ("AZURE_CLIENT_SECRET", "secret"),
        ("AZURE_FEDERATED_TOKEN_FILE", file.path().to_str().unwrap()),
        ("IDENTITY_ENDPOINT", &identity),
        ("AZURE_POD_IDENTITY_AUTHORITY_HOST", &server.url),
        ("IDENTITY_HEADER", "header"),
        ("AZURE_AUTHORITY_HOST", &server.url),
        ("AZURE_CLIENT_ID", "env"),
    ];
    let defaults = EntraClient {
        authority: "",
        tenant_id: "t",
        client_id: "given",
    };
    let token = async |first: usize| {
        let credentials = AzureCredentials::from_host(defaults, &variables(&all[first..])).unwrap();
        credentials.access_token("api", NOW).await.unwrap()
    };
    let expected = [
        "secret env api/.default",
        "pod env api/.default",
        "header env api",
        "imds-true env api",
    ];
    for (first, expected) in expected.into_iter().enumerate() {
        assert_eq!(token(first).await.reveal(), expected);
        assert_eq!(token(first).await.reveal(), expected);
        assert_eq!(server.requests().len(), first + 1);
    }
    fs::write(&file, "replaced").unwrap();
    token(1).await.invalidate();
    assert_eq!(token(1).await.reveal(), "replaced env api/.default");
    for incomplete in [all[2], ("AZURE_CLIENT_CERTIFICATE_PATH", "a")] {
        assert!(AzureCredentials::from_host(defaults, &variables(&[incomplete])).is_err());
    }
}

#[tokio::test]
async fn a_certificate_signs_an_assertion() {
    let (server, file) = (azure().await, tempfile::NamedTempFile::new().unwrap());
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::default()
        .self_signed(&key)
        .unwrap();
    let client = EntraClient {
        authority: &server.url,
        tenant_id: "t",
        client_id: "c",
    };
    let path = [(
        "AZURE_CLIENT_CERTIFICATE_PATH",
        file.path().to_str().unwrap(),
    )];
    let credentials = AzureCredentials::from_host(client, &variables(&path)).unwrap();
    fs::write(&file, key.serialize_pem() + &certificate.pem()).unwrap();
    let token = credentials.access_token("api", NOW).await.unwrap();
    let claims = verified_claims(token.reveal().split(' ').next().unwrap(), &key);
    assert_eq!(claims["aud"], format!("{}/t/oauth2/v2.0/token", server.url));
    assert_eq!((&claims["iss"], &claims["sub"]), (&json!("c"), &json!("c")));
    fs::write(&file, certificate.pem()).unwrap();
    let error = credentials.access_token("other", NOW).await.unwrap_err();
    assert!(error.to_string().contains("unencrypted RSA key"));
}

#[tokio::test]
async fn a_rejection_differs_from_an_outage() {
    let server = azure().await;
    let client = EntraClient {
        authority: &server.url,
        tenant_id: "t",
        client_id: "c",
    };
    let error = async |secret: &str| {
        let credentials = AzureCredentials::with_secret(client, secret.to_owned().into()).unwrap();
        credentials.access_token("api", NOW).await.unwrap_err()
    };
    assert_eq!(
        error("expired").await,
        Misconfigured("Entra ID: status 401, invalid_client, AADSTS7000222".to_owned())
    );
    assert!(matches!(
        error("busy").await,
        CredentialsError::Unavailable(_)
    ));
}

#[test]
fn the_cloud_names_of_the_azure_cli_are_aliases() {
    for (name, want) in [
        ("AzureCloud", Some(AzureCloud::PUBLIC)),
        ("AzureUSGovernment", Some(AzureCloud::US_GOVERNMENT)),
        ("AzureChinaCloud", Some(AzureCloud::CHINA)),
        ("Azure", None),
    ] {
        assert_eq!(AzureCloud::from_name_or_alias(name), want, "{name}");
    }
}

//! Each source against a mock on loopback.

use std::fs;

use serde_json::json;
use strongroom_kit::testing::{MockHttpServer, MockResponse};

use super::{CredentialsError::Unavailable, *};
use crate::testing::{NOW, key_file, parameter, token_services, variables};

async fn google() -> MockHttpServer {
    let server = MockHttpServer::start(|request| {
        token_services(request).unwrap_or_else(|| MockResponse::new(403, ""))
    });
    server.await.unwrap()
}

fn user(server: &MockHttpServer, refresh_token: &str) -> String {
    json!({"type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": refresh_token, "token_uri": format!("{}/token", server.url)}).to_string()
}

async fn token_of_host(pairs: &[(&str, &str)]) -> Result<String, CredentialsError> {
    let credentials = GoogleCredentials::from_host(&variables(pairs)).await?;
    Ok(credentials
        .access_token("a b", NOW)
        .await?
        .reveal()
        .to_owned())
}

#[tokio::test]
async fn the_first_configured_source_is_used() {
    let (server, home) = (google().await, tempfile::tempdir().unwrap());
    let path = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    fs::create_dir_all(path(".config/gcloud")).unwrap();
    fs::write(
        path(".config/gcloud/application_default_credentials.json"),
        user(&server, "refresh"),
    )
    .unwrap();
    fs::write(path("token"), "pod\n").unwrap();
    let external = json!({
        "type": "external_account", "audience": "a", "subject_token_type": "t", "token_url": format!("{}/token", server.url),
        "credential_source": {"file": path("token")},
    });
    fs::write(path("external.json"), external.to_string()).unwrap();
    let (key, external, home) = (key_file(&server), path("external.json"), path(""));
    let all = [
        ("GOOGLE_CREDENTIALS", key.as_str()),
        ("GOOGLE_APPLICATION_CREDENTIALS", &external),
        ("HOME", &home),
        (
            "GCE_METADATA_HOST",
            server.url.trim_start_matches("http://"),
        ),
    ];
    for (first, expected) in ["sa@x:", "federated:pod", "user", "machine"]
        .into_iter()
        .enumerate()
    {
        assert_eq!(token_of_host(&all[first..]).await.unwrap(), expected);
        assert_eq!(token_of_host(&all[first..]).await.unwrap(), expected);
        assert_eq!(server.requests().len(), first + 1);
    }
    assert_eq!(parameter(&server.requests()[3], "scopes"), "a,b");
    let missing = path("missing");
    let broken = [("GOOGLE_APPLICATION_CREDENTIALS", missing.as_str()), all[3]];
    assert!(
        matches!(token_of_host(&broken).await, Err(Misconfigured(why)) if why.contains(&missing))
    );
}

#[tokio::test]
async fn an_external_account_is_accepted_only_from_the_machine() {
    let (server, file) = (google().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, r#"{"id_token": "pod"}"#).unwrap();
    let external = json!({
        "type": "external_account", "audience": "a", "subject_token_type": "t", "token_url": format!("{}/token", server.url),
        "service_account_impersonation_url": format!("{}/v1/projects/-/serviceAccounts/other@x:generateAccessToken", server.url),
        "credential_source": {"file": file.path(), "format": {"type": "json", "subject_token_field_name": "id_token"}},
    });
    let external = external.to_string();
    assert!(
        matches!(GoogleCredentials::from_json(&external), Err(Misconfigured(why)) if why.contains("only from a file"))
    );
    let token = token_of_host(&[("GOOGLE_CREDENTIALS", &external)]).await;
    assert_eq!(token.unwrap(), "other-by-federated:pod");
}

#[tokio::test]
async fn a_rejection_differs_from_an_outage_and_quotes_no_secret() {
    let server = google().await;
    let token = async |refresh_token| {
        token_of_host(&[("GOOGLE_CREDENTIALS", &user(&server, refresh_token))]).await
    };
    assert_eq!(
        token("revoked").await,
        Err(Misconfigured(
            "Google's token endpoint: status 400, invalid_grant".to_owned()
        ))
    );
    assert!(matches!(token("busy").await, Err(Unavailable(_))));
}

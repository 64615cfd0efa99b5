//! Every source is a temporary file or a server on loopback.

use std::collections::BTreeMap;

use serde_json::json;
use strongroom_kit::testing::{MockHttpServer, MockResponse};

use super::*;

async fn sources() -> MockHttpServer {
    let key = |id: &str| {
        MockResponse::new(
            200,
            json!({"AccessKeyId": id, "SecretAccessKey": "s", "Token": "t"}),
        )
    };
    let server = MockHttpServer::start(move |request| {
        let has_session = request.header("x-aws-ec2-metadata-token") == "session";
        match request.line.as_str() {
            "POST /sts" if request.body.ends_with("&WebIdentityToken=token") => {
                let key = "<AccessKeyId>web</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>";
                let tag = "AssumeRoleWithWebIdentity";
                MockResponse::new(
                    200,
                    format!(
                        "<{tag}Response><{tag}Result><Credentials>{key}</Credentials></{tag}Result></{tag}Response>"
                    ),
                )
            }
            "GET /container" if request.header("authorization") == "token" => key("container"),
            "GET /busy" => MockResponse::new(503, ""),
            "PUT /latest/api/token" => MockResponse::new(200, "session"),
            "GET /latest/meta-data/iam/security-credentials/" if has_session => {
                MockResponse::new(200, "role\n")
            }
            "GET /latest/meta-data/iam/security-credentials/role" if has_session => key("instance"),
            _ => MockResponse::new(403, ""),
        }
    });
    server.await.unwrap()
}

async fn key_id(variables: &BTreeMap<&str, String>) -> Result<String, CredentialsError> {
    let credentials = AwsCredentials::from_host(&|name| variables.get(name).cloned()).await?;
    assert_eq!(credentials.secret_access_key.reveal(), "s");
    Ok(credentials.access_key_id)
}

fn file(folder: &tempfile::TempDir, name: &str, content: &str) -> String {
    let path = folder.path().join(name);
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

#[tokio::test]
async fn the_first_configured_source_is_used() {
    let (server, folder) = (sources().await, tempfile::tempdir().unwrap());
    let token = file(&folder, "token", "token\n");
    let profiles = "[other]\r\naws_access_key_id=x\r\n[ default ] # a\r\naws_access_key_id = profile ; b\r\nAWS_SECRET_ACCESS_KEY=s\r\n";
    let mut variables = BTreeMap::from([
        ("AWS_ACCESS_KEY_ID", "environment\n".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "s\n".to_owned()),
        (
            "AWS_SHARED_CREDENTIALS_FILE",
            file(&folder, "credentials", profiles),
        ),
        (
            "AWS_CONFIG_FILE",
            file(&folder, "config", "[default]\nregion = eu-west-1"),
        ),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/a".to_owned()),
        ("AWS_ENDPOINT_URL_STS", format!("{}/sts", server.url)),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            format!("{}/container", server.url),
        ),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.url.clone()),
    ]);
    for (source, variable) in [
        ("environment", "AWS_ACCESS_KEY_ID"),
        ("profile", "AWS_SHARED_CREDENTIALS_FILE"),
        ("web", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("container", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        ("instance", "AWS_ROLE_ARN"),
    ] {
        assert_eq!(key_id(&variables).await.unwrap(), source);
        variables.remove(variable);
    }
    variables.insert("AWS_EC2_METADATA_DISABLED", "TRUE".to_owned());
    let error = key_id(&variables).await.unwrap_err().to_string();
    assert!(error.starts_with("no AWS credentials"), "{error}");
}

#[tokio::test]
async fn a_failing_source_does_not_fall_through_to_the_instance() {
    let (server, folder) = (sources().await, tempfile::tempdir().unwrap());
    let token = file(&folder, "token", "token");
    let config = format!(
        "[profile web]\nrole_arn=a\nweb_identity_token_file={token}\n[profile chained]\nrole_arn=a\n[profile half]\naws_access_key_id=a"
    );
    let base = BTreeMap::from([
        ("AWS_CONFIG_FILE", file(&folder, "config", &config)),
        ("AWS_ENDPOINT_URL_STS", format!("{}/sts", server.url)),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.url.clone()),
    ]);
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    for (variable, value, want) in [
        ("AWS_PROFILE", "web", r#"Ok("web")"#),
        ("AWS_PROFILE", "chained", "role_arn is not supported"),
        ("AWS_PROFILE", "half", "must both be set"),
        ("AWS_PROFILE", "absent", "any readable profile file"),
        (
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            &token,
            "requires AWS_ROLE_ARN",
        ),
        (
            container,
            &format!("{}/container", server.url),
            "status 403",
        ),
        (container, &format!("{}/busy", server.url), "Unavailable"),
    ] {
        let mut variables = base.clone();
        variables.insert(variable, value.to_owned());
        let got = format!("{:?}", key_id(&variables).await);
        assert!(got.contains(want), "{value}: {got}");
    }
}

/// Only parses: nothing is called.
#[test]
fn a_container_token_is_not_sent_in_clear_text_to_other_hosts() {
    for (variable, value, is_allowed) in [
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "https://a.test/",
            true,
        ),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "http://a.test/",
            false,
        ),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/a", true),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ".a.test/", false),
    ] {
        let url = metadata::container_url(&|name| (name == variable).then(|| value.to_owned()));
        assert_eq!(url.is_ok(), is_allowed, "{value}");
    }
}

#[tokio::test]
async fn credentials_are_cached_until_they_expire_or_are_rejected() {
    use std::sync::atomic::{AtomicU32, Ordering};
    let fetches = AtomicU32::new(0);
    let server = MockHttpServer::start(move |_| {
        let id = fetches.fetch_add(1, Ordering::Relaxed).to_string();
        let key = json!({"AccessKeyId": id, "SecretAccessKey": "s", "Expiration": "1970-01-01T06:00:00Z"});
        MockResponse::new(200, key)
    });
    let server = server.await.unwrap();
    let get = async |path: &str, now| {
        let url = format!("{}/{path}", server.url);
        let environment = crate::testing::variables(&[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        CachedAwsCredentials::from_host(&environment, now)
            .await
            .unwrap()
    };
    let first = get("a", 0).await;
    assert_eq!(get("a", 0).await.credentials.access_key_id, "0");
    first.invalidate();
    assert_eq!(get("a", 0).await.credentials.access_key_id, "1");
    for want in ["2", "3"] {
        assert_eq!(
            get("expired", 6 * 3600).await.credentials.access_key_id,
            want
        );
    }
}

//! Against mocks of Microsoft Graph and Google's APIs on loopback.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use strongroom_kit::{
    Failure, LoginGrant,
    Operation::{Read, Write},
    testing::{MockHttpServer, MockRequest, MockResponse, TestMount},
};

use crate::{
    cloud::tests::{set_environment, token_services},
    jose::{UnverifiedJwt, parse_pem_key, signer::TestJwtSigner},
    table,
};

struct Fixture {
    mount: TestMount<'static>,
    signer: TestJwtSigner,
}

impl Fixture {
    fn new() -> Self {
        let mount = TestMount::new(table("jwt").unwrap());
        let role = json!({"role_type": "jwt", "user_claim": "sub", "bound_subject": "ada@x", "groups_claim": "groups", "claim_mappings": {"/Job/team": "team"}});
        mount.data(Write, "role/r", role).unwrap();
        Self {
            mount,
            signer: TestJwtSigner::new("a"),
        }
    }

    /// Returns the warnings.
    async fn configure(&self, provider_config: Value) -> Result<Vec<String>, Failure> {
        let config = json!({"jwt_validation_pubkeys": [self.signer.pem()], "provider_config": provider_config});
        Ok(self.mount.run(Write, "config", config).await?.warnings)
    }

    async fn log_in(&self, mut claims: Value, access_token: &str) -> Result<LoginGrant, Failure> {
        claims["sub"] = "ada@x".into();
        claims["iat"] = (self.mount.now_ms / 1000).into();
        let body = json!({"role": "r", "jwt": self.signer.sign(&claims), "distributed_claim_access_token": access_token});
        Ok(*self.mount.run(Write, "login", body).await?.grant.unwrap())
    }
}

#[tokio::test]
async fn a_provider_config_is_validated() {
    let fixture = Fixture::new();
    for (config, expected) in [
        (json!({"provider": ""}), "not found in custom providers"),
        (
            json!({"provider": "azure", "fetch_groups": "x"}),
            "fetch_groups",
        ),
        (json!({"provider": "azure", "api_url": "x"}), "api_url"),
        (
            json!({"provider": "gsuite", "fetch_groups": true, "api_url": "https://elsewhere.invalid"}),
            "gsuite_service_account is required",
        ),
        (
            json!({"provider": "gsuite", "impersonate_principal": "a/b"}),
            "not the email address",
        ),
        (
            json!({"provider": "gsuite", "gsuite_service_account": "{}"}),
            "not the JSON key",
        ),
        (
            json!({"provider": "gsuite", "gsuite_service_account": "no-such-file"}),
            "nor a readable file",
        ),
        (
            json!({"provider": "gsuite", "gsuite_service_account": "key.json", "api_url": "http://127.0.0.1"}),
            "with api_url",
        ),
    ] {
        let error = fixture.configure(config).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let warnings = fixture
        .configure(json!({"provider": "azure", "fetch_group": true}))
        .await
        .unwrap();
    assert_eq!(
        warnings,
        ["provider_config: unknown keys; ignored [fetch_group]"]
    );
    fixture.mount.data.set_feature_level(1);
    let error = fixture
        .configure(json!({"provider": "azure"}))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("needs feature level 2"));
    assert_eq!(fixture.configure(json!({"a": 1})).await.unwrap().len(), 1);
}

#[tokio::test]
async fn groups_in_one_string_are_split() {
    let fixture = Fixture::new();
    for (provider, groups) in [
        ("secureauth", json!("a,b")),
        ("ibmisam", json!("a b")),
        ("ibmisam", json!(["a", "b"])),
    ] {
        fixture
            .configure(json!({"provider": provider}))
            .await
            .unwrap();
        let grant = fixture.log_in(json!({"groups": groups}), "").await.unwrap();
        assert_eq!(grant.group_aliases, ["a", "b"], "{provider}");
    }
}

#[tokio::test]
async fn azure_groups_beyond_the_tokens_limit_come_from_microsoft_graph() {
    let graph = MockHttpServer::start(|request| match request.header("authorization") {
        "Bearer good" => MockResponse::new(200, json!({"value": [request.line]})),
        "Bearer busy" => MockResponse::new(503, ""),
        _ => MockResponse::new(401, ""),
    });
    let (graph, fixture) = (graph.await.unwrap(), Fixture::new());
    let overage = json!({"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {"endpoint": format!("{}/source", graph.url)}}});
    fixture
        .configure(json!({"provider": "azure", "api_url": graph.url}))
        .await
        .unwrap();
    let groups = async |claims: &Value, token| {
        fixture
            .log_in(claims.clone(), token)
            .await
            .map(|grant| grant.group_aliases)
    };
    let few = json!({"groups": ["a"]});
    assert_eq!(groups(&few, "good").await.unwrap(), ["a"]);
    assert_eq!(groups(&overage, "good\n").await.unwrap(), ["POST /source"]);
    assert!(matches!(
        groups(&overage, "busy").await,
        Err(Failure::Away(_))
    ));
    for (claims, token) in [(&overage, ""), (&overage, "expired"), (&json!({}), "good")] {
        assert!(
            matches!(groups(claims, token).await, Err(Failure::BadRequest(_))),
            "{token}"
        );
    }
    fixture
        .configure(json!({"provider": "azure", "api_url": graph.url, "fetch_groups": true}))
        .await
        .unwrap();
    assert_eq!(
        groups(&few, "good").await.unwrap(),
        ["POST /v1.0/me/getMemberObjects"]
    );
}

/// Google's token endpoint and Directory API. `ada@x` is in `a` and `b`, `a` is in `c`, and `c` is
/// in `a` and `d`.
fn google(request: &MockRequest, public_key: &str) -> MockResponse {
    let (path, query) = request
        .line
        .split_once('?')
        .unwrap_or((&request.line, &request.body));
    let query: BTreeMap<_, _> = url::form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect();
    let field = |name: &str| query.get(name).map_or("", String::as_str);
    if path == "POST /token" {
        let claims = UnverifiedJwt::parse(field("assertion"))
            .unwrap()
            .verify(&[parse_pem_key(public_key).unwrap()]);
        return match claims
            .is_some_and(|claims| claims["iss"] == "sa@x" && claims["sub"] == "admin@x")
        {
            true => MockResponse::new(200, json!({"access_token": "access"})),
            false => MockResponse::new(401, json!({"error": "unauthorized_client"})),
        };
    }
    if request.header("authorization") != "Bearer access" {
        return MockResponse::new(401, "");
    }
    let body = match (path, field("userKey"), field("pageToken")) {
        ("GET /admin/directory/v1/users/ada@x", ..) => {
            json!({"customSchemas": {field("customFieldMask"): {"team": "ops"}, "sub": {}}})
        }
        (_, "ada@x", "") => json!({"groups": [{"email": "a"}], "nextPageToken": "2"}),
        (_, "ada@x", "2") => json!({"groups": [{"email": "b"}]}),
        (_, "a", _) => json!({"groups": [{"email": "c"}]}),
        (_, "c", _) => json!({"groups": [{"email": "a"}, {"email": "d"}]}),
        _ => json!({}),
    };
    MockResponse::new(200, body)
}

#[tokio::test]
async fn google_workspace_groups_and_schemas_come_from_the_directory_api() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let public_key = key.public_key_pem();
    let server = MockHttpServer::start(move |request| google(request, &public_key));
    let (server, fixture) = (server.await.unwrap(), Fixture::new());
    let account = json!({"client_email": "sa@x", "private_key": key.serialize_pem(), "token_uri": format!("{}/token", server.url)});
    let mut config = json!({
        "provider": "gsuite", "api_url": server.url, "gsuite_service_account": account.to_string(), "gsuite_admin_impersonate": "admin@x",
        "fetch_groups": true, "fetch_user_info": true, "user_custom_schemas": "Job",
    });
    for (depth, expected) in [(0, "a b"), (1, "a b c"), (u64::MAX, "a b c d")] {
        config["groups_recurse_max_depth"] = depth.into();
        fixture.configure(config.clone()).await.unwrap();
        let grant = fixture.log_in(json!({}), "").await.unwrap();
        assert_eq!(grant.group_aliases.join(" "), expected);
        assert_eq!(grant.metadata["team"], "ops");
    }
    let requests = server.requests();
    assert_eq!(
        requests
            .iter()
            .filter(|request| request.line == "POST /token")
            .count(),
        1
    );
    config["gsuite_admin_impersonate"] = "other@x".into();
    fixture.configure(config.clone()).await.unwrap();
    assert!(matches!(
        fixture.log_in(json!({}), "").await,
        Err(Failure::Refused(_))
    ));
    config
        .as_object_mut()
        .unwrap()
        .remove("gsuite_service_account");
    assert_eq!(
        fixture.mount.data(Read, "config", "{}").unwrap()["provider_config"],
        config
    );
}

#[tokio::test]
async fn google_workspace_is_called_with_the_servers_credentials_without_a_key() {
    let server = MockHttpServer::start(|request| {
        let groups = json!({"groups": [{"email": request.header("authorization")}]});
        token_services(request).unwrap_or_else(|| MockResponse::new(200, groups))
    });
    let (server, fixture) = (server.await.unwrap(), Fixture::new());
    set_environment(&[(
        "GCE_METADATA_HOST",
        server.url.trim_start_matches("http://"),
    )]);
    for (principal, admin, token) in [
        ("", "", "Bearer machine"),
        ("", "admin@x", "Bearer machine"),
        ("other@x", "", "Bearer other-by-machine"),
        ("other@x", "admin@x", "Bearer other@x:admin@x"),
    ] {
        let config = json!({"provider": "gsuite", "api_url": server.url, "fetch_groups": true, "impersonate_principal": principal, "gsuite_admin_impersonate": admin});
        fixture.configure(config).await.unwrap();
        let grant = fixture
            .log_in(json!({"Job": {"team": "ops"}}), "")
            .await
            .unwrap();
        assert_eq!(grant.group_aliases, [token]);
    }
}

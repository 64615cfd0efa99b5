//! Texts and answers are recorded from `bao` 2.7.2.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use serde_json::{Value, json};
use strongroom_kit::{
    AuthRequirement, Failure, LoginGrant,
    Operation::{Read, Write},
    Seconds,
    testing::{MockHttpServer, MockResponse, TestMount},
};

use crate::{jose::signer::TestJwtSigner, table};

const NOW: u64 = 1_700_000_000;

fn mount() -> TestMount<'static> {
    TestMount::new(table("jwt").unwrap())
}

async fn say(mount: &TestMount<'_>, path: &str, body: Value) -> String {
    match mount.run(Write, path, body).await {
        Ok(answer) => answer.warnings.join(", "),
        Err(failure) => failure.to_string(),
    }
}

async fn log_in(mount: &TestMount<'_>, role: &str, jwt: &str) -> Result<LoginGrant, Failure> {
    let answer = mount.run(Write, "login", json!({"role": role, "jwt": jwt}));
    Ok(*answer.await?.grant.unwrap())
}

async fn refused(mount: &TestMount<'_>, role: &str, jwt: &str) -> String {
    log_in(mount, role, jwt).await.unwrap_err().to_string()
}

/// A mount that takes tokens of the signer, with the role `dev` for the audience `vault`.
async fn with_key(signer: &TestJwtSigner) -> TestMount<'static> {
    let mount = mount();
    let config = json!({"jwt_validation_pubkeys": [signer.pem()], "bound_issuer": "me", "default_role": "Dev"});
    assert_eq!(say(&mount, "config", config).await, "");
    let role = json!({"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault", "policies": "a,b", "ttl": "5m"});
    assert_eq!(say(&mount, "role/DEV", role).await, "");
    mount
}

fn claims() -> Value {
    json!({"iss": "me", "sub": "bob", "aud": "vault", "iat": NOW, "exp": NOW + 100})
}

fn with(changes: Value) -> Value {
    let mut claims = claims();
    claims
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    claims
}

#[tokio::test]
async fn settings_that_cannot_be_are_refused() {
    let (mount, pem) = (mount(), TestJwtSigner::new("a").pem());
    let one =
        "set exactly one of jwks_url, jwks_pairs, jwt_validation_pubkeys and oidc_discovery_url";
    let key = |more: Value| {
        let mut all = json!({"jwt_validation_pubkeys": &pem});
        all.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        all
    };
    for (config, want) in [
        (json!({}), one),
        (key(json!({"jwks_url": "http://127.0.0.1:1"})), one),
        (
            json!({"jwt_validation_pubkeys": "x"}),
            "error parsing public key: data does not contain any valid public keys",
        ),
        (
            key(json!({"oidc_client_id": "a"})),
            "both 'oidc_client_id' and 'oidc_client_secret' must be set for OIDC",
        ),
        (
            key(json!({"oidc_client_id": "a", "oidc_client_secret": "b"})),
            "'oidc_discovery_url' must be set for OIDC",
        ),
        (
            key(json!({"jwt_supported_algs": "RS256,HS256"})),
            "invalid jwt_supported_algs: unsupported signing algorithm \"HS256\"",
        ),
        (
            key(json!({"jwt_supported_algs": "none"})),
            "invalid jwt_supported_algs: unsupported signing algorithm \"none\"",
        ),
        (
            key(json!({"oidc_response_types": "x"})),
            "invalid response_types [x]. 'code' and 'id_token' are allowed",
        ),
        (
            key(json!({"oidc_response_types": "id_token"})),
            "the response type id_token needs oidc_response_mode=form_post",
        ),
        (
            key(json!({"oidc_response_mode": "x"})),
            "invalid response_mode: \"x\"",
        ),
        (
            key(json!({"provider_config": {"provider": "x"}})),
            "invalid provider_config: provider \"x\" not found in custom providers",
        ),
        (
            json!({"jwks_url": "http://127.0.0.1:1", "jwks_ca_pem": "x"}),
            "error checking jwks URL: the CA certificates are not valid PEM certificates",
        ),
    ] {
        assert_eq!(
            say(&mount, "config", config.clone()).await,
            want,
            "{config}"
        );
    }
    assert_eq!(
        mount.run(Read, "config", "{}").await.unwrap_err(),
        Failure::NotFound
    );
    assert_eq!(
        refused(&mount, "a", "b").await,
        "could not load configuration"
    );
}

#[tokio::test]
async fn settings_are_shown_without_the_secret() {
    let mount = mount();
    let config = json!({"oidc_discovery_url": "http://127.0.0.1:1", "oidc_client_id": "a", "oidc_client_secret": "hunter2", "skip_jwks_validation": true});
    assert!(
        say(&mount, "config", config)
            .await
            .starts_with("error checking oidc discovery URL: ")
    );
    let response = mount.run(Read, "config", "{}").await.unwrap();
    let text = String::from_utf8(response.data.unwrap().to_vec()).unwrap();
    assert!(
        !text.contains("secret") && !text.contains("hunter2"),
        "{text}"
    );
    let shown: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        (&shown["status"], &shown["namespace_in_state"]),
        (&json!("invalid"), &json!(true))
    );
    assert!(
        mount.data.paths().contains(&("config".to_owned(), true)),
        "wrapped"
    );
}

#[tokio::test]
async fn roles_that_cannot_be_are_refused() {
    let mount = mount();
    let bound = |more: Value| {
        let mut all = json!({"role_type": "jwt", "user_claim": "sub", "bound_subject": "s"});
        all.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        all
    };
    for (role, want) in [
        (json!({}), "a user claim must be defined on the role"),
        (
            json!({"user_claim": "sub"}),
            "a role of type oidc, which is the default, needs allowed_redirect_uris",
        ),
        (
            json!({"user_claim": "sub", "role_type": "jwt"}),
            "the role needs at least one bound constraint",
        ),
        (json!({"role_type": "x"}), "invalid 'role_type': x"),
        (
            bound(json!({"bound_claims_type": "x"})),
            "invalid 'bound_claims_type': x",
        ),
        (
            bound(json!({"bound_claims_type": "glob", "bound_claims": {"a": 1}})),
            "claim is not a string: a",
        ),
        (
            bound(json!({"bound_claims": {"a": {"b": 1}}})),
            "claim is not a string or list: a",
        ),
        (
            bound(json!({"claim_mappings": {"a": "role"}})),
            "metadata key \"role\" is reserved and may not be a mapping destination",
        ),
        (
            bound(json!({"claim_mappings": {"a": "b", "c": "b"}})),
            "multiple keys are mapped to metadata key \"b\"",
        ),
        (
            bound(json!({"oauth2_metadata": "x"})),
            "Unrecognized oauth2 metadata name x",
        ),
        (
            bound(json!({"callback_mode": "x"})),
            "invalid 'callback_mode': x",
        ),
        (
            bound(json!({"token_ttl": 10, "token_max_ttl": 5})),
            "'token_ttl' cannot be greater than 'token_max_ttl'",
        ),
        (
            bound(json!({"token_period": "999999h"})),
            "the token period (\"999999h0m0s\") exceeds the mount's maximum TTL (\"768h0m0s\")",
        ),
        (
            bound(json!({"token_max_ttl": "999999h"})),
            "token_max_ttl exceeds the mount's maximum TTL, which limits the tokens instead",
        ),
    ] {
        assert_eq!(say(&mount, "role/x", role.clone()).await, want, "{role}");
    }
    let role = bound(
        json!({"expiration_leeway": "1m", "not_before_leeway": -1, "clock_skew_leeway": "0", "num_uses": 3}),
    );
    assert_eq!(say(&mount, "role/Y", role).await, "");
    let role = mount.run(Read, "role/y", "{}").await.unwrap().data.unwrap();
    let role: Value = serde_json::from_slice(&role).unwrap();
    let fields = [
        "expiration_leeway",
        "not_before_leeway",
        "clock_skew_leeway",
        "num_uses",
        "token_num_uses",
        "callback_mode",
    ];
    assert_eq!(
        json!(fields.map(|name| &role[name])),
        json!([60, -1, 0, 3, 3, "client"])
    );
}

#[tokio::test]
async fn a_token_of_a_known_key_logs_in() {
    let signer = TestJwtSigner::new("a");
    let mut mount = with_key(&signer).await;
    let token = signer.sign(&claims());
    let grant = log_in(&mount, "dev", &token).await.unwrap();
    assert_eq!(grant, log_in(&mount, "", &token).await.unwrap());
    assert_eq!(
        json!(grant.alias),
        json!({"name": "bob", "metadata": {"role": "dev"}})
    );
    assert_eq!(
        (grant.display_name.as_str(), json!(grant.metadata)),
        ("bob", json!({"role": "dev"}))
    );
    assert_eq!(
        (grant.token.ttl, grant.token.policies.as_slice()),
        (Seconds(300), &["a".to_owned(), "b".to_owned()][..])
    );

    let invalid = |reason: &str| format!("error validating token: {reason}");
    let unsigned = invalid(
        "error verifying token signature: no known key successfully validated the token signature",
    );
    for (token, want) in [
        (String::new(), "missing token".to_owned()),
        (
            "abc".to_owned(),
            invalid("error verifying token signature: compact JWS format must have three parts"),
        ),
        (TestJwtSigner::new("a").sign(&claims()), unsigned.clone()),
        ([&token[..token.len() - 4], "AAAA"].concat(), unsigned),
        (
            signer.sign(&with(json!({"iss": "you"}))),
            invalid("invalid issuer (iss) claim"),
        ),
        (
            signer.sign(&with(json!({"aud": "z"}))),
            invalid(
                "invalid audience (aud) claim: audience claim does not match any expected audience",
            ),
        ),
        (
            signer.sign(&with(json!({"exp": NOW - 100}))),
            invalid("invalid expiration time (exp) claim: token is expired"),
        ),
        (
            signer.sign(&with(json!({"sub": null}))),
            "claim \"sub\" not found in token".to_owned(),
        ),
        (
            signer.sign(&with(json!({"sub": 7}))),
            invalid("invalid iss, sub or jti claim: expected a string"),
        ),
    ] {
        assert_eq!(refused(&mount, "dev", &token).await, want);
    }
    assert_eq!(
        refused(&mount, "nope", &token).await,
        "role \"nope\" could not be found"
    );
    let role = json!({"user_claim": "sub", "allowed_redirect_uris": "http://localhost"});
    assert_eq!(say(&mount, "role/people", role).await, "");
    assert_eq!(
        refused(&mount, "people", &token).await,
        "role with oidc role_type is not allowed"
    );

    say(
        &mount,
        "role/dev",
        json!({"token_bound_cidrs": "127.0.0.1", "token_ttl": 60}),
    )
    .await;
    assert_eq!(
        mount.renew(&grant.internal).await.unwrap().unwrap().ttl,
        Seconds(60)
    );
    mount.client = "10.0.0.1".parse().unwrap();
    assert_eq!(log_in(&mount, "dev", &token).await, Err(Failure::Denied));
}

#[tokio::test]
async fn a_role_without_audience_is_for_tokens_without_one() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let role = json!({"role_type": "jwt", "user_claim": "sub", "bound_subject": "bob"});
    say(&mount, "role/bob", role).await;
    let reason = "the JWT has an audience claim, so the role needs bound_audiences";
    assert_eq!(
        refused(&mount, "bob", &signer.sign(&claims())).await,
        reason
    );
    let token = signer.sign(&with(json!({"aud": []})));
    assert!(log_in(&mount, "bob", &token).await.is_ok());
}

#[tokio::test]
async fn only_algorithms_of_the_settings_are_taken() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let config = json!({"jwt_validation_pubkeys": [signer.pem()], "jwt_supported_algs": "RS256"});
    say(&mount, "config", config).await;
    let reason = refused(&mount, "dev", &signer.sign(&claims())).await;
    assert!(
        reason.ends_with("token signed with unexpected algorithm"),
        "{reason}"
    );
}

#[tokio::test]
async fn claims_identify_the_user_and_must_match_the_role() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let role = json!({
        "role_type": "jwt", "user_claim": "/user/name", "user_claim_json_pointer": true, "groups_claim": "/user/groups",
        "bound_audiences": "vault", "bound_claims": {"n": 5, "b": true, "/user/x": ["p", "q"]},
        "claim_mappings": {"/user/name": "n1", "zz": "n2"},
    });
    assert_eq!(say(&mount, "role/g", role).await, "");
    let full = |changes: Value| {
        let mut all = with(
            json!({"n": 5, "b": true, "user": {"name": "bob", "x": "q", "groups": ["g1", "", "g2"]}}),
        );
        all.as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        signer.sign(&all)
    };
    let grant = log_in(&mount, "g", &full(json!({}))).await.unwrap();
    assert_eq!(
        json!([grant.metadata, grant.group_aliases]),
        json!([{"n1": "bob", "role": "g"}, ["g1", "g2"]])
    );
    let user = |x: Value, groups: Value| json!({"user": {"name": "bob", "x": x, "groups": groups}});
    let claims = |reason: &str| format!("error validating claims: {reason}");
    let differs = |name: &str| {
        claims(&format!(
            "claim \"{name}\" does not match any associated bound claim values"
        ))
    };
    for (changes, want) in [
        (json!({"n": 5.0}), String::new()),
        (json!({"n": 6}), differs("n")),
        (json!({"n": "5"}), differs("n")),
        (json!({"n": null}), claims("claim \"n\" is missing")),
        (json!({"b": "true"}), differs("b")),
        (user(json!(["z", "p"]), json!("g1")), String::new()),
        (user(json!(["z"]), json!("g1")), differs("/user/x")),
        (
            user(json!({"a": 1}), json!("g1")),
            claims("received claim \"/user/x\" must be a string, boolean, integer or list"),
        ),
        (
            user(json!("p"), json!(null)),
            "failed to fetch groups: \"/user/groups\" claim not found in token".to_owned(),
        ),
        (
            user(json!("p"), json!({"g": 1})),
            "\"/user/groups\" claim could not be converted to string list".to_owned(),
        ),
        (
            user(json!("p"), json!([1])),
            "the groups claim has a value that is not a string".to_owned(),
        ),
        (
            json!({"user": {}}),
            "claim \"/user/name\" not found in token".to_owned(),
        ),
    ] {
        let got = log_in(&mount, "g", &full(changes.clone())).await;
        assert_eq!(
            got.err()
                .map_or_else(String::new, |error| error.to_string()),
            want,
            "{changes}"
        );
    }
    let role = json!({"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault", "bound_claims_type": "glob", "bound_claims": {"p": ["a*b*"]}});
    assert_eq!(say(&mount, "role/w", role).await, "");
    for (p, want) in [
        (json!("axxbxx"), true),
        (json!(["z", "ab"]), true),
        (json!("ba"), false),
        (json!(4), false),
    ] {
        let got = log_in(&mount, "w", &signer.sign(&with(json!({"p": p})))).await;
        assert_eq!(got.is_ok(), want, "{p}");
    }
}

/// A server with the keys of the signers, of which there are as many as the number says.
async fn provider(signers: &[&TestJwtSigner], known: &Arc<AtomicUsize>) -> MockHttpServer {
    let keys: Vec<_> = signers.iter().map(|signer| signer.jwk()).collect();
    let known = Arc::clone(known);
    let server = MockHttpServer::start(move |asked| match asked.line.as_str() {
        // As the Kubernetes API server does.
        "GET /keys" if asked.header("accept") == "application/json" => MockResponse::new(406, ""),
        "GET /keys" => MockResponse::new(200, json!({"keys": keys[..known.load(Relaxed)]})),
        "GET /.well-known/openid-configuration" => {
            let url = format!("http://{}", asked.header("host"));
            MockResponse::new(
                200,
                json!({"issuer": url, "jwks_uri": format!("{url}/keys")}),
            )
        }
        _ => MockResponse::new(404, ""),
    });
    server.await.unwrap()
}

#[tokio::test]
async fn keys_are_fetched_once_for_many_logins_whoever_causes_it() {
    let (one, other) = (TestJwtSigner::new("a"), TestJwtSigner::new("b"));
    let known = Arc::new(AtomicUsize::new(1));
    for config in ["jwks_url", "oidc_discovery_url"] {
        known.store(1, Relaxed);
        let server = provider(&[&one, &other], &known).await;
        let mount = with_key(&one).await;
        let url = match config {
            "jwks_url" => format!("{}/keys", server.url),
            _ => server.url.clone(),
        };
        let settings = json!({(config): url});
        assert_eq!(say(&mount, "config", settings.clone()).await, "");
        let before = server.requests().len();
        for _ in 0..20 {
            assert!(log_in(&mount, "dev", &one.sign(&claims())).await.is_ok());
            let reason = refused(&mount, "dev", &other.sign(&claims())).await;
            assert!(
                reason.ends_with("no known key successfully validated the token signature"),
                "{reason}"
            );
        }
        assert_eq!(server.requests().len(), before, "{config}");
        // An operator does not wait for it.
        known.store(2, Relaxed);
        assert_eq!(say(&mount, "config", settings).await, "");
        let token = other.sign(&claims());
        assert!(log_in(&mount, "dev", &token).await.is_ok(), "{config}");
    }
}

#[tokio::test]
async fn an_identity_provider_is_called_by_its_name() {
    let server = MockHttpServer::start(|_| {
        MockResponse::new(200, json!({"issuer": "http://elsewhere", "jwks_uri": "x"}))
    });
    let server = server.await.unwrap();
    let reason = say(
        &mount(),
        "config",
        json!({"oidc_discovery_url": server.url}),
    )
    .await;
    assert!(reason.ends_with("does not match the URL"), "{reason}");
}

#[test]
fn only_logins_are_open() {
    for kind in ["jwt", "oidc"] {
        let rows = table(kind).unwrap().rows();
        let open: Vec<_> = rows
            .filter(|row| row.auth != AuthRequirement::Capability)
            .map(|row| row.pattern)
            .collect();
        assert_eq!(
            open,
            [
                "login",
                "oidc/auth_url",
                "oidc/callback",
                "oidc/callback",
                "oidc/poll"
            ]
        );
    }
}

#[tokio::test]
async fn numeric_bound_claims_are_compared_exactly() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let number = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    for (bound, claim, admits) in [
        ("9007199254740993", "9007199254740993", true),
        ("9007199254740993", "9007199254740992", false),
        ("9007199254740993", "9007199254740992.0", false),
        (
            "123456789012345678901234567890",
            "123456789012345678901234567891",
            false,
        ),
        ("0.1", "0.10000000000000000001", false),
        ("1", "-1", false),
        ("1", "10", false),
        ("100", "1.0e2", true),
        ("0.50", "5E-1", true),
        ("0", "-0.0", true),
    ] {
        let role = json!({"bound_claims": {"n": number(bound)}});
        assert_eq!(say(&mount, "role/dev", role).await, "");
        let jwt = signer.sign(&with(json!({"n": number(claim)})));
        assert_eq!(
            log_in(&mount, "dev", &jwt).await.is_ok(),
            admits,
            "{bound} {claim}"
        );
    }
}

#[tokio::test]
async fn a_malformed_audience_does_not_pass_for_none() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let role = json!({"bound_audiences": [], "bound_subject": "bob"});
    assert_eq!(say(&mount, "role/dev", role).await, "");
    let jwt = |audience: Value| signer.sign(&with(json!({"aud": audience})));
    assert!(log_in(&mount, "dev", &jwt(json!([]))).await.is_ok());
    for audience in [json!(5), json!([5]), json!({"a": "b"}), Value::Null] {
        assert!(
            refused(&mount, "dev", &jwt(audience))
                .await
                .contains("invalid audience")
        );
    }
}

#[tokio::test]
async fn a_date_out_of_range_is_refused() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let token = signer.sign(&with(json!({"exp": 1e30})));
    assert!(
        refused(&mount, "dev", &token)
            .await
            .contains("expected a number")
    );
}

#[tokio::test]
async fn a_token_may_end_with_a_newline() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    log_in(&mount, "dev", &(signer.sign(&claims()) + "\n"))
        .await
        .unwrap();
}

#[tokio::test]
async fn unavailable_keys_are_an_outage_and_pairs_read_back_as_written() {
    let signer = TestJwtSigner::new("a");
    let mount = with_key(&signer).await;
    let server = MockHttpServer::start(|_| MockResponse::new(503, ""))
        .await
        .unwrap();
    let pairs = json!([{"jwks_url": format!("{}/unavailable", server.url)}]);
    let config = json!({"jwks_pairs": pairs, "skip_jwks_validation": true});
    mount.run(Write, "config", config).await.unwrap();
    let result = log_in(&mount, "dev", &signer.sign(&claims())).await;
    assert!(matches!(result, Err(Failure::Away(_))), "{result:?}");
    let config = mount.run(Read, "config", "{}").await.unwrap().data.unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&config).unwrap()["jwks_pairs"],
        pairs
    );
}

//! Texts and answers are recorded from `bao` 2.7.2, against the same stand-in for the Kubernetes
//! API.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use strongroom_kit::{
    AuthRequirement, Failure, LoginGrant,
    Operation::{Read, Write},
    testing::{MockHttpServer, MockResponse, TestMount},
};

use crate::{jose::signer::TestJwtSigner, table};

const NOW: u64 = 1_700_000_000;
/// As in hvac's tests.
const CA: &str = "-----BEGIN CERTIFICATE-----\n.....\n-----END CERTIFICATE-----";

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

/// What the API of Kubernetes 1.30 answers to a review.
fn account(namespace: &str, name: &str, uid: &str) -> Value {
    json!({
        "authenticated": true,
        "audiences": ["vault"],
        "user": {"username": format!("system:serviceaccount:{namespace}:{name}"), "uid": uid, "groups": ["system:serviceaccounts"]},
    })
}

struct Cluster {
    api: MockHttpServer,
    /// What it says of any token.
    status: Arc<Mutex<Value>>,
    signer: TestJwtSigner,
    mount: TestMount<'static>,
}

impl Cluster {
    /// With the role `demo` for `app-*` in `prod` and namespaces that begin with `st`.
    async fn start() -> Self {
        let status = Arc::new(Mutex::new(account("prod", "app-1", "u-1")));
        let says = Arc::clone(&status);
        let api = MockHttpServer::start(move |asked| {
            let status = says.lock().unwrap().clone();
            match asked.line.as_str() {
                _ if status["code"] == 503 => MockResponse::new(503, ""),
                "POST /apis/authentication.k8s.io/v1/tokenreviews" if status["code"] == 401 => {
                    MockResponse::new(
                        401,
                        json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Unauthorized", "code": 401}),
                    )
                }
                "POST /apis/authentication.k8s.io/v1/tokenreviews" => {
                    let mut review: Value = serde_json::from_str(&asked.body).unwrap();
                    review["status"] = status;
                    MockResponse::new(201, review)
                }
                "GET /api/v1/namespaces/team-a" => MockResponse::new(
                    200,
                    json!({"kind": "Namespace", "metadata": {"name": "team-a", "labels": {"vault": "yes"}}}),
                ),
                "GET /api/v1/namespaces/prod/serviceaccounts/app-1" => MockResponse::new(
                    200,
                    json!({"metadata": {"annotations": {"vault.hashicorp.com/alias-metadata-env": "live", "other": "x"}}}),
                ),
                "GET /api/v1/namespaces/prod/serviceaccounts/app-2" => MockResponse::new(
                    200,
                    json!({"metadata": {"annotations": {"vault.hashicorp.com/alias-metadata-service_account_name": "admin"}}}),
                ),
                _ => MockResponse::new(404, json!({"kind": "Status", "code": 404})),
            }
        });
        let (api, signer) = (api.await.unwrap(), TestJwtSigner::new("a"));
        let mount = TestMount::new(table("kubernetes").unwrap());
        let cluster = Self {
            api,
            status,
            signer,
            mount,
        };
        cluster.configure(json!({})).await;
        let role = json!({"bound_service_account_names": "app-*", "bound_service_account_namespaces": "prod,st*", "audience": "vault", "policies": "p"});
        assert_eq!(say(&cluster.mount, "role/Demo", role).await, "");
        cluster
    }

    async fn configure(&self, more: Value) {
        let ca = rcgen::generate_simple_self_signed(vec!["k8s".to_owned()]);
        let ca = ca.unwrap().cert.pem();
        let mut config = json!({"kubernetes_host": self.api.url, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
        config
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        assert_eq!(say(&self.mount, "config", config).await, "");
    }

    /// A projected token of `app-1`, with other claims.
    fn token(&self, changes: Value) -> String {
        let mut claims = json!({
            "iss": "https://kubernetes.default.svc", "aud": ["vault"], "exp": NOW + 600, "iat": NOW, "nbf": NOW,
            "sub": "system:serviceaccount:prod:app-1",
            "kubernetes.io": {"namespace": "prod", "serviceaccount": {"name": "app-1", "uid": "u-1"}, "pod": {"name": "p", "uid": "x"}},
        });
        claims
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        self.signer.sign(&claims)
    }

    fn says(&self, status: Value) {
        *self.status.lock().unwrap() = status;
    }
}

fn of(namespace: &str, name: &str, uid: &str) -> Value {
    json!({"kubernetes.io": {"namespace": namespace, "serviceaccount": {"name": name, "uid": uid}}})
}

#[tokio::test]
async fn settings_that_cannot_be_are_refused() {
    let mount = TestMount::new(table("kubernetes").unwrap());
    let host = "http://127.0.0.1:1";
    for (config, want) in [
        (json!({}), "no host provided"),
        (
            json!({"kubernetes_host": host, "disable_local_ca_jwt": true}),
            "",
        ),
        (
            json!({"kubernetes_host": host, "kubernetes_ca_cert": CA, "pem_keys": "x"}),
            "data does not contain any valid public keys",
        ),
        (
            json!({"kubernetes_host": host, "kubernetes_ca_cert": CA}),
            "kubernetes_ca_cert cannot be used: the CA certificates are not valid PEM certificates",
        ),
    ] {
        assert_eq!(
            say(&mount, "config", config.clone()).await,
            want,
            "{config}"
        );
    }
    let names = |more: Value| {
        let mut all =
            json!({"bound_service_account_names": "a", "bound_service_account_namespaces": "*"});
        all.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        all
    };
    for (role, want) in [
        (
            json!({}),
            "\"bound_service_account_names\" can not be empty",
        ),
        (
            json!({"bound_service_account_names": "a"}),
            "\"bound_service_account_namespaces\" can not be empty if \"bound_service_account_namespace_selector\" is not set",
        ),
        (
            names(json!({"bound_service_account_names": "*,a"})),
            "can not mix \"*\" with values",
        ),
        (
            names(json!({"bound_service_account_namespaces": "*,x"})),
            "can not mix \"*\" with values",
        ),
        (
            names(json!({"bound_service_account_namespace_selector": "x"})),
            "invalid \"bound_service_account_namespace_selector\" configured: expected matchLabels or matchExpressions in JSON or YAML, and no other key",
        ),
        (
            names(json!({"alias_name_source": "x"})),
            "invalid alias_name_source, must be one of: serviceaccount_uid, serviceaccount_name",
        ),
        (
            names(json!({"token_period": "99999h"})),
            "the token period (\"99999h0m0s\") exceeds the mount's maximum TTL (\"768h0m0s\")",
        ),
        (names(json!({})), ""),
    ] {
        assert_eq!(say(&mount, "role/x", role.clone()).await, want, "{role}");
    }
}

#[tokio::test]
async fn a_pod_logs_in() {
    let cluster = Cluster::start().await;
    let token = cluster.token(json!({}));
    let grant = log_in(&cluster.mount, "demo", &token).await.unwrap();
    let metadata = json!({
        "role": "demo", "service_account_name": "app-1", "service_account_namespace": "prod", "service_account_secret_name": "",
        "service_account_uid": "u-1",
    });
    assert_eq!(json!(grant.metadata), metadata);
    assert_eq!(
        (
            grant.display_name.as_str(),
            grant.alias.unwrap().name.as_str()
        ),
        ("prod-app-1", "u-1")
    );
    assert_eq!(grant.token.policies, ["p"]);
    let asked = cluster.api.requests().remove(0);
    assert_eq!(asked.header("authorization"), format!("Bearer {token}"));
    let review: Value = serde_json::from_str(&asked.body).unwrap();
    assert_eq!(
        (&review["kind"], &review["spec"]),
        (
            &json!("TokenReview"),
            &json!({"token": token, "audiences": ["vault"]})
        )
    );
    assert!(
        cluster
            .mount
            .renew(&grant.internal)
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn tokens_that_are_not_for_the_role_are_refused() {
    let cluster = Cluster::start().await;
    let audience =
        "invalid audience (aud) claim: audience claim does not match any expected audience";
    for (changes, want) in [
        (
            of("prod", "x", "u-1"),
            "service account name not authorized",
        ),
        (of("x", "app-1", "u-1"), "namespace not authorized"),
        (json!({"aud": ["z"]}), audience),
        (json!({"aud": []}), audience),
        (
            json!({"exp": NOW - 600}),
            "invalid expiration time (exp) claim: token is expired",
        ),
        // The cluster says otherwise.
        (of("prod", "app-1", "u-2"), "permission denied"),
        (of("prod", "app-2", "u-1"), "permission denied"),
        (of("stage", "app-1", "u-1"), "permission denied"),
    ] {
        let got = log_in(&cluster.mount, "demo", &cluster.token(changes.clone())).await;
        assert_eq!(got.unwrap_err().to_string(), want, "{changes}");
    }
    for (role, token, want) in [
        ("", "x", "missing role"),
        ("demo", "", "missing jwt"),
        ("demo", "x", "permission denied"),
        ("nope", "x", "invalid role name \"nope\""),
    ] {
        let got = log_in(&cluster.mount, role, token).await;
        assert_eq!(got.unwrap_err().to_string(), want, "{role} {token}");
    }
}

#[tokio::test]
async fn the_token_review_is_authoritative() {
    let cluster = Cluster::start().await;
    let account = account("prod", "app-1", "u-1");
    let with = |name: &str, value: Value| {
        let mut account = account.clone();
        account[name] = value;
        account
    };
    for (at, (status, want)) in [
        (account.clone(), true),
        (with("authenticated", json!(false)), false),
        (json!({"error": "bad"}), false),
        (with("audiences", json!(["z"])), false),
        (with("audiences", json!([])), false),
        (
            with("user", json!({"username": "bob", "uid": "u-1"})),
            false,
        ),
        (json!({"code": 401}), false),
    ]
    .into_iter()
    .enumerate()
    {
        cluster.says(status.clone());
        // Each its own: answers are remembered for a moment.
        let token = cluster.token(json!({"jti": at.to_string()}));
        let got = log_in(&cluster.mount, "demo", &token).await;
        assert_eq!(got.is_ok(), want, "{status}");
        assert!(want || got == Err(Failure::Denied), "{status}");
    }
}

#[tokio::test]
async fn keys_and_the_reviewers_token_are_used_if_there_are_any() {
    let cluster = Cluster::start().await;
    let config = json!({"pem_keys": [cluster.signer.pem()], "token_reviewer_jwt": "reviewer"});
    cluster.configure(config).await;
    let token = cluster.token(json!({}));
    assert!(log_in(&cluster.mount, "demo", &token).await.is_ok());
    assert_eq!(
        cluster.api.requests()[0].header("authorization"),
        "Bearer reviewer"
    );
    let shown = cluster
        .mount
        .run(Read, "config", "{}")
        .await
        .unwrap()
        .data
        .unwrap();
    let shown = String::from_utf8(shown.to_vec()).unwrap();
    assert!(
        shown.contains(r#""token_reviewer_jwt_set":true"#) && !shown.contains("\"reviewer\""),
        "{shown}"
    );
    let config = json!({"pem_keys": [TestJwtSigner::new("b").pem()]});
    cluster.configure(config).await;
    assert_eq!(
        log_in(&cluster.mount, "demo", &token).await,
        Err(Failure::Denied)
    );
    assert_eq!(cluster.api.requests().len(), 1);
    cluster
        .configure(json!({"issuer": "x", "disable_iss_validation": false}))
        .await;
    let got = log_in(&cluster.mount, "demo", &token).await.unwrap_err();
    assert_eq!(got.to_string(), "invalid issuer (iss) claim");
}

#[tokio::test]
async fn namespaces_are_chosen_by_their_labels() {
    let cluster = Cluster::start().await;
    let role = json!({
        "bound_service_account_names": "*", "bound_service_account_namespace_selector": r#"{"matchLabels":{"vault":"yes"}}"#,
        "alias_name_source": "serviceaccount_name",
    });
    assert_eq!(say(&cluster.mount, "role/labels", role).await, "");
    cluster.says(account("team-a", "app-1", "u-1"));
    let grant = log_in(
        &cluster.mount,
        "labels",
        &cluster.token(of("team-a", "app-1", "u-1")),
    )
    .await;
    assert_eq!(grant.unwrap().alias.unwrap().name, "team-a/app-1");
    for namespace in ["team-b", "..", "team-a/../team-a", ""] {
        let token = cluster.token(of(namespace, "app-1", "u-1"));
        let got = log_in(&cluster.mount, "labels", &token).await.unwrap_err();
        assert_eq!(got.to_string(), "namespace not authorized", "{namespace}");
    }
    let lines = cluster.api.requests().into_iter().map(|asked| asked.line);
    let spaces: Vec<_> = lines.filter(|line| line.starts_with("GET")).collect();
    assert_eq!(
        spaces,
        [
            "GET /api/v1/namespaces/team-a",
            "GET /api/v1/namespaces/team-b"
        ]
    );
}

#[tokio::test]
async fn the_claims_of_legacy_tokens_are_read() {
    let cluster = Cluster::start().await;
    let role = json!({"bound_service_account_names": "*", "bound_service_account_namespaces": "*"});
    assert_eq!(say(&cluster.mount, "role/old", role).await, "");
    let token = cluster.signer.sign(&json!({
        "iss": "kubernetes/serviceaccount", "kubernetes.io/serviceaccount/namespace": "prod",
        "kubernetes.io/serviceaccount/secret.name": "s-1", "kubernetes.io/serviceaccount/service-account.name": "app-1",
        "kubernetes.io/serviceaccount/service-account.uid": "u-1", "sub": "system:serviceaccount:prod:app-1",
    }));
    let grant = log_in(&cluster.mount, "old", &token).await.unwrap();
    assert_eq!(grant.metadata["service_account_secret_name"], "s-1");
    let review: Value = serde_json::from_str(&cluster.api.requests()[0].body).unwrap();
    assert_eq!(review["spec"], json!({"token": token}));
}

#[test]
fn only_logins_are_open() {
    let rows = table("kubernetes").unwrap().rows();
    let open: Vec<_> = rows
        .filter(|row| row.auth != AuthRequirement::Capability)
        .map(|row| row.pattern)
        .collect();
    assert_eq!(open, ["login"]);
}

#[tokio::test]
async fn annotations_become_alias_metadata_if_the_mount_asks_for_it() {
    let cluster = Cluster::start().await;
    let as_account = async |name: &str| {
        cluster.says(account("prod", name, "u-1"));
        log_in(
            &cluster.mount,
            "demo",
            &cluster.token(of("prod", name, "u-1")),
        )
        .await
    };
    let mut metadata = as_account("app-1").await.unwrap().alias.unwrap().metadata;
    assert_eq!(metadata.insert("env".to_owned(), "live".to_owned()), None);
    cluster
        .configure(json!({"use_annotations_as_alias_metadata": true}))
        .await;
    let grant = as_account("app-1").await.unwrap();
    assert_eq!(grant.alias.unwrap().metadata, metadata);
    assert!(!grant.metadata.contains_key("env"));
    for (name, reason) in [
        ("app-2", "reserved alias metadata key"),
        ("app-3", "failed to get service account"),
    ] {
        let refused = as_account(name).await.unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}");
    }
    cluster.mount.data.set_feature_level(1);
    let config = json!({"kubernetes_host": "h", "kubernetes_ca_cert": CA, "use_annotations_as_alias_metadata": true});
    assert!(
        say(&cluster.mount, "config", config)
            .await
            .contains("needs feature level 2")
    );
}

#[tokio::test]
async fn tokens_may_end_with_a_newline() {
    let cluster = Cluster::start().await;
    for (reviewer, jti) in [("", "1"), ("reviewer\n", "2")] {
        cluster
            .configure(json!({"token_reviewer_jwt": reviewer}))
            .await;
        let token = cluster.token(json!({"jti": jti}));
        log_in(&cluster.mount, "demo", &format!("{token}\n"))
            .await
            .unwrap();
        let asked = cluster.api.requests().pop().unwrap();
        let bearer = if reviewer.is_empty() {
            &token
        } else {
            "reviewer"
        };
        assert_eq!(asked.header("authorization"), format!("Bearer {bearer}"));
        assert!(asked.body.contains(&format!("\"{token}\"")));
    }
}

#[tokio::test]
async fn an_outage_of_the_api_is_not_blamed_on_the_client() {
    let cluster = Cluster::start().await;
    let role = json!({"bound_service_account_names": "*", "bound_service_account_namespace_selector": "matchLabels: {a: b}"});
    assert_eq!(say(&cluster.mount, "role/labels", role).await, "");
    cluster.says(json!({"code": 503}));
    for role in ["demo", "labels"] {
        let result = log_in(&cluster.mount, role, &cluster.token(json!({}))).await;
        assert!(
            matches!(result, Err(Failure::Away(_))),
            "{role}: {result:?}"
        );
    }
}

#[tokio::test]
async fn system_roots_and_yaml_selectors_work_from_feature_level_2_on() {
    let cluster = Cluster::start().await;
    let config = json!({"kubernetes_host": cluster.api.url, "disable_local_ca_jwt": true});
    let role = json!({"bound_service_account_names": "*", "bound_service_account_namespace_selector": "matchLabels:\n  vault: yes\n"});
    for (path, body) in [("config", config), ("role/labels", role)] {
        cluster.mount.data.set_feature_level(1);
        let refused = say(&cluster.mount, path, body.clone()).await;
        assert!(refused.contains("needs feature level 2"), "{refused}");
        cluster.mount.data.set_feature_level(2);
        assert_eq!(say(&cluster.mount, path, body).await, "");
    }
    cluster.says(account("team-a", "app-1", "u-1"));
    let token = cluster.token(of("team-a", "app-1", "u-1"));
    log_in(&cluster.mount, "labels", &token).await.unwrap();
    let config = cluster.mount.data(Read, "config", "{}").unwrap();
    assert_eq!(config["use_annotations_as_alias_metadata"], false);
}

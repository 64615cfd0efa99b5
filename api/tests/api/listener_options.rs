//! The optional settings of a listener. It is a follower's, and the leader knows nothing of them.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use strongroom_api::{
    Service,
    http::{ChrootNamespace, ListenerApiOptions, NodeApiOptions},
};

use crate::support::{
    TestResponse,
    lab::{Lab, issued_token},
    request, settings,
};

type Headers<'a> = &'a [(&'static str, &'a str)];

const NO_FORWARDING: Headers<'_> = &[("x-vault-no-request-forwarding", "true")];
const WRAP: Headers<'_> = &[("x-vault-wrap-ttl", "60")];

struct Listener(Service);

impl Listener {
    fn new(
        lab: &Lab,
        configure: impl FnOnce(&mut ListenerApiOptions, &mut NodeApiOptions),
    ) -> Self {
        let mut listener = ListenerApiOptions::default();
        let mut node = NodeApiOptions::default();
        configure(&mut listener, &mut node);
        let port = lab.nodes[1].port();
        Self(Service::client_api_with_options(
            port,
            settings(),
            listener,
            node,
        ))
    }

    fn confined(lab: &Lab, namespace: &str) -> Self {
        Self::new(lab, |options, _| {
            options.chroot_namespace = ChrootNamespace::parse(namespace).unwrap();
        })
    }

    /// Sends `METHOD PATH [BODY]`. A path without a leading slash is below `/v1/`.
    async fn send(&self, line: &str, token: &str, headers: Headers<'_>) -> TestResponse {
        let words: Vec<_> = line.splitn(3, ' ').collect();
        let mut sent = request(words[0], words[1], token, words.get(2).unwrap_or(&""));
        if words[1].starts_with('/') {
            *sent.uri_mut() = words[1].parse().unwrap();
        }
        for (name, value) in headers {
            sent.headers_mut().append(*name, value.parse().unwrap());
        }
        TestResponse::fetch(&self.0, sent).await
    }

    async fn check(&self, token: &str, status: u16, lines: &[&str]) {
        for line in lines {
            let response = self.send(line, token, &[]).await;
            assert_eq!(response.code(), status, "{line}: {response:?}");
        }
    }

    async fn wrapping_token(&self, line: &str, token: &str) -> String {
        let wrapped = self.send(line, token, WRAP).await.json();
        wrapped["wrap_info"]["token"].as_str().unwrap().to_owned()
    }
}

/// The namespaces `a`, `a/b` and `ab`, each with its path in `kv/a`.
async fn lab_with_namespaces() -> Lab {
    let lab = Lab::new(2).await;
    for (parent, name) in [("", "a"), ("a/", "b"), ("", "ab")] {
        let path = format!("{parent}{name}");
        lab.set(&format!("{parent}sys/namespaces/{name}"), Value::Null)
            .await;
        lab.set(&format!("{path}/sys/mounts/kv"), json!({ "type": "kv" }))
            .await;
        lab.set(&format!("{path}/kv/a"), json!({ "v": path })).await;
    }
    lab
}

#[tokio::test]
async fn paths_and_headers_are_relative_to_the_chroot() {
    let lab = lab_with_namespaces().await;
    let listener = Listener::confined(&lab, "/a/");
    for (line, namespace, want) in [
        ("GET kv/a", "", Some("a")),
        ("GET kv/a", "root", Some("a")),
        ("GET kv/a", "/b", Some("a/b")),
        ("GET b/kv/a", "/", Some("a/b")),
        ("GET kv/a", "ab", None),
        ("GET kv/a", "../ab", None),
        ("GET ab/kv/a", "", None),
        ("GET %2e%2e/ab/kv/a", "", None),
    ] {
        let headers = [
            ("x-vault-namespace", namespace),
            ("x-vault-namespace", "ab"),
        ];
        let response = listener.send(line, &lab.root, &headers).await;
        assert_eq!(
            response.json()["data"]["v"],
            json!(want),
            "{line} in {namespace}"
        );
    }

    let mount = r#"POST sys/mounts/new {"type":"kv"}"#;
    assert_eq!(
        listener.send(mount, &lab.root, NO_FORWARDING).await.code(),
        204
    );
    assert_eq!(lab.as_root(0, "GET a/sys/mounts/new").await.code(), 200);

    // A mount does not stand in for a missing namespace.
    let missing = Listener::confined(&lab, "kv");
    missing.check(&lab.root, 404, &["GET a", "DELETE a"]).await;
    assert!(ChrootNamespace::parse("a/../b").is_err());
}

#[tokio::test]
async fn a_chroot_serves_no_root_endpoint_except_the_status() {
    let lab = lab_with_namespaces().await;
    let listener = Listener::confined(&lab, "a");
    let root_only = [
        "GET sys/audit",
        "GET sys/metrics",
        "GET sys/monitor",
        "GET sys/storage/raft/snapshot",
        "POST sys/storage/raft/snapshot-force",
        "POST sys/storage/raft/join",
        "POST sys/init",
        "POST sys/seal",
        "POST sys/unseal",
        "GET sys/generate-root/attempt",
        "GET sys/replication/status",
        "GET sys/health?help=1",
    ];
    for line in root_only {
        let response = listener.send(line, &lab.root, &[]).await;
        assert!(
            response.error().contains("root namespace"),
            "{line}: {response:?}"
        );
    }
    let status = [
        "HEAD sys/health?standbyok=true",
        "GET sys/leader",
        "GET /ui/login",
    ];
    listener.check("", 200, &status).await;
    lab.nodes[1].sealed.store(true, Ordering::SeqCst);
    listener
        .check(
            "",
            200,
            &["GET sys/seal-status", "GET sys/health?sealedcode=200"],
        )
        .await;
}

#[tokio::test]
async fn tokens_and_leases_do_not_lead_out_of_a_chroot() {
    let lab = lab_with_namespaces().await;
    let listener = Listener::confined(&lab, "a");
    let open = Listener::new(&lab, |_, _| {});
    for (namespace, status) in [("", 403), ("ab/", 403), ("a/", 200), ("a/b/", 200)] {
        let create = format!("{namespace}auth/token/create");
        let token = issued_token(&lab.set(&create, json!({ "policies": ["default"] })).await);
        let lookup = format!("POST auth/token/lookup {}", json!({ "token": token }));
        let wrapping = open
            .wrapping_token(&format!("GET {namespace}kv/a"), &lab.root)
            .await;
        let unwrap = format!("POST sys/wrapping/unwrap {}", json!({ "token": wrapping }));
        listener.check(&lab.root, status, &[&lookup, &unwrap]).await;
    }
    let sibling = lab.as_root(0, "GET sys/namespaces/ab").await.json();
    let revoke = format!(
        "POST sys/leases/revoke/kv/x.{}",
        sibling["data"]["id"].as_str().unwrap()
    );
    listener
        .check(
            &lab.root,
            403,
            &[&revoke, "GET cubbyhole/a", "LIST b/cubbyhole"],
        )
        .await;
    listener
        .check(&lab.root, 200, &["GET auth/token/lookup-self"])
        .await;
}

#[tokio::test]
async fn only_a_valid_token_sees_what_is_redacted() {
    let lab = Lab::new(2).await;
    let open = Listener::new(&lab, |_, _| {});
    let listener = Listener::new(&lab, |options, _| {
        options.redact_addresses = true;
        options.redact_cluster_name = true;
        options.redact_version = true;
    });
    let wrapping = open.wrapping_token("GET kv/a", &lab.root).await;
    let version = env!("CARGO_PKG_VERSION");
    for (line, withheld) in [
        ("GET sys/health", version),
        ("GET sys/health", "cluster_name"),
        ("GET sys/health?help=1", version),
        ("GET sys/seal-status", "2026-11-23"),
        (r#"POST sys/unseal {"key":"a"}"#, version),
        ("GET sys/leader", "https://"),
        ("GET sys/internal/specs/openapi", version),
        ("GET /ui/login", version),
        ("GET /ui/login", "Log in to test"),
    ] {
        let reveals =
            |response: TestResponse| String::from_utf8_lossy(&response.body).contains(withheld);
        assert!(reveals(open.send(line, "", &[]).await), "{line}");
        for token in ["", "invalid", &wrapping] {
            assert!(!reveals(listener.send(line, token, &[]).await), "{line}");
        }
        let with_token = listener.send(line, &lab.root, &[]).await;
        assert_eq!(reveals(with_token), !line.contains("/ui/"), "{line}");
    }

    let document = listener
        .send("GET sys/internal/specs/openapi", "", WRAP)
        .await;
    assert_eq!(document.json()["info"]["version"], "");
    let forwarded = listener
        .send("POST sys/mfa/validate", "", NO_FORWARDING)
        .await;
    assert_eq!(forwarded.header("location"), None);
}

#[tokio::test]
async fn the_most_specific_custom_header_is_set() {
    let lab = Lab::new(2).await;
    let listener = Listener::new(&lab, |options, node| {
        let headers = &mut options.custom_response_headers;
        for status in ["403", "4xx", "default"] {
            let values = [status.to_owned(), "x".to_owned()];
            headers.insert(status, "Custom", &values).unwrap();
            headers
                .insert(status, "Content-Security-Policy", &values)
                .unwrap();
        }
        for (status, name) in [
            ("4x", "A"),
            ("200", "X-Vault-Index"),
            ("200", "Content-Length"),
        ] {
            assert!(headers.insert(status, name, &[]).is_err());
        }
        node.hostname_header = Some("host".parse().unwrap());
        node.node_id_header = Some("n1".parse().unwrap());
    });
    for (line, want) in [
        ("GET sys/leader", "default; x"),
        ("GET /missing", "4xx; x"),
        ("GET kv/a", "403; x"),
        ("GET /ui/login", "default; x"),
    ] {
        let response = listener.send(line, "", &[]).await;
        assert_eq!(response.header("custom"), Some(want));
        let has_own_policy = response.header("content-security-policy") != Some(want);
        assert_eq!(has_own_policy, line.contains("/ui/"));
        assert_eq!(response.header("x-vault-hostname"), Some("host"));
        assert_eq!(response.header("x-vault-raft-node-id"), Some("n1"));
    }
}

#[tokio::test]
async fn a_listener_can_limit_tokens_and_serve_only_metrics() {
    let lab = Lab::new(2).await;
    let listener = Listener::new(&lab, |options, _| {
        options.max_token_header_size = Some(lab.root.len());
        options.metrics_only = true;
        options.metrics_path = Some("/metrics".to_owned());
    });
    listener
        .check(&lab.root, 200, &["GET /metrics", "GET sys/metrics"])
        .await;
    listener
        .check(&format!("{}x", lab.root), 400, &["GET /metrics"])
        .await;
    let others = ["GET kv/a", "GET /ui/login", "GET sys/storage/raft/snapshot"];
    listener.check(&lab.root, 404, &others).await;
}

#[tokio::test]
async fn a_standby_can_leave_requests_to_the_leader() {
    let lab = Lab::new(2).await;
    let listener = Listener::new(&lab, |_, node| node.disable_standby_reads = true);
    for (line, consistency, forwards) in [
        ("GET kv/a", "", 1),
        (r#"PUT kv/a {"v":2}"#, "", 1),
        ("GET kv/a", "stale", 0),
        ("GET sys/loggers", "", 0),
    ] {
        lab.cluster.forwards.store(0, Ordering::SeqCst);
        let headers = [("x-strongroom-consistency", consistency)];
        assert!(
            listener
                .send(line, &lab.root, &headers)
                .await
                .status
                .is_success()
        );
        assert_eq!(
            lab.cluster.forwards.load(Ordering::SeqCst),
            forwards,
            "{line}"
        );
    }
}

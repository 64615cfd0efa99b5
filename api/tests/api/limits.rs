//! Limits on concurrent requests and their memory, stale reads, and metrics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Version};
use strongroom_api::{
    ApiConnection, HttpSettings, MetricsAccess, RequestLimits, Service, ports::BodyStream,
};

use crate::support::{
    CLUSTER_ID, Cluster, Fault, TestResponse, local_connection, request, settings,
    wait::unfinished_put,
};

const MOUNT: &str = r#"{"type":"kv"}"#;

#[tokio::test]
async fn requests_are_bounded_but_health_always_responds() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let settings = HttpSettings {
        limits: RequestLimits::new(2, 1 << 20),
        ..settings()
    };
    let service = Service::client_api(nodes[0].port(), settings);
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(unfinished_put(&service, "/v1/sys/mounts/kv", &token).await);
    }
    let refused = TestResponse::fetch(&service, request("GET", "sys/mounts", &token, "")).await;
    assert_eq!(refused.code(), 503, "{refused:?}");
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(
        refused.error(),
        "too many requests are in flight; try again"
    );
    for path in ["sys/health", "sys/seal-status", "sys/leader", "sys/metrics"] {
        let response = TestResponse::fetch(&service, request("GET", path, &token, "")).await;
        assert_eq!(response.code(), 200, "{path}: {response:?}");
    }
    for (sender, response) in held {
        drop(sender);
        response.await.unwrap();
    }
    let response = TestResponse::fetch(&service, request("GET", "sys/mounts", &token, "")).await;
    assert_eq!(response.code(), 200, "a place is given back");
}

#[tokio::test]
async fn unread_responses_hold_back_only_their_own_token_and_lose_no_write() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    let value = format!(r#"{{"a":"{}"}}"#, "x".repeat(50_000));
    node.call("POST", "sys/mounts/kv", &token, MOUNT).await;
    assert_eq!(node.call("PUT", "kv/a", &token, &value).await.code(), 204);
    let created = node
        .call("POST", "auth/token/create", &token, "{}")
        .await
        .json();
    let other = created["auth"]["client_token"].as_str().unwrap();
    let settings = HttpSettings {
        limits: RequestLimits::new(100, 512 << 10),
        ..settings()
    };
    let service = Service::client_api(node.port(), settings);
    let call = async |method, path, token, body| {
        let request = request(method, path, token, body).map(http_body_util::Full::new);
        service.handle(request, &local_connection()).await
    };

    let mut unread = Vec::new();
    for expected in [[200; 10].as_slice(), &[503]].concat() {
        unread.push(call("GET", "kv/a", &token, "").await);
        assert_eq!(unread.last().unwrap().status(), expected);
    }
    // A write that was admitted gets its response, although that exceeds the token's share.
    for expected in [200, 503] {
        let mut wrapped = request("POST", "sys/wrapping/wrap", other, &value);
        let ttl = http::HeaderValue::from_static("60");
        wrapped.headers_mut().insert("x-vault-wrap-ttl", ttl);
        let wrapped = node.send(wrapped).await.json();
        let body = format!(r#"{{"token":{}}}"#, wrapped["wrap_info"]["token"]);
        let unwrap = request("POST", "sys/wrapping/unwrap", &token, &body);
        let connection = local_connection();
        unread.push(
            service
                .handle(unwrap.map(http_body_util::Full::new), &connection)
                .await,
        );
        assert_eq!(unread.last().unwrap().status(), expected);
        if expected == 503 {
            let later = node
                .call("POST", "sys/wrapping/unwrap", &token, &body)
                .await;
            assert_eq!(later.code(), 200, "a refused request has no effect");
        }
    }
    assert_eq!(call("GET", "sys/mounts/kv", &token, "").await.status(), 200);
    assert_eq!(call("GET", "kv/a", other, "").await.status(), 200);
    assert_eq!(call("PUT", "kv/a", other, &value).await.status(), 204);
    drop(unread);
    assert_eq!(call("GET", "kv/a", &token, "").await.status(), 200);
}

#[tokio::test]
async fn a_token_with_limited_uses_is_held_back_before_it_spends_one() {
    let (_cluster, nodes, root) = Cluster::start(1).await;
    let node = &nodes[0];
    let value = format!(r#"{{"a":"{}"}}"#, "x".repeat(50_000));
    node.call("POST", "sys/mounts/kv", &root, MOUNT).await;
    assert_eq!(node.call("PUT", "kv/a", &root, &value).await.code(), 204);
    let created = node.call("POST", "auth/token/create", &root, r#"{"num_uses":100}"#);
    let token = created.await.json()["auth"]["client_token"].take();
    let settings = HttpSettings {
        limits: RequestLimits::new(100, 512 << 10),
        ..settings()
    };
    let service = Service::client_api(node.port(), settings);

    let (connection, mut unread) = (local_connection(), Vec::new());
    for _ in 0..30 {
        let read = request("GET", "kv/a", token.as_str().unwrap(), "");
        unread.push(
            service
                .handle(read.map(http_body_util::Full::new), &connection)
                .await,
        );
    }
    let statuses: Vec<_> = unread.iter().map(|it| it.status().as_u16()).collect();
    assert_eq!(statuses, [[200; 11].as_slice(), &[503; 19]].concat());
    let lookup = format!(r#"{{"token":{token}}}"#);
    let lookup = TestResponse::fetch(
        &service,
        request("POST", "auth/token/lookup", &root, &lookup),
    );
    assert_eq!(lookup.await.json()["data"]["num_uses"], 89);
}

#[tokio::test]
async fn wrapping_tokens_cannot_leave_unlimited_responses_unread() {
    let (_cluster, nodes, root) = Cluster::start(2).await;
    let value = format!(r#"{{"a":"{}"}}"#, "x".repeat(50_000));
    for node in &nodes {
        let settings = HttpSettings {
            limits: RequestLimits::new(100, 256 << 10),
            ..settings()
        };
        let service = Service::client_api(node.port(), settings);
        let (connection, mut unread) = (local_connection(), Vec::new());
        for expected in [[200; 11].as_slice(), &[503; 2]].concat() {
            let mut wrap = request("POST", "sys/wrapping/wrap", &root, &value);
            let ttl = http::HeaderValue::from_static("60");
            wrap.headers_mut().insert("x-vault-wrap-ttl", ttl);
            let token = node.send(wrap).await.json()["wrap_info"]["token"].take();
            let unwrap = || request("POST", "sys/wrapping/unwrap", token.as_str().unwrap(), "");
            let response = service
                .handle(unwrap().map(http_body_util::Full::new), &connection)
                .await;
            assert_eq!(response.status(), expected, "after {}", unread.len());
            unread.push(response);
            if expected == 503 {
                assert_eq!(node.send(unwrap()).await.code(), 200, "it is still valid");
            }
        }
        let revoke = request("POST", "auth/token/revoke", &root, r#"{"token":"s.other"}"#);
        assert_eq!(TestResponse::fetch(&service, revoke).await.code(), 204);
    }
}

#[tokio::test]
async fn large_writes_of_one_token_take_turns_and_all_succeed() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    // There is room for all bodies, but not for all of their copies.
    let settings = HttpSettings {
        limits: RequestLimits::new(100, 1 << 20),
        ..settings()
    };
    let service = Service::client_api(nodes[0].port(), settings);
    let value = format!(r#"{{"a":"{}"}}"#, "x".repeat(20_000));
    let writes = (0..40).map(|number| {
        TestResponse::fetch(
            &service,
            request("PUT", &format!("kv/{number}"), &token, &value),
        )
    });
    for response in futures_util::future::join_all(writes).await {
        assert_eq!(response.code(), 204, "{response:?}");
    }
}

#[tokio::test]
async fn the_cache_of_seal_wrapped_values_grows_with_cache_size() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    let mount = r#"{"type":"kv","seal_wrap":true}"#;
    node.call("POST", "sys/mounts/kv", &token, mount).await;
    let value = format!(r#"{{"a":"{}"}}"#, "x".repeat(60_000));
    let paths: Vec<_> = (0..700).map(|number| format!("kv/{number}")).collect();
    for path in &paths {
        assert_eq!(node.call("PUT", path, &token, &value).await.code(), 204);
    }
    for (cache_size, expects_hsm_calls) in [(1 << 20, true), (512 << 20, false)] {
        node.port()
            .core()
            .unwrap()
            .storage()
            .set_cache_size(cache_size);
        for _ in 0..2 {
            cluster.unwraps.store(0, Ordering::SeqCst);
            for path in &paths {
                assert_eq!(node.call("GET", path, &token, "").await.code(), 200);
            }
        }
        assert_eq!(
            cluster.unwraps.load(Ordering::SeqCst) > 0,
            expects_hsm_calls
        );
    }
}

/// A request with an endless body that reports when it is read. HTTP/2 need not drain it.
fn endless(method: &str, path: &str, token: &str) -> (Request<BodyStream>, Arc<AtomicUsize>) {
    let read = Arc::new(AtomicUsize::new(0));
    let reads = Arc::clone(&read);
    let body = futures_util::stream::unfold((), move |()| {
        let first = reads.fetch_add(1, Ordering::SeqCst) == 0;
        async move {
            if !first {
                std::future::pending::<()>().await;
            }
            Some((Ok::<_, !>(Bytes::from("{")), ()))
        }
    });
    let mut http_request = request(method, path, token, "").map(|_| BodyStream::from_stream(body));
    *http_request.version_mut() = Version::HTTP_2;
    (http_request, read)
}

#[tokio::test]
async fn without_a_valid_token_no_body_is_read() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let services = [
        ("leader", Service::client_api(nodes[0].port(), settings())),
        ("follower", Service::client_api(nodes[1].port(), settings())),
        (
            "sent on",
            Service::follower_api(nodes[0].port(), settings()),
        ),
    ];
    for (who, service) in &services {
        for path in [
            "kv/a",
            "sys/mounts/kv",
            "nothere",
            "sys/storage/raft/snapshot",
        ] {
            for wrong in ["", "s.wrong"] {
                let (asked, read) = endless("PUT", path, wrong);
                let response = service.handle(asked, &local_connection()).await;
                assert_eq!(response.status(), 403, "{who} {path} {wrong:?}");
                assert_eq!(read.load(Ordering::SeqCst), 0, "{who} {path} {wrong:?}");
            }
        }
    }
    cluster.set_short_timeout(true);
    let service = Service::client_api(nodes[1].port(), cluster.settings());
    let (asked, read) = endless("PUT", "kv/a", &token);
    let response = service.handle(asked, &local_connection()).await;
    assert_eq!(
        (response.status().as_u16(), read.load(Ordering::SeqCst)),
        (500, 2)
    );
    nodes[0].sealed.store(true, Ordering::SeqCst);
    let (asked, read) = endless("PUT", "kv/a", &token);
    let response = services[0].1.handle(asked, &local_connection()).await;
    assert_eq!(
        (response.status().as_u16(), read.load(Ordering::SeqCst)),
        (503, 0)
    );
}

#[tokio::test]
async fn what_a_parsed_body_takes_is_bounded_whatever_is_in_it() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let wide = HttpSettings {
        max_request_size: 32 << 20,
        ..settings()
    };
    let array = |value: &str, many: usize| format!("{{\"a\":[{}]}}", vec![value; many].join(","));
    let (token, none) = (token.as_str(), "");
    for (what, path, token, body, status) in [
        ("few", "kv/a", token, array("[0]", 1_000), 204),
        ("arrays", "kv/a", token, array("[0]", 300_000), 400),
        ("numbers", "kv/a", token, array("0", 300_000), 400),
        ("objects", "kv/a", token, array("{}", 300_000), 400),
        (
            "unauthenticated",
            "sys/init",
            none,
            array("[0]", 1_000),
            400,
        ),
        (
            "too long",
            "sys/init",
            none,
            " ".repeat((256 << 10) + 1),
            413,
        ),
    ] {
        for service in [
            Service::client_api(nodes[0].port(), wide.clone()),
            Service::follower_api(nodes[0].port(), wide.clone()),
        ] {
            let response = TestResponse::fetch(&service, request("PUT", path, token, &body)).await;
            assert_eq!(response.code(), status, "{what}: {response:?}");
            if status == 400 {
                assert!(
                    response.error().contains("high complexity"),
                    "{what}: {response:?}"
                );
            }
        }
    }
    // Its memory is reserved before it is allocated, from a shared budget.
    let narrow = HttpSettings {
        limits: RequestLimits::new(100, 1 << 20),
        ..wide
    };
    let service = Service::client_api(nodes[0].port(), narrow);
    for (many, status) in [(1_000, 204), (10_000, 503)] {
        let body = array("[0]", many);
        let response = TestResponse::fetch(&service, request("PUT", "kv/a", token, &body)).await;
        assert_eq!(response.code(), status, "{many}: {response:?}");
    }
}

#[tokio::test]
async fn unauthenticated_clients_keep_nobody_out() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let settings = HttpSettings {
        // Room for two bodies of unauthenticated requests.
        limits: RequestLimits::new(64, 1 << 20),
        max_request_duration: Duration::from_secs(600),
        ..settings()
    };
    let clients = Service::client_api(nodes[0].port(), settings.clone());
    let followers = Service::follower_api(nodes[0].port(), settings);
    let attacker = ApiConnection::new([10, 6, 6, 6].into(), None);
    let taken_away = Arc::new(AtomicUsize::new(0));
    let all = 200;
    let mut attacks = tokio::task::JoinSet::new();
    for number in 0..all {
        let paths = [
            "sys/init",
            "sys/unseal",
            "sys/storage/raft/bootstrap/challenge",
        ];
        let (asked, _) = endless("PUT", paths[number % paths.len()], "");
        let (service, from) = (clients.clone(), attacker.clone());
        let taken_away = Arc::clone(&taken_away);
        attacks.spawn(async move {
            let response = service.handle(asked, &from).await;
            assert_eq!(response.status(), 503);
            assert_eq!(response.headers()["retry-after"], "1");
            taken_away.fetch_add(1, Ordering::SeqCst);
        });
    }
    while taken_away.load(Ordering::SeqCst) < all - 2 {
        tokio::task::yield_now().await;
    }
    for service in [&clients, &followers] {
        for (method, path, token, status) in [
            ("GET", "sys/health", "", 200),
            ("GET", "sys/mounts", token.as_str(), 200),
            ("GET", "sys/mounts", "", 403),
            // Other unauthenticated clients find a place too.
            ("PUT", "sys/storage/raft/join", "", 200),
        ] {
            let response = TestResponse::fetch(service, request(method, path, token, "{}")).await;
            assert_eq!(response.code(), status, "{method} {path}: {response:?}");
        }
    }
    attacks.shutdown().await;
}

#[tokio::test]
async fn nodes_have_slots_of_their_own() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let settings = HttpSettings {
        limits: RequestLimits::new(1, 1 << 20),
        max_request_duration: Duration::from_secs(600),
        ..settings()
    };
    let clients = Service::client_api(nodes[0].port(), settings.clone());
    let followers = Service::follower_api(nodes[0].port(), settings);
    for (holds, other) in [(&clients, &followers), (&followers, &clients)] {
        let (asked, read) = endless("PUT", "kv/a", &token);
        let (service, stop) = (holds.clone(), local_connection());
        let held = tokio::spawn(async move { service.handle(asked, &stop).await });
        while read.load(Ordering::SeqCst) < 2 {
            tokio::task::yield_now().await;
        }
        for (service, status) in [(holds, 503), (other, 200)] {
            let response =
                TestResponse::fetch(service, request("GET", "sys/mounts", &token, "")).await;
            assert_eq!(response.code(), status, "{response:?}");
        }
        held.abort();
        let _ = held.await;
    }
}

#[tokio::test]
async fn an_index_out_of_reach_is_not_waited_for() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let settings = HttpSettings {
        max_request_duration: Duration::from_secs(3600),
        ..settings()
    };
    let service = Service::client_api(nodes[1].port(), settings);
    let now = cluster.state.lock().unwrap().index;
    for (path, token, seen, status) in [
        ("kv/a", token.as_str(), u64::MAX, 412),
        ("kv/a", &token, 1 << 63, 412),
        // An unauthenticated request does not wait.
        ("kv/a", "s.wrong", now + 1, 403),
        ("sys/internal/ui/mounts", "", now + 1, 200),
    ] {
        let mut http_request = request("GET", path, token, "");
        for (name, value) in [
            ("x-strongroom-consistency", "stale".to_owned()),
            ("x-vault-index", index(CLUSTER_ID, seen)),
        ] {
            http_request
                .headers_mut()
                .insert(name, value.parse().unwrap());
        }
        // It would be 15 s.
        let response = tokio::time::timeout(
            Duration::from_secs(10),
            TestResponse::fetch(&service, http_request),
        );
        let response = response.await.expect("it waits");
        assert_eq!(response.code(), status, "{path} {seen}: {response:?}");
    }
}

#[tokio::test]
async fn a_token_made_elsewhere_is_known_here() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    // The follower has not applied the token's creation.
    let lags = Arc::new(AtomicBool::new(true));
    *cluster.lags.lock().unwrap() = Some((1, Arc::clone(&lags)));
    let response = nodes[1].call("GET", "sys/mounts", &token, "").await;
    assert_eq!(response.code(), 200, "{response:?}");
    assert!(!lags.load(Ordering::SeqCst));
}

#[tokio::test]
async fn transient_errors_have_retry_after() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let put = || request("PUT", "kv/a", &token, r#"{"a":1}"#);
    for (fault, status, retry, text) in [
        (Fault::Busy, 503, Some("1"), "the server is busy; try again"),
        (
            Fault::NoRoom,
            503,
            Some("1"),
            "the disk of the leader is nearly full; writes are rejected until space is freed",
        ),
        (
            Fault::TooLarge,
            413,
            None,
            "put failed due to value being too large; got 9 bytes, max: 8 bytes (the storage stanza's max_entry_size)",
        ),
    ] {
        cluster.fail_next_commits(&[fault]);
        let response = nodes[0].send(put()).await;
        assert_eq!(response.code(), status, "{fault:?}: {response:?}");
        assert_eq!(response.header("retry-after"), retry, "{fault:?}");
        assert_eq!(response.error(), text);
    }
    assert_eq!(nodes[0].send(put()).await.code(), 204);
}

#[tokio::test]
async fn a_listener_can_withhold_the_replication_status() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    for (hides_replication_status, status) in [(false, 200), (true, 404)] {
        let settings = HttpSettings {
            hides_replication_status,
            ..settings()
        };
        let service = Service::client_api(nodes[0].port(), settings);
        for path in ["status", "dr/status", "performance/status"] {
            let path = format!("sys/replication/{path}");
            let response = TestResponse::fetch(&service, request("GET", &path, &token, "")).await;
            assert_eq!(response.code(), status, "{path}");
        }
    }
}

#[tokio::test]
async fn metrics_require_authorization() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let on = |access| {
        let settings = HttpSettings {
            metrics: access,
            ..settings()
        };
        Service::client_api(nodes[1].port(), settings)
    };
    let call =
        |method: &str, token: &str| request(method, "sys/metrics?format=prometheus", token, "");
    for (access, method, token, status) in [
        (MetricsAccess::Token, "GET", token.as_str(), 200),
        (MetricsAccess::Token, "GET", "", 403),
        (MetricsAccess::Token, "GET", "s.wrong", 403),
        (MetricsAccess::Token, "POST", token.as_str(), 405),
        (MetricsAccess::Everybody, "GET", "", 200),
        (MetricsAccess::Nobody, "GET", token.as_str(), 404),
    ] {
        let response = TestResponse::fetch(&on(access), call(method, token)).await;
        assert_eq!(
            response.code(),
            status,
            "{access:?} {method} {token}: {response:?}"
        );
    }
    // Without a leader they are needed most.
    cluster.set_leader(None);
    let response = TestResponse::fetch(&on(MetricsAccess::Token), call("GET", &token)).await;
    assert_eq!(response.code(), 200, "{response:?}");
}

/// A read with these headers.
fn read(token: &str, headers: &[(&'static str, String)]) -> http::Request<Bytes> {
    let mut request = request("GET", "kv/a", token, "");
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    request
}

fn index(cluster: &str, value: u64) -> String {
    use base64::Engine as _;
    let json = format!(r#"{{"cluster":"{cluster}","value":"{value}"}}"#);
    base64::engine::general_purpose::STANDARD.encode(json)
}

#[tokio::test]
async fn stale_reads_are_requested_and_marked() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for (method, path, body) in [
        ("POST", "sys/mounts/kv", MOUNT),
        ("PUT", "kv/a", r#"{"a":1}"#),
    ] {
        let response = nodes[0].call(method, path, &token, body).await;
        assert_eq!(response.code(), 204);
    }
    let now = cluster.state.lock().unwrap().index;
    let stale = ("x-strongroom-consistency", "stale".to_owned());
    let fail = ("x-vault-inconsistent", "fail".to_owned());
    let forward = ("x-vault-inconsistent", "forward-active-node".to_owned());
    let seen = |value| ("x-vault-index", index(CLUSTER_ID, value));
    let elsewhere = ("x-vault-index", index("other", now + 100));
    for (case, headers, with_leader, without) in [
        ("linearizable", vec![], 200, 503),
        (
            "said so",
            vec![("x-strongroom-consistency", "linearizable".to_owned())],
            200,
            503,
        ),
        ("the index seen", vec![seen(now)], 200, 503),
        ("forward", vec![forward.clone()], 200, 503),
        ("stale", vec![stale.clone()], 200, 200),
        ("stale, seen", vec![stale.clone(), seen(now)], 200, 200),
        (
            "stale, seen elsewhere",
            vec![stale.clone(), elsewhere],
            200,
            200,
        ),
        (
            "stale and behind: waits",
            vec![stale.clone(), seen(now + 1)],
            412,
            412,
        ),
        (
            "stale and behind: fails",
            vec![stale.clone(), seen(now + 1), fail],
            412,
            412,
        ),
        (
            "stale and behind: is not stale",
            vec![stale.clone(), seen(now + 1), forward],
            200,
            503,
        ),
        (
            "no such consistency",
            vec![("x-strongroom-consistency", "fresh".to_owned())],
            400,
            400,
        ),
        (
            "no such way",
            vec![("x-vault-inconsistent", "maybe".to_owned())],
            400,
            400,
        ),
        (
            "no index",
            vec![stale.clone(), ("x-vault-index", "e30=".to_owned())],
            400,
            400,
        ),
    ] {
        for (leader, want) in [(Some(0), with_leader), (None, without)] {
            cluster.set_leader(leader);
            cluster.set_short_timeout(matches!(want, 412 | 503));
            let response = nodes[1].send(read(&token, &headers)).await;
            assert_eq!(
                response.code(),
                want,
                "{case}, leader {leader:?}: {response:?}"
            );
            let is_stale = response.header("x-strongroom-consistency") == Some("stale");
            let asked = case.starts_with("stale") && !case.ends_with("not stale");
            assert_eq!(is_stale, asked && want == 200, "{case}: {response:?}");
            if is_stale {
                let applied = response.header("x-strongroom-applied-index").unwrap();
                assert_eq!(applied, now.to_string());
            }
        }
    }
    cluster.set_leader(Some(0));
    cluster.set_short_timeout(false);
    let mut write = request("PUT", "kv/a", &token, r#"{"a":2}"#);
    write
        .headers_mut()
        .insert("x-strongroom-consistency", "stale".parse().unwrap());
    let refused = nodes[1].send(write).await;
    assert_eq!(refused.code(), 400, "{refused:?}");
    // A stale read requires a token too.
    assert_eq!(nodes[1].send(read("s.wrong", &[stale])).await.code(), 403);
}

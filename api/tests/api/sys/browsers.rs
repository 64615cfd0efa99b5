//! Console pages and CORS headers.

use bytes::Bytes;
use http::Request;
use serde_json::{Value, json};

use super::check;
use crate::support::{Cluster, TestResponse, request};

fn from_page(method: &str, path: &str, headers: &[(&str, &str)]) -> Request<Bytes> {
    let mut asked = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        asked = asked.header(*name, *value);
    }
    asked.body(Bytes::new()).unwrap()
}

#[tokio::test]
async fn cors_allows_configured_origins() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    let page = ("origin", "https://a.example");
    let call = |method: &'static str, headers: Vec<(&'static str, &'static str)>| {
        nodes[1].send(from_page(method, "/v1/sys/mounts", &headers))
    };
    let allowed = |response: &TestResponse| {
        response
            .header("access-control-allow-origin")
            .map(str::to_owned)
    };
    let response = call("OPTIONS", vec![page]).await;
    assert_eq!((response.code(), allowed(&response)), (400, None));
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("GET", "sys/config/cors", none(), 200, json!({ "enabled": false, "data": { "enabled": false } })),
        ("PUT", "sys/config/cors", json!({}), 400, json!("1 error occurred:\n\t* allowed_origins needs at least one origin, or '*'\n\n")),
        ("PUT", "sys/config/cors", json!({ "allowed_origins": "*,https://a" }), 400, json!("1 error occurred:\n\t* '*' cannot be combined with other values in allowed_origins\n\n")),
        ("PUT", "sys/config/cors", json!({ "allowed_origins": "https://a.example", "allowed_headers": "X-Custom", "allow_credentials": true }), 204, none()),
        ("GET", "sys/config/cors", none(), 200, json!({ "enabled": true, "data": { "allowed_origins": ["https://a.example"], "allow_credentials": true } })),
    ]).await;
    let preflight = ("access-control-request-method", "PUT");
    for (method, headers, status, allows) in [
        ("OPTIONS", vec![page, preflight], 200, true),
        (
            "OPTIONS",
            vec![page, ("access-control-request-method", "FOO")],
            405,
            true,
        ),
        (
            "OPTIONS",
            vec![("origin", "https://b.example"), preflight],
            403,
            false,
        ),
        ("GET", vec![("origin", "https://b.example")], 403, false),
        // Errors can be read, too.
        ("GET", vec![page], 403, true),
        ("GET", vec![], 403, false),
    ] {
        let response = call(method, headers.clone()).await;
        assert_eq!(response.code(), status, "{method} {headers:?}");
        assert_eq!(allowed(&response).is_some(), allows, "{method} {headers:?}");
        assert_eq!(
            response
                .header("access-control-allow-credentials")
                .is_some(),
            allows
        );
        if status == 200 {
            let headers = response.header("access-control-allow-headers").unwrap();
            assert!(headers.starts_with("Content-Type,") && headers.ends_with(",X-Custom"));
        }
    }
    check(
        &nodes[0],
        &token,
        &[("DELETE", "sys/config/cors", none(), 204, none())],
    )
    .await;
    assert_eq!(allowed(&call("GET", vec![page]).await), None);
}

#[tokio::test]
async fn the_console_stands_beside_the_api() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    #[rustfmt::skip]
    check(&nodes[1], &token, &[
        ("LIST", "sys/config/ui/headers", none(), 404, none()),
        ("PUT", "sys/config/ui/headers/X-Custom", json!({ "values": ["a", "b"] }), 204, none()),
        ("GET", "sys/config/ui/headers/x-custom", none(), 200, json!({ "data": { "value": "a" } })),
        ("GET", "sys/config/ui/headers/X-Custom?multivalue=true", none(), 200, json!({ "data": { "values": ["a", "b"] } })),
        ("LIST", "sys/config/ui/headers", none(), 200, json!({ "data": { "keys": ["X-Custom"] } })),
        ("PUT", "sys/config/ui/headers/X-Vault-A", json!({ "values": ["a"] }), 400, json!("X-Vault headers cannot be set")),
        ("PUT", "sys/config/ui/headers/X-E", json!({}), 400, json!("header and values must be specified")),
    ]).await;
    for (method, path, status, holds) in [
        ("GET", "/", 307, ""),
        ("GET", "/ui", 307, ""),
        ("GET", "/ui/login", 200, "Log in to test"),
        ("GET", "/ui/vault/secrets", 307, ""),
        ("GET", "/ui/none", 404, "There is no such page"),
        // The request has no `Origin` header.
        ("POST", "/ui/login", 403, "not sent by this console"),
        ("GET", "/uix", 404, "errors"),
    ] {
        let response = nodes[1].send(from_page(method, path, &[])).await;
        let text = String::from_utf8(response.body.to_vec()).unwrap();
        assert_eq!(response.code(), status, "{path}");
        assert!(text.contains(holds), "{path}: {text}");
        if status == 200 {
            let header = |name| response.header(name).unwrap();
            assert_eq!(header("content-type"), "text/html; charset=utf-8");
            assert!(header("content-security-policy").starts_with("default-src 'none'"));
            assert_eq!(response.headers.get_all("x-custom").iter().count(), 2);
        }
    }
    check(
        &nodes[1],
        &token,
        &[(
            "DELETE",
            "sys/config/ui/headers/X-Custom",
            none(),
            204,
            none(),
        )],
    )
    .await;
    nodes[0]
        .sealed
        .store(true, std::sync::atomic::Ordering::SeqCst);
    let sealed = nodes[0].send(from_page("GET", "/ui/login", &[])).await;
    assert!(String::from_utf8_lossy(&sealed.body).contains("This node is sealed"));
    // The API is as it was.
    assert_eq!(nodes[1].call("GET", "nosuch", &token, "").await.code(), 404);
}

/// The session cookie of a login, as a browser sends it back.
async fn session(node: &std::sync::Arc<crate::support::TestNode>, token: &str) -> String {
    let login = Request::post("/ui/login")
        .header("sec-fetch-site", "same-origin")
        .body(Bytes::from(format!("way=token&token={token}")))
        .unwrap();
    let response = node.send(login).await;
    assert_eq!(response.code(), 303, "{:?}", response.body);
    let cookie = response.header("set-cookie").unwrap();
    cookie.split(';').next().unwrap().to_owned()
}

#[tokio::test]
async fn any_node_knows_who_is_logged_in() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let cookie = session(&nodes[0], &token).await;
    for node in &nodes {
        let page = from_page("GET", "/ui/secrets/", &[("cookie", &cookie)]);
        let page = node.send(page).await;
        assert_eq!(page.code(), 200);
        assert!(String::from_utf8_lossy(&page.body).contains("Log out"));
    }
    let page = from_page(
        "GET",
        "/ui/secrets/",
        &[("cookie", &cookie.replace("=", "=A"))],
    );
    assert_eq!(nodes[1].send(page).await.code(), 303);
}

#[tokio::test]
async fn every_node_reports_its_health() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    #[rustfmt::skip]
    check(&nodes[1], &token, &[
        ("GET", "sys/nodes", Value::Null, 200, json!({ "data": { "nodes": { "n0": { "name": "n0", "unsealed": true }, "n1": { "name": "n1" } } } })),
        ("GET", "sys/nodes/n0", Value::Null, 200, json!({ "data": { "name": "n0" } })),
        ("GET", "sys/nodes/n9", Value::Null, 404, Value::Null),
    ]).await;
    // Each node authorizes the request itself.
    let response = nodes[1].call("GET", "sys/nodes/n0", "hvs.none", "").await;
    assert_eq!(response.code(), 403);
    cluster.set_leader(None);
    let mut http_request = request("GET", "sys/nodes", &token, "");
    let stale = http::HeaderValue::from_static("stale");
    http_request
        .headers_mut()
        .insert("x-strongroom-consistency", stale);
    assert_eq!(nodes[1].send(http_request).await.code(), 200);
}

#[tokio::test]
async fn a_policy_can_be_tried_before_it_counts() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let text = "path \"a/*\" {\n  capabilities = [\"read\"]\n}";
    let rule = json!({ "policy": "new", "line": 1, "path": "a/*", "capabilities": ["read"] });
    let decided = json!({ "a/b": { "allowed": true, "decided_by": [rule] } });
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("POST", "sys/capabilities/explain", json!({ "paths": ["a/b"], "policies": { "new": text } }), 200, json!({ "data": { "paths": decided } })),
        ("POST", "sys/capabilities/explain", json!({ "paths": ["b"], "policies": { "new": text } }), 200, json!({ "data": { "paths": { "b": { "allowed": false } } } })),
        ("POST", "sys/capabilities/explain", json!({ "paths": ["b"], "accessor": "none" }), 400, Value::Null),
    ]).await;
}

//! Console sessions: after logout no node accepts a copy of the cookie.

use bytes::Bytes;
use http::Request;
use serde_json::{Value, json};

use crate::support::{
    TestResponse,
    lab::{Lab, issued_token},
};

const FOLDER: &str = "sys/console-sessions/";
const OPEN: [u16; 2] = [200; 2];
const CLOSED: [u16; 2] = [303; 2];
const BY_ROLE: &str = "way=approle&path=approle&role_id=r";

async fn lab() -> Lab {
    let lab = Lab::new(2).await;
    lab.raise_level(2);
    lab
}

/// Submits a form to the follower.
async fn submit(lab: &Lab, path: &str, cookie: &str, form: &str) -> TestResponse {
    let request = Request::post(path)
        .header("sec-fetch-site", "same-origin")
        .header("cookie", cookie)
        .body(Bytes::from(form.to_owned()));
    lab.nodes[1].send(request.unwrap()).await
}

async fn get(lab: &Lab, node: usize, path: &str, cookie: &str) -> TestResponse {
    let request = Request::get(path).header("cookie", cookie);
    let request = request.body(Bytes::new()).unwrap();
    lab.nodes[node].send(request).await
}

fn text(response: &TestResponse) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// The session cookie, as a browser sends it back.
async fn log_in(lab: &Lab, cookie: &str, form: &str) -> String {
    let response = submit(lab, "/ui/login", cookie, form).await;
    assert_eq!(response.code(), 303, "{}", text(&response));
    let cookie = response.header("set-cookie").unwrap();
    cookie.split(';').next().unwrap().to_owned()
}

async fn by_token(lab: &Lab, token: &str) -> String {
    log_in(lab, "", &format!("way=token&token={token}")).await
}

async fn log_out(lab: &Lab, cookie: &str) {
    let response = submit(lab, "/ui/logout", cookie, "").await;
    assert_eq!(response.code(), 303, "{}", text(&response));
}

async fn statuses(lab: &Lab, cookie: &str) -> [u16; 2] {
    [
        get(lab, 0, "/ui/secrets/", cookie).await.code(),
        get(lab, 1, "/ui/secrets/", cookie).await.code(),
    ]
}

async fn batch_token(lab: &Lab) -> String {
    let params = json!({ "policies": ["kv"], "type": "batch" });
    lab.token(params).await
}

#[tokio::test]
async fn logout_closes_one_session_of_a_typed_token_and_keeps_the_token() {
    let lab = lab().await;
    let without_default = json!({ "policies": ["kv"], "no_default_policy": true });
    for token in [
        batch_token(&lab).await,
        lab.token(without_default).await,
        lab.token(json!({ "policies": ["kv"] })).await,
        lab.root.clone(),
    ] {
        let (cookie, other) = (by_token(&lab, &token).await, by_token(&lab, &token).await);
        assert_eq!(statuses(&lab, &cookie).await, OPEN);
        log_out(&lab, &cookie).await;
        assert_eq!(statuses(&lab, &cookie).await, CLOSED);
        assert_eq!(statuses(&lab, &other).await, OPEN);
        assert_eq!(lab.codes("GET kv/a", &token).await, [200; 2]);
        log_out(&lab, &cookie).await;
        log_out(&lab, &other).await;
    }
    assert_eq!(lab.stored(FOLDER), [""; 0]);
}

#[tokio::test]
async fn logout_closes_the_session_of_a_login_and_revokes_its_token() {
    let lab = lab().await;
    for kind in ["batch", "service"] {
        lab.role(json!({ "token_type": kind })).await;
        let tokens = lab.stored("sys/token/id/");
        let cookie = log_in(&lab, "", BY_ROLE).await;
        assert_eq!(statuses(&lab, &cookie).await, OPEN, "{kind}");
        log_out(&lab, &cookie).await;
        assert_eq!(statuses(&lab, &cookie).await, CLOSED, "{kind}");
        assert_eq!(lab.stored("sys/token/id/"), tokens, "{kind}");
    }
}

#[tokio::test]
async fn a_logout_while_the_token_is_refused_lasts() {
    let lab = lab().await;
    lab.role(json!({})).await;
    let login = lab.log_in(0).await.json();
    let entity = login["auth"]["entity_id"].as_str().unwrap();
    let entity = format!("identity/entity/id/{entity}");
    for cookie in [
        log_in(&lab, "", BY_ROLE).await,
        by_token(&lab, &issued_token(&login)).await,
    ] {
        assert_eq!(statuses(&lab, &cookie).await, OPEN);
        lab.set(&entity, json!({ "disabled": true })).await;
        log_out(&lab, &cookie).await;
        lab.set(&entity, json!({ "disabled": false })).await;
        assert_eq!(statuses(&lab, &cookie).await, CLOSED);
    }
}

#[tokio::test]
async fn a_session_in_a_locked_namespace_can_be_closed() {
    let lab = lab().await;
    lab.set("sys/namespaces/a", Value::Null).await;
    let params = json!({ "type": "batch", "policies": ["default"] });
    let token = issued_token(&lab.set("a/auth/token/create", params).await);
    let namespace = "__Host-strongroom-namespace=a";
    let form = format!("way=token&token={token}&shown-in-namespace=a");
    let cookie = format!("{namespace}; {}", log_in(&lab, namespace, &form).await);
    assert_eq!(statuses(&lab, &cookie).await, OPEN);
    let lock = lab.set("sys/namespaces/api-lock/lock/a", Value::Null).await;
    log_out(&lab, &cookie).await;
    let key = json!({ "unlock_key": lock["data"]["unlock_key"] });
    lab.set("sys/namespaces/api-lock/unlock/a", key).await;
    assert_eq!(statuses(&lab, &cookie).await, CLOSED);
}

#[tokio::test]
async fn a_new_login_closes_the_session_that_it_replaces() {
    let lab = lab().await;
    let first = by_token(&lab, &lab.root).await;
    let second = log_in(&lab, &first, &format!("way=token&token={}", lab.root)).await;
    assert_eq!(statuses(&lab, &first).await, CLOSED);
    assert_eq!(statuses(&lab, &second).await, OPEN);
}

#[tokio::test]
async fn logout_closes_the_sessions_of_both_cookies() {
    let lab = lab().await;
    let secure = by_token(&lab, &lab.root).await;
    let plain = by_token(&lab, &lab.root).await.replace("__Host-", "");
    assert_eq!(statuses(&lab, &plain).await, OPEN);
    log_out(&lab, &format!("{secure}; {plain}")).await;
    assert_eq!(statuses(&lab, &secure).await, CLOSED);
    assert_eq!(statuses(&lab, &plain).await, CLOSED);
}

#[tokio::test]
async fn a_closed_session_lists_no_namespaces() {
    for lab in [Lab::new(2).await, lab().await] {
        lab.set("sys/namespaces/mergers", Value::Null).await;
        let cookie = by_token(&lab, &lab.root).await;
        assert!(text(&get(&lab, 1, "/ui/namespace", &cookie).await).contains("mergers"));
        log_out(&lab, &cookie).await;
        assert!(!text(&get(&lab, 1, "/ui/namespace", &cookie).await).contains("mergers"));
    }
}

#[tokio::test]
async fn a_lagging_follower_refuses_a_closed_session() {
    let lab = lab().await;
    for page in ["/ui/secrets/", "/ui/cluster"] {
        let cookie = by_token(&lab, &lab.root).await;
        lab.cluster.fall_behind(1);
        let logout = Request::post("/ui/logout")
            .header("sec-fetch-site", "same-origin")
            .header("cookie", &cookie);
        let logout = logout.body(Bytes::new()).unwrap();
        assert_eq!(lab.nodes[0].send(logout).await.code(), 303);
        assert_eq!(get(&lab, 1, page, &cookie).await.code(), 303, "{page}");
    }
}

#[tokio::test]
async fn level_1_stores_no_session_and_finalizing_closes_those_that_logout_could_not() {
    let lab = Lab::new(2).await;
    let create = "POST sys/internal/ui/session/create";
    let refused = lab.as_root(0, create).await;
    assert!(refused.error().contains("needs feature level 2"));
    let marked = by_token(&lab, &lab.root).await;
    let batch = by_token(&lab, &batch_token(&lab).await).await;
    assert_eq!(lab.stored(FOLDER), [""; 0]);
    let warning = submit(&lab, "/ui/logout", &batch, "").await;
    assert!(text(&warning).contains("works for up to an hour"));
    assert_eq!(statuses(&lab, &batch).await, OPEN);
    lab.raise_level(2);
    assert_eq!(statuses(&lab, &batch).await, CLOSED);
    assert_eq!(statuses(&lab, &marked).await, OPEN);
    log_out(&lab, &marked).await;
    assert_eq!(statuses(&lab, &marked).await, CLOSED);
}

#[tokio::test]
async fn stored_sessions_are_bounded_in_number_and_time() {
    let lab = lab().await;
    let call = async |action: &str, body: Value| {
        let request_line = format!("POST sys/internal/ui/session/{action}");
        lab.call(1, &request_line, &lab.root, body).await
    };
    let mut ids = Vec::new();
    for _ in 0..65 {
        ids.push(call("create", Value::Null).await.json()["data"].clone());
    }
    assert_eq!(lab.stored(FOLDER).len(), 1);
    assert_eq!(call("lookup", ids[0].clone()).await.code(), 404);
    assert_eq!(call("lookup", ids[1].clone()).await.code(), 204);
    let applied = lab.cluster.applied();
    assert_eq!(call("revoke", ids[0].clone()).await.code(), 204);
    for id in ["", "..", "a/b", "ä", &"A".repeat(23)] {
        let refused = call("revoke", json!({ "id": id })).await;
        assert_eq!(refused.error(), "id is not a console session ID", "{id}");
    }
    assert_eq!(lab.cluster.applied(), applied);
    lab.cluster.advance_secs(12 * 3_600);
    assert_eq!(call("lookup", ids[64].clone()).await.code(), 404);
}

#[tokio::test]
async fn sessions_are_audited_without_their_ids() {
    let lab = lab().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
    let cookie = by_token(&lab, &lab.root).await;
    assert_eq!(statuses(&lab, &cookie).await, OPEN);
    log_out(&lab, &cookie).await;
    let log = std::fs::read_to_string(&file).unwrap();
    let id = |action: &str, part: &str| {
        let path = format!("sys/internal/ui/session/{action}");
        let mut records = log
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let record =
            records.find(|one| one["type"] == "response" && one["request"]["path"] == path);
        record.unwrap()[part]["data"]["id"].clone()
    };
    let created = id("create", "response");
    assert!(created.as_str().unwrap().starts_with("hmac-sha256:"));
    assert_eq!(id("lookup", "request"), created);
    assert_eq!(id("revoke", "request"), created);
}

//! A client that repeats its `X-Strongroom-Request-Id`.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use strongroom_api::{ApiConnection, Service};

use super::{Device, finalize, with_header};
use crate::support::{
    Fault,
    lab::{Lab, issued_token, policy_body},
    repeated, request, settings,
};

fn login() -> Request<Bytes> {
    let login = request("POST", "auth/approle/login", "", r#"{"role_id":"r"}"#);
    repeated(login, 7)
}

/// A write whose response has a secret that nothing else returns.
fn secret_id(token: &str) -> Request<Bytes> {
    let path = "auth/approle/role/s/secret-id";
    repeated(request("POST", path, token, ""), 7)
}

async fn with_role(nodes: usize) -> Lab {
    let lab = Lab::new(nodes).await;
    finalize(&lab);
    lab.role(json!({ "token_policies": "kv" })).await;
    lab.set("auth/approle/role/s", json!({})).await;
    lab
}

async fn send_over(
    lab: &Lab,
    node: usize,
    request: Request<Bytes>,
    over: &ApiConnection,
) -> String {
    let service = Service::client_api(lab.nodes[node].port(), settings());
    let response = service.handle(request.map(Full::new), over).await;
    let body = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(body.to_vec()).unwrap()
}

#[tokio::test]
async fn a_login_is_replayed_only_to_the_same_credentials() {
    let connection = |host: u8, certificates: &[&[u8]]| {
        let certificates: Vec<_> = certificates.iter().map(|der| der.to_vec()).collect();
        ApiConnection::new([127, 0, 0, host].into(), None)
            .with_certificates(Arc::from(certificates))
    };
    let credentials = [
        ("x-vault-mfa", "app:123456"),
        ("authorization", "Basic YTpi"),
    ];
    let with = |headers: &[(&'static str, &str)]| {
        let headers = headers.iter();
        headers.fold(login(), |login, (name, value)| {
            with_header(login, name, value)
        })
    };
    for node in [0, 1] {
        let lab = with_role(2).await;
        let first = connection(1, &[b"certificate"]);
        let body = send_over(&lab, 1 - node, with(&credentials), &first).await;
        let token = issued_token(&serde_json::from_str(&body).unwrap());
        let wrapped = with_header(with(&credentials), "x-vault-wrap-ttl", "60");
        for (what, request, connection) in [
            (
                "address",
                with(&credentials),
                connection(2, &[b"certificate"]),
            ),
            ("no certificate", with(&credentials), connection(1, &[])),
            (
                "certificate",
                with(&credentials),
                connection(1, &[b"other"]),
            ),
            ("authorization", with(&credentials[..1]), first.clone()),
            ("MFA", with(&credentials[1..]), first.clone()),
            ("wrapping", wrapped, first.clone()),
        ] {
            let body = send_over(&lab, node, request, &connection).await;
            assert!(!body.contains(&token), "{what} on node {node}");
        }
        assert_eq!(
            send_over(&lab, node, with(&credentials), &first).await,
            body
        );
    }
}

#[tokio::test]
async fn a_replay_is_refused_once_the_caller_may_no_longer() {
    for change in ["token", "parent", "policy"] {
        for (node, lags) in [(0, false), (1, false), (1, true)] {
            let lab = with_role(2).await;
            let parent = lab.token(json!({ "policies": "all" })).await;
            let child = lab
                .call(0, "POST auth/token/create", &parent, json!({}))
                .await;
            let token = issued_token(&child.json());
            assert_eq!(lab.codes("GET kv/a", &token).await, [200; 2]);
            if lags {
                lab.cluster.fall_behind(1);
            }
            let first = lab.nodes[0].send(secret_id(&token)).await;
            let again = lab.nodes[node].send(secret_id(&token)).await;
            assert_eq!((first.code(), &first.body), (200, &again.body));
            match change {
                "token" => {
                    lab.set("auth/token/revoke", json!({ "token": token }))
                        .await
                }
                "parent" => {
                    lab.set("auth/token/revoke", json!({ "token": parent }))
                        .await
                }
                _ => {
                    lab.set("sys/policies/acl/all", policy_body("kv/*", &["read"]))
                        .await
                }
            };
            let again = lab.nodes[node].send(secret_id(&token)).await;
            assert_eq!(again.code(), 403, "{change} on node {node}, lags: {lags}");
        }
    }
}

#[tokio::test]
async fn a_login_is_not_replayed_after_its_token_was_revoked() {
    let lab = with_role(2).await;
    let token = issued_token(&lab.nodes[0].send(login()).await.json());
    lab.set("auth/token/revoke", json!({ "token": token }))
        .await;
    for node in &lab.nodes {
        assert_eq!(node.send(login()).await.code(), 403);
    }
}

#[tokio::test]
async fn a_client_cannot_unwrap_twice_but_a_failover_retry_gets_the_secret() {
    for node in [0, 1] {
        for fault in [Fault::None, Fault::AppliedButUnknown] {
            let lab = Lab::new(2).await;
            let wrapping = lab.wrapped(0, "GET kv/a", &lab.root).await.unwrap();
            // Both nodes have the token cached.
            assert_eq!(
                lab.codes("GET sys/wrapping/lookup", &wrapping).await,
                [200; 2]
            );
            let unwrap = || repeated(request("POST", "sys/wrapping/unwrap", &wrapping, ""), 7);
            lab.cluster.fall_behind(1);
            lab.cluster.fail_next_commits(&[fault]);
            let first = lab.nodes[node].send(unwrap()).await;
            assert_eq!(first.json()["data"], json!({ "v": 1 }), "{node} {fault:?}");
            for again in [1, 0, 1] {
                let response = lab.nodes[again].send(unwrap()).await;
                assert_eq!(
                    response.code(),
                    400,
                    "{node} {fault:?} {again}: {response:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn every_replay_is_audited_with_the_secret_that_it_returns() {
    for node in [0, 1] {
        let lab = with_role(2).await;
        let mut device = Device::enable(&lab).await;
        for (asked, pointer) in [
            (secret_id(&lab.root), "/response/data/secret_id"),
            (login(), "/response/auth/client_token"),
        ] {
            let path = asked.uri().path().trim_start_matches("/v1/").to_owned();
            assert_eq!(lab.nodes[0].send(asked.clone()).await.code(), 200);
            let [_, first] = device.pair(&path);
            assert_eq!(lab.nodes[node].send(asked).await.code(), 200);
            let mut responses = device.records(&path);
            responses.retain(|record| record["type"] == "response");
            let [again]: [Value; 1] = responses.try_into().unwrap();
            assert!(first.pointer(pointer).is_some(), "{first}");
            assert_eq!(again.pointer(pointer), first.pointer(pointer));
            assert!(
                again["response"]["warnings"]
                    .to_string()
                    .contains("replayed")
            );
        }
    }
}

#[tokio::test]
async fn a_response_expires_and_the_request_is_still_not_executed_again() {
    for node in [0, 1] {
        let lab = with_role(2).await;
        let write = || repeated(request("PUT", "kv/b", &lab.root, r#"{"v":1}"#), 7);
        assert_eq!(lab.nodes[node].send(write()).await.code(), 204);
        let first = lab.nodes[node].send(secret_id(&lab.root)).await;
        let applied = lab.cluster.applied();
        lab.cluster.advance_secs(600);
        let again = lab.nodes[node].send(secret_id(&lab.root)).await;
        assert_eq!((&again.body, &again.headers), (&first.body, &first.headers));
        lab.cluster.advance_secs(1);
        let late = lab.nodes[node].send(secret_id(&lab.root)).await;
        assert!(
            late.error().contains("its response has expired"),
            "{late:?}"
        );
        assert_eq!(lab.nodes[node].send(write()).await.code(), 204);
        assert_eq!(lab.cluster.applied(), applied);
    }
}

#[tokio::test]
async fn a_wrapped_look_up_is_not_replayed_after_it_was_unwrapped() {
    for node in [0, 1] {
        let lab = Lab::new(2).await;
        let asked = repeated(request("POST", "auth/token/lookup-self", &lab.root, ""), 7);
        let asked = with_header(asked, "x-vault-wrap-ttl", "60");
        let first = lab.nodes[node].send(asked.clone()).await.json();
        lab.set(
            "sys/wrapping/unwrap",
            json!({ "token": first["wrap_info"]["token"] }),
        )
        .await;
        assert_eq!(lab.nodes[node].send(asked).await.code(), 403);
    }
}

#[tokio::test]
async fn an_unwrap_with_another_token_is_not_replayed() {
    let lab = Lab::new(2).await;
    let wrapping = lab.wrapped(0, "GET kv/a", &lab.root).await.unwrap();
    let body = json!({ "token": wrapping }).to_string();
    for (node, status) in [(0, 200), (0, 400), (1, 400)] {
        let unwrap = repeated(request("POST", "sys/wrapping/unwrap", &lab.root, &body), 7);
        assert_eq!(lab.nodes[node].send(unwrap).await.code(), status);
    }
}

#[tokio::test]
async fn a_repeated_delete_is_recorded_as_a_replay() {
    let lab = Lab::new(1).await;
    let mut device = super::Device::enable(&lab).await;
    for is_replay in [false, true] {
        let delete = repeated(request("DELETE", "kv/a", &lab.root, ""), 7);
        assert_eq!(lab.nodes[0].send(delete).await.code(), 204);
        let [_, response] = device.pair("kv/a");
        assert_eq!(response.to_string().contains("replayed"), is_replay);
    }
}

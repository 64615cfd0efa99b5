//! `sys/monitor`: whose log is streamed, and for how long.

use std::{sync::atomic::Ordering, time::Duration};

use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use strongroom_api::{Service, ports::replication::DrMode};
use tokio::sync::mpsc;

use crate::support::{
    TestResponse,
    lab::{Lab, policy_body},
    local_connection, request,
};

#[tokio::test]
async fn each_node_streams_its_own_log_at_the_requested_level() {
    let lab = Lab::new(2).await;
    let once = lab.token(json!({ "num_uses": 1 })).await;
    for (node, query, token, want) in [
        (0, "", &lab.root, "n0 INFO Standard\n"),
        (
            1,
            "?log_level=DEBUG&log_format=json",
            &lab.root,
            "n1 DEBUG Json\n",
        ),
        (
            1,
            "?log_level=error&log_format=standard",
            &once,
            "n1 ERROR Standard\n",
        ),
    ] {
        let response = lab
            .call(node, &format!("GET sys/monitor{query}"), token, Value::Null)
            .await;
        assert_eq!((response.code(), &*response.body), (200, want.as_bytes()));
    }
    assert_eq!(lab.codes("GET sys/monitor", &once).await, [403, 403]);
    for (query, want) in [
        ("log_level=x", "unknown log level"),
        ("log_format=x", "unknown log format"),
    ] {
        let response = lab.as_root(1, &format!("GET sys/monitor?{query}")).await;
        assert_eq!((response.code(), response.error().as_str()), (400, want));
    }
}

#[tokio::test]
async fn a_forwarded_request_gets_no_stream() {
    let lab = Lab::new(1).await;
    let service = Service::follower_api(lab.nodes[0].port(), lab.cluster.settings());
    let response =
        TestResponse::fetch(&service, request("GET", "sys/monitor", &lab.root, "")).await;
    assert!(
        response.error().contains("cannot be forwarded"),
        "{response:?}"
    );
}

/// Opens a stream, checks that it outlasts some checks of its token, and that it ends after
/// `change`.
async fn assert_ends_after(change: impl AsyncFnOnce(&Lab, &str)) {
    // On the paused clock. Deadlines of later requests are that much nearer.
    const SOME_CHECKS: Duration = Duration::from_secs(3);
    let lab = Lab::new(1).await;
    lab.set(
        "sys/policies/acl/log",
        policy_body("sys/monitor", &["read"]),
    )
    .await;
    let token = lab.token(json!({ "policies": ["log"] })).await;
    let (log, lines) = mpsc::channel(1);
    *lab.nodes[0].log.lock().unwrap() = Some(lines);
    let service = Service::client_api(lab.nodes[0].port(), lab.cluster.settings());
    let request = request("GET", "sys/monitor", &token, "").map(Full::new);
    let mut body = service
        .handle(request, &local_connection())
        .await
        .into_body();

    tokio::time::pause();
    assert!(
        tokio::time::timeout(SOME_CHECKS, body.frame())
            .await
            .is_err()
    );
    tokio::time::resume();
    log.send("line\n".into()).await.unwrap();
    let frame = body.frame().await.unwrap().unwrap();
    assert_eq!(frame.into_data().unwrap(), "line\n");

    change(&lab, &token).await;
    tokio::time::pause();
    let end = tokio::time::timeout(SOME_CHECKS, body.frame()).await;
    assert!(end.unwrap().is_none() && log.is_closed());
}

#[tokio::test]
async fn a_stream_ends_when_its_token_is_revoked() {
    assert_ends_after(async |lab, token| {
        lab.set("auth/token/revoke", json!({ "token": token }))
            .await;
    })
    .await;
}

#[tokio::test]
async fn a_stream_ends_when_its_token_loses_the_capability() {
    assert_ends_after(async |lab, _| {
        lab.set("sys/policies/acl/log", policy_body("kv/*", &["read"]))
            .await;
    })
    .await;
}

#[tokio::test]
async fn a_stream_ends_when_the_node_seals() {
    assert_ends_after(async |lab, _| lab.nodes[0].sealed.store(true, Ordering::SeqCst)).await;
}

#[tokio::test]
async fn the_stream_of_a_service_token_ends_when_the_cluster_is_demoted() {
    assert_ends_after(async |lab, _| lab.cluster.dr.set_mode(DrMode::Secondary)).await;
}

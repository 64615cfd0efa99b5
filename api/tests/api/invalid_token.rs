//! Only a token that is unknown, expired or revoked is called invalid: Vault Agent and Proxy log in
//! again when they read that.

use serde_json::{Value, json};

use crate::support::{
    INVALID_TOKEN,
    lab::{Lab, issued_token},
};

async fn assert_refused(lab: &Lab, case: &str, token: &str, want: &str) {
    for node in 0..lab.nodes.len() {
        for request_line in [
            "GET sys/mounts",
            "POST sys/mounts/x",
            "POST cubbyhole/a",
            "GET sys/metrics",
            "GET sys/storage/raft/snapshot",
        ] {
            let response = lab.call(node, request_line, token, Value::Null).await;
            let got = (response.code(), response.error());
            assert_eq!(
                got,
                (403, want.to_owned()),
                "{case}: {request_line} on node {node}"
            );
        }
    }
}

#[tokio::test]
async fn unknown_expired_and_revoked_tokens_are_invalid() {
    let lab = Lab::new(2).await;
    let revoked = lab.token(json!({ "policies": ["all"] })).await;
    let mut tokens = vec![
        ("unknown", "hvs.unknown".to_owned()),
        ("revoked", revoked.clone()),
    ];
    for (case, kind) in [("child", "service"), ("batch child", "batch")] {
        let child = lab.call(
            0,
            "POST auth/token/create",
            &revoked,
            json!({ "type": kind }),
        );
        tokens.push((case, issued_token(&child.await.json())));
    }
    for (case, settings) in [
        ("expired", json!({ "ttl": 60 })),
        (
            "expired batch",
            json!({ "ttl": 60, "type": "batch", "policies": ["kv"] }),
        ),
    ] {
        tokens.push((case, lab.token(settings).await));
    }
    // Both nodes now have these tokens in memory.
    for (_, token) in tokens.iter().skip(1) {
        assert_eq!(lab.codes("GET kv/a", token).await, [200, 200]);
    }
    let used = lab.token(json!({ "num_uses": 1 })).await;
    assert_eq!(lab.codes("GET kv/a", &used).await, [200, 403]);
    tokens.push(("used up", used));
    lab.set("auth/token/revoke", json!({ "token": revoked }))
        .await;
    lab.cluster.advance_secs(61);
    for (case, token) in &tokens {
        assert_refused(&lab, case, token, INVALID_TOKEN).await;
    }
}

#[tokio::test]
async fn other_refusals_do_not_call_the_token_invalid() {
    let lab = Lab::new(2).await;
    assert_refused(&lab, "no token", "", "permission denied").await;

    let weak = lab
        .token(json!({ "policies": ["kv"], "no_default_policy": true }))
        .await;
    let not_allowed = "1 error occurred:\n\t* permission denied\n\n";
    assert_refused(&lab, "no capability", &weak, not_allowed).await;

    lab.set(
        "auth/token/roles/far",
        json!({ "token_bound_cidrs": "10.0.0.0/8" }),
    )
    .await;
    let far = issued_token(
        &lab.set("auth/token/create/far", json!({ "policies": ["all"] }))
            .await,
    );
    assert_refused(&lab, "wrong address", &far, "permission denied").await;

    lab.role(json!({ "token_policies": "all" })).await;
    let login = lab.log_in(0).await.json();
    let entity = login["auth"]["entity_id"].as_str().unwrap();
    lab.set(
        &format!("identity/entity/id/{entity}"),
        json!({ "disabled": true }),
    )
    .await;
    assert_refused(
        &lab,
        "disabled entity",
        &issued_token(&login),
        "permission denied",
    )
    .await;
}

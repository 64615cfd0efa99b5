//! Keys, tokens and base64 that were read from a file are accepted with their line ends.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;

use crate::support::lab::Lab;

/// As the `base64` command writes it.
fn in_lines(base64: &str) -> String {
    let lines = base64.trim().as_bytes().chunks(20);
    lines
        .map(|line| String::from_utf8_lossy(line) + "\n")
        .collect()
}

#[tokio::test]
async fn a_token_or_accessor_may_end_with_a_line_break() {
    let lab = Lab::new(1).await;
    let created = lab.set("auth/token/create", json!({ "ttl": 60 })).await;
    let text = |name: &str| created["auth"][name].as_str().unwrap();
    let (token, accessor) = (text("client_token"), text("accessor"));
    let by_token = json!({ "token": format!("{token}\r\n") });
    assert_eq!(
        lab.set("auth/token/lookup", by_token.clone()).await["data"]["id"],
        token
    );
    assert_eq!(
        lab.set("auth/token/renew", by_token.clone()).await["auth"]["client_token"],
        token
    );
    lab.set(
        "auth/token/lookup-accessor",
        json!({ "accessor": format!("{accessor}\n") }),
    )
    .await;
    lab.set("auth/token/revoke", by_token).await;
    assert_eq!(lab.codes("GET kv/a", token).await, [403]);
}

#[tokio::test]
async fn base64_may_have_line_breaks() {
    let lab = Lab::new(1).await;
    let policy = r#"path "kv/*" { capabilities = ["read"] }"#;
    let encoded = in_lines(&BASE64_STANDARD.encode(policy));
    lab.set("sys/policies/acl/p", json!({ "policy": encoded }))
        .await;
    let read = lab.as_root(0, "GET sys/policies/acl/p").await;
    assert_eq!(read.json()["data"]["policy"], policy);

    let encoded = json!({ "encoded_token": "AQI\n", "otp": "``\n" });
    assert_eq!(
        lab.set("sys/decode-token", encoded).await["data"]["token"],
        "ab"
    );

    let key = in_lines(include_str!("../../vectors/pgp/curve25519.txt"));
    let attempt = lab
        .set("sys/generate-root/attempt", json!({ "pgp_key": key }))
        .await;
    assert_eq!(attempt["started"], true);
}

#[tokio::test]
async fn a_policy_may_have_a_byte_order_mark_and_any_one_kind_of_line_end() {
    let lab = Lab::new(1).await;
    let token = lab.token(json!({ "policies": "p" })).await;
    let rule = r#"path "kv/a" { capabilities = ["read"] }"#;
    let mixed = json!({ "policy": format!("# a\n# b\r{rule}\n") });
    let refused = lab.call(0, "POST sys/policy/p", &lab.root, mixed).await;
    assert!(refused.error().contains("comment on line 2"), "{refused:?}");
    for end in ["\r", "\r\n", "\n"] {
        let policy = format!("\u{feff}# a{end}{rule}{end}");
        lab.set("sys/policy/p", json!({ "policy": policy })).await;
        assert_eq!(lab.codes("GET kv/a", &token).await, [200], "{end:?}");
        let policy = format!("\u{feff}length = 8 # a{end}rule \"charset\" {{ charset = \"a\" }}");
        lab.set("sys/policies/password/p", json!({ "policy": policy }))
            .await;
    }
}

#[tokio::test]
async fn the_metadata_of_a_secret_id_may_have_a_byte_order_mark() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    lab.set("auth/approle/role/r", json!({ "bind_secret_id": true }))
        .await;
    let path = "auth/approle/role/r/secret-id";
    let issued = lab
        .set(path, json!({ "metadata": "\u{feff}{\"a\": \"b=c\"}\r" }))
        .await;
    let secret_id = json!({ "secret_id": issued["data"]["secret_id"] });
    let found = lab.set(&format!("{path}/lookup"), secret_id).await;
    assert_eq!(found["data"]["metadata"], json!({ "a": "b=c" }));
}

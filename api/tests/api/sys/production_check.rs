//! `sys/check`: what the caller may see, `ignore`, and the rules about root access and logins.

use serde_json::{Value, json};
use strongroom_api::ports::LocalNode as _;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::lab::Lab;

async fn report(lab: &Lab, token: &str, query: &str) -> Value {
    let response = lab
        .call(1, &format!("GET sys/check?{query}"), token, Value::Null)
        .await;
    response.json()["data"].clone()
}

/// The sections of the report that name the rule.
fn outcome(report: &Value, id: &str) -> String {
    let mut sections = vec!["findings", "not_checked", "passed", "ignored"];
    sections.retain(|section| {
        let entries = report[*section].as_array().unwrap();
        entries.iter().any(|entry| entry == id || entry["id"] == id)
    });
    sections.join(" ")
}

fn documented_policy() -> &'static str {
    let manual = include_str!("../../../../docs/operations/check.md");
    let (_, rest) = manual.split_once("<<'EOF'\n").unwrap();
    rest.split_once("\nEOF").unwrap().0
}

#[tokio::test]
async fn the_documented_policy_sees_findings_until_they_are_fixed() {
    let lab = Lab::new(2).await;
    lab.set(
        "sys/policies/acl/check",
        json!({ "policy": documented_policy() }),
    )
    .await;
    let token = lab
        .token(json!({ "policies": ["check"], "no_parent": true }))
        .await;
    let first = report(&lab, &token, "").await;
    assert!(!first.to_string().contains("the token needs"), "{first:#}");
    for id in [
        "root-token",
        "auth-method-missing",
        "audit-missing",
        "backup-missing",
    ] {
        assert_eq!(outcome(&first, id), "findings", "{id}: {first:#}");
    }

    lab.set("sys/auth/people", json!({ "type": "userpass" }))
        .await;
    for (path, expected) in [
        ("auth/people/users/*", "findings"),
        ("auth/people/login/*", "passed"),
        ("", "passed"),
    ] {
        lab.set(
            "sys/quotas/rate-limit/q",
            json!({ "path": path, "rate": 1000 }),
        )
        .await;
        assert_eq!(
            outcome(&report(&lab, &token, "").await, "login-unlimited"),
            expected,
            "{path}"
        );
    }
    // Its entry stays until the next sweep, although it is revoked with its parent.
    lab.token(json!({ "policies": ["root"] })).await;
    lab.as_root(0, "POST auth/token/revoke-self").await;
    let last = report(&lab, &token, "").await;
    for id in ["root-token", "auth-method-missing"] {
        assert_eq!(outcome(&last, id), "passed", "{id}");
    }
}

#[tokio::test]
async fn the_advised_revocation_of_a_root_token_keeps_its_children() {
    let lab = Lab::new(2).await;
    for node in &lab.nodes {
        let core = node.core().unwrap();
        core.storage().raise_feature_level(MAX_LEVEL);
    }
    let fix = async || {
        let found = report(&lab, &lab.root, "").await;
        let mut findings = found["findings"].as_array().unwrap().iter();
        let finding = findings.find(|it| it["id"] == "root-token").unwrap();
        finding["fix"].as_str().unwrap().to_owned()
    };
    assert!(!fix().await.contains("orphan"));
    let child = lab.token(json!({ "policies": ["default"] })).await;
    let fix = fix().await;
    let rest = fix.strip_prefix("strongroom token revoke -mode=orphan -accessor ");
    let body = json!({ "accessor": rest.unwrap().split(' ').next() });
    let revoke = "POST auth/token/revoke-orphan-accessor";

    // A policy that was written for Vault grants it only together with both of Vault's paths.
    for denied in ["revoke-orphan", "revoke-accessor"] {
        let policy = format!(
            r#"path "auth/token/*" {{ capabilities = ["update", "sudo"] }}
               path "auth/token/{denied}" {{ capabilities = ["deny"] }}"#
        );
        let token = lab.token_with("", &policy).await;
        assert_eq!(lab.call(0, revoke, &token, body.clone()).await.code(), 403);
    }

    assert_eq!(lab.call(0, revoke, &lab.root, body).await.code(), 204);
    let lookup = "GET auth/token/lookup-self";
    assert_eq!(lab.codes(lookup, &lab.root).await, [403, 403]);
    assert_eq!(lab.codes(lookup, &child).await, [200, 200]);
}

#[tokio::test]
async fn the_advised_quotas_limit_all_logins_and_nothing_else() {
    for (kind, scopes) in [
        ("userpass", &["login/*"][..]),
        ("ldap", &["login/*"]),
        ("jwt", &["login", "oidc/*"]),
        ("oidc", &["login", "oidc/*"]),
        ("approle", &["login"]),
        ("aws", &["login"]),
        ("azure", &["login"]),
        ("cert", &["login"]),
        ("gcp", &["login"]),
        ("github", &["login"]),
        ("kubernetes", &["login"]),
    ] {
        let lab = Lab::new(2).await;
        lab.set("sys/auth/m", json!({ "type": kind })).await;
        let before = report(&lab, &lab.root, "").await;
        let mut findings = before["findings"].as_array().unwrap().iter();
        let finding = findings.find(|it| it["id"] == "login-unlimited").unwrap();
        let commands: Vec<_> = finding["fix"].as_str().unwrap().split(" && ").collect();
        assert_eq!(commands.len(), scopes.len(), "{kind}");
        for (command, scope) in commands.into_iter().zip(scopes) {
            let words: Vec<_> = command.split(' ').collect();
            let path = words[3].strip_prefix("path=").unwrap().trim_matches('\'');
            assert_eq!(path, format!("/auth/m/{scope}"));
            let quota = json!({ "path": path, "rate": 1, "interval": "1h" });
            lab.set(words[2], quota).await;
        }
        let after = report(&lab, &lab.root, "").await;
        assert_eq!(outcome(&after, "login-unlimited"), "passed", "{kind}");

        let logins = scopes.iter().map(|scope| scope.replace('*', "auth_url"));
        let requests = logins.map(|path| (format!("POST auth/m/{path}"), true));
        for (request, is_limited) in requests.chain([("GET auth/m/config".to_owned(), false)]) {
            lab.as_root(0, &request).await;
            let second = lab.as_root(0, &request).await;
            assert_eq!(second.code() == 429, is_limited, "{kind}: {request}");
        }
    }
}

#[tokio::test]
async fn what_the_token_may_not_read_is_not_checked() {
    let lab = Lab::new(2).await;
    lab.set("sys/namespaces/hidden-team", json!({})).await;
    let token = lab
        .token_with("", r#"path "sys/check" { capabilities = ["read"] }"#)
        .await;
    let blind = report(&lab, &token, "").await;
    // Only these follow from an unauthenticated status.
    assert_eq!(
        blind["passed"],
        json!(["recovery-keys-missing", "single-key-holder"])
    );
    assert_eq!(blind["findings"], json!([]));
    assert!(!blind.to_string().contains("hidden-team"), "{blind:#}");

    let without_sudo = documented_policy().replace(r#", "sudo""#, "");
    let token = lab.token_with("", &without_sudo).await;
    let partial = report(&lab, &token, "").await;
    for id in [
        "root-token",
        "audit-missing",
        "seal-report",
        "backup-missing",
    ] {
        assert_eq!(outcome(&partial, id), "not_checked", "{id}");
    }
    let node = lab.call(0, "GET sys/check/node", &token, Value::Null).await;
    assert_eq!(node.json()["data"].get("audit_devices"), Some(&Value::Null));
}

#[tokio::test]
async fn rules_and_subjects_can_be_ignored_but_a_wrong_id_is_an_error() {
    let lab = Lab::new(2).await;
    let query = "require_dr=true&ignore=root-token,audit-missing:cluster,backup-missing:other";
    let found = report(&lab, &lab.root, query).await;
    assert_eq!(
        found["ignored"],
        json!(["root-token", "audit-missing:cluster"])
    );
    let outcomes = [
        "root-token",
        "audit-missing",
        "backup-missing",
        "dr-disabled",
    ]
    .map(|id| outcome(&found, id));
    assert_eq!(outcomes, ["ignored", "passed", "findings", "findings"]);
    assert_eq!(
        lab.codes("GET sys/check?ignore=root", &lab.root).await,
        [400, 400]
    );
}

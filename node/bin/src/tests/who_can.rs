//! The output and the exit codes of `policy who-can`.

use serde_json::{Value, json};

use super::{Exchange, against, get};

const REQUEST: &str = "GET /v1/sys/policies/who-can?capability=read&path=a";

fn report(granted: &Value, not_checked: &[&str]) -> &'static str {
    let report = json!({
        "path": "a", "capability": "read", "complete": not_checked.is_empty(),
        "granted": granted, "denied": [], "not_checked": not_checked, "notes": [],
    });
    json!({ "data": report }).to_string().leak()
}

#[test]
fn an_incomplete_report_has_its_own_exit_code() {
    let (nobody, somebody) = (json!([]), json!([{ "kind": "policy", "name": "p" }]));
    for (flags, granted, not_checked, code) in [
        ("", &somebody, &[][..], 0),
        ("-expect-none ", &nobody, &[], 0),
        ("-expect-none ", &somebody, &[], 3),
        ("-expect-none ", &somebody, &["cause"], 4),
        ("-format=json ", &nobody, &["cause"], 4),
    ] {
        let exchange = get(REQUEST, report(granted, not_checked));
        let outcome = against(&format!("policy who-can {flags}a"), vec![exchange]);
        assert_eq!(outcome.code, code, "{flags}{}", outcome.err);
        assert_eq!(outcome.out.contains("cause"), code == 4, "{}", outcome.out);
    }
}

#[test]
fn names_cannot_control_the_terminal() {
    let rule = json!({ "policy": "p", "line": 2, "path": "*", "groups": ["g\n", "h"] });
    let entity = json!({
        "kind": "entity", "name": "e\u{1b}", "namespace": "team/", "rules": [rule], "conditions": ["mfa"],
    });
    let exchange = get(REQUEST, report(&json!([entity]), &[]));
    assert_eq!(
        against("policy who-can a", vec![exchange]).out,
        "Who can read a\n\nGranted:\n  Entity e\\u{1b} in team/\n    \
         * (policy p, line 2) through g\\u{a} > h\n    Conditional on MFA at login\n\n\
         The report is complete. Granted: 1. Denied: 0.\n"
    );
}

#[test]
fn an_older_server_and_another_response_are_errors() {
    for (status, response, text) in [
        (404, r#"{"errors":["unsupported path"]}"#, "0.5.0 or later"),
        (200, r#"{"data":{}}"#, "not a report"),
    ] {
        let exchange = Exchange {
            status,
            ..get(REQUEST, response)
        };
        let outcome = against("policy who-can a", vec![exchange]);
        assert_eq!(outcome.code, 2);
        assert!(outcome.err.contains(text), "{}", outcome.err);
    }
}

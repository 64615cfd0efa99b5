//! Generating a root token, and the end of one; output recorded from `bao` 2.7.2.

use super::*;

const NONE: &str = r#"{"nonce":"","started":false,"progress":0,"required":3,"complete":false,"encoded_token":"","encoded_root_token":"","pgp_fingerprint":"","otp":"","otp_length":28}"#;
const BEGUN: &str = r#"{"nonce":"n-1","started":true,"progress":1,"required":3,"complete":false,"encoded_token":"","encoded_root_token":"","pgp_fingerprint":"","otp":"","otp_length":28}"#;
const CHOSEN: &str = r#"{"nonce":"n-1","started":true,"progress":0,"required":3,"complete":false,"encoded_token":"","encoded_root_token":"","pgp_fingerprint":"","otp":"abc","otp_length":28}"#;
const DONE: &str = r#"{"nonce":"n-1","started":true,"progress":3,"required":3,"complete":true,"encoded_token":"IiM","encoded_root_token":"IiM","pgp_fingerprint":"","otp":"","otp_length":28}"#;

const fn put(request: &'static str, body: &'static str, answer: &'static str) -> Exchange {
    Exchange {
        request,
        body,
        status: 200,
        answer,
    }
}

#[test]
fn a_root_token_out_of_shares() {
    let status = |answer| get("GET /v1/sys/generate-root/attempt", answer);
    let update = "PUT /v1/sys/generate-root/update";
    let begin = "PUT /v1/sys/generate-root/attempt";
    for (line, script, out) in [
        (
            "-status",
            vec![status(NONE)],
            "Nonce         n/a\nStarted       false\nProgress      0/3\nComplete      false\nOTP Length    28\n",
        ),
        (
            "-init",
            vec![put(begin, r#"{"otp":"","pgp_key":""}"#, CHOSEN)],
            "Nonce         n-1\nStarted       true\nProgress      0/3\nComplete      false\nOTP           abc\nOTP Length    28\n",
        ),
        (
            "-nonce=n-1 aabb",
            vec![
                status(BEGUN),
                put(update, r#"{"key":"aabb","nonce":"n-1"}"#, DONE),
            ],
            "Nonce            n-1\nStarted          true\nProgress         3/3\nComplete         true\nEncoded Token    IiM\n",
        ),
        // Standard input.
        (
            "-nonce=n-1 -",
            vec![
                status(BEGUN),
                put(update, r#"{"key":"{\"k\": 1}","nonce":"n-1"}"#, BEGUN),
            ],
            "Nonce         n-1\nStarted       true\nProgress      1/3\nComplete      false\nOTP Length    28\n",
        ),
    ] {
        let outcome = against(&format!("operator generate-root {line}"), script);
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (0, out),
            "{line}: {}",
            outcome.err
        );
    }
    let made = against("operator generate-root -generate-otp", vec![status(NONE)]);
    assert_eq!(made.out.len(), 28);
    assert!(made.out.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    let none = against("operator generate-root aabb", vec![status(NONE)]);
    assert_eq!(none.code, 1);
    assert!(
        none.err.starts_with("No root generation is in progress."),
        "{}",
        none.err
    );
}

#[test]
fn the_password_is_taken_off_here() {
    // "hv" under "JU" is 0x22 0x23.
    for (line, code, out, err) in [
        ("-decode=IiM -otp=JU", 0, "hv", ""),
        ("-decode=IiM= -otp=JU", 0, "hv", ""),
        (
            "-decode=IiM -otp=JU -format=json",
            0,
            "{\n  \"token\": \"hv\"\n}\n",
            "",
        ),
        ("-decode=IiM", 1, "", "Missing otp"),
        (
            "-decode=IiM -otp=J",
            1,
            "",
            "the token has 2 bytes, but the one-time password has 1",
        ),
        ("-decode=*** -otp=J", 1, "", "not valid base64"),
    ] {
        let outcome = execute(&format!("operator generate-root {line}"), &[], "");
        assert_eq!((outcome.code, outcome.out.as_str()), (code, out), "{line}");
        assert!(outcome.err.contains(err), "{line}: {}", outcome.err);
    }
}

#[test]
fn tokens_are_revoked() {
    for (line, request, body) in [
        ("hvs.x", "PUT /v1/auth/token/revoke", r#"{"token":"hvs.x"}"#),
        (
            "-accessor a",
            "PUT /v1/auth/token/revoke-accessor",
            r#"{"accessor":"a"}"#,
        ),
        ("-self", "PUT /v1/auth/token/revoke-self", ""),
    ] {
        let done = Exchange {
            request,
            body,
            status: 204,
            answer: "",
        };
        let outcome = against(&format!("token revoke {line}"), vec![done]);
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (0, "Success! Revoked token (if it existed)\n"),
            "{line}"
        );
    }
    assert_eq!(execute("token revoke", &[], "").code, 1);
    let found = r#"{"data":{"accessor":"a","ttl":0}}"#;
    for (line, exchange) in [
        ("", get("GET /v1/auth/token/lookup-self", found)),
        (
            "hvs.x",
            put("POST /v1/auth/token/lookup", r#"{"token":"hvs.x"}"#, found),
        ),
        (
            "-accessor a",
            put(
                "POST /v1/auth/token/lookup-accessor",
                r#"{"accessor":"a"}"#,
                found,
            ),
        ),
    ] {
        let outcome = against(&format!("token lookup {line}"), vec![exchange]);
        assert_eq!(
            outcome.out,
            "Key         Value\n---         -----\naccessor    a\nttl         0s\n"
        );
    }
}

#[test]
fn an_owner_is_revoked_and_the_output_says_what_remains() {
    let result = r#"{"data":{"tokens":2,"remaining":["Orphans."]},"warnings":["Other aliases."]}"#;
    for (flags, request) in [
        (
            "-user=Al",
            "PUT /v1/sys/leases/revoke-user/auth/userpass/Al",
        ),
        ("-role=a", "PUT /v1/sys/leases/revoke-role/auth/approle/a"),
        (
            "-role=a -mount=auth/ci/",
            "PUT /v1/sys/leases/revoke-role/auth/ci/a",
        ),
        ("-entity=e", "PUT /v1/sys/leases/revoke-entity/e"),
    ] {
        let outcome = against(
            &format!("token revoke {flags}"),
            vec![put(request, "", result)],
        );
        assert!(
            outcome.out.starts_with("Service tokens revoked: 2\n"),
            "{}",
            outcome.err
        );
        assert!(outcome.out.contains("Orphans.") && outcome.err.contains("Other aliases."));
    }
    for flags in [
        "-mount=a",
        "-user=",
        "-user=a -role=b",
        "-user=a -self",
        "-user=a hvs.x",
        "-entity=a -mount=b",
    ] {
        assert_eq!(
            against(&format!("token revoke {flags}"), Vec::new()).code,
            1,
            "{flags}"
        );
    }
}

#[test]
fn revoking_an_unknown_accessor_prints_the_warning() {
    let request = "PUT /v1/auth/token/revoke-accessor";
    let exchange = put(
        request,
        r#"{"accessor":"a"}"#,
        r#"{"warnings":["No token"]}"#,
    );
    let outcome = against("token revoke -accessor a", vec![exchange]);
    assert_eq!(outcome.out, "Success! Revoked token (if it existed)\n");
    assert!(outcome.err.contains("No token"));
}

#[test]
fn a_server_that_cannot_orphan_by_accessor_is_named_as_the_cause() {
    let request = "PUT /v1/auth/token/revoke-orphan-accessor";
    let exchange = Exchange {
        status: 404,
        ..put(request, "", r#"{"errors":["unsupported path"]}"#)
    };
    let outcome = against("token revoke -mode=orphan -accessor a", vec![exchange]);
    assert_eq!((outcome.code, outcome.out.as_str()), (2, ""));
    assert!(outcome.err.contains("0.5.0 or later"), "{}", outcome.err);
}

//! New shares out of old ones; tables recorded from `bao` 2.7.2.

use super::*;

const NONE: &str = r#"{"data":{"nonce":"","started":false,"t":0,"n":0,"progress":0,"required":2}}"#;
const BEGUN: &str = r#"{"data":{"nonce":"n-1","started":true,"t":2,"n":3,"progress":1,"required":2,"pgp_fingerprints":null,"backup":false,"verification_required":false}}"#;
const OLD: &str = r#"{"nonce":"n-1","started":true,"t":2,"n":3,"progress":1,"required":2,"pgp_fingerprints":["aa","bb"],"backup":true,"verification_required":true,"verification_nonce":"v-1"}"#;
const DONE: &str = r#"{"data":{"nonce":"n-1","complete":true,"keys":["00"],"keys_base64":["AA=="],"pgp_fingerprints":null,"backup":false,"verification_required":false}}"#;
const UNVERIFIED: &str = r#"{"data":{"nonce":"n-1","complete":true,"keys":["00"],"keys_base64":["AA=="],"pgp_fingerprints":["aa"],"backup":true,"verification_required":true,"verification_nonce":"v-1"}}"#;
const VERIFYING: &str = r#"{"data":{"nonce":"v-1","started":true,"t":2,"n":2,"progress":1}}"#;
const VERIFIED: &str = r#"{"data":{"nonce":"v-1","complete":true}}"#;
const RUNNING: &str = "Key                      Value\n---                      -----\nNonce                    n-1\nStarted                  true\nProgress                 1/2\nNew Shares               3\nNew Threshold            2\nVerification Required    false\n";

const fn put(request: &'static str, body: &'static str, answer: &'static str) -> Exchange {
    Exchange {
        request,
        body,
        status: 200,
        answer,
    }
}

#[test]
fn shares_are_replaced() {
    let init = "GET /v1/sys/rotate/recovery/init";
    let verify = "GET /v1/sys/rotate/recovery/verify";
    let begin = r#"{"secret_shares":3,"secret_threshold":2,"pgp_keys":[],"backup":false,"require_verification":false}"#;
    let share = r#"{"key":"aabb","nonce":"n-1"}"#;
    for (line, script, out) in [
        (
            "rotate-keys -target=recovery -status",
            vec![get(init, NONE)],
            "Key        Value\n---        -----\nNonce      n/a\nStarted    false\n",
        ),
        (
            "rotate-keys -target=recovery -init -n=3 -key-threshold=2",
            vec![put("PUT /v1/sys/rotate/recovery/init", begin, BEGUN)],
            RUNNING,
        ),
        (
            "rotate-keys -target=recovery -nonce=n-1 aabb",
            vec![
                get(init, BEGUN),
                put("PUT /v1/sys/rotate/recovery/update", share, BEGUN),
            ],
            RUNNING,
        ),
        (
            "rotate-keys -target=recovery -nonce=n-1 -format=json aabb",
            vec![
                get(init, BEGUN),
                put("PUT /v1/sys/rotate/recovery/update", share, DONE),
            ],
            "{\n  \"nonce\": \"n-1\",\n  \"complete\": true,\n  \"keys\": [\n    \"00\"\n  ],\n  \"keys_base64\": [\n    \"AA==\"\n  ],\n  \"pgp_fingerprints\": null,\n  \"backup\": false,\n  \"verification_required\": false\n}\n",
        ),
        (
            "rotate-keys -target=recovery -verify -status",
            vec![get(verify, VERIFYING)],
            "Key                      Value\n---                      -----\nStarted                  true\nNew Shares               2\nNew Threshold            2\nVerification Nonce       v-1\nVerification Progress    1/2\n",
        ),
        (
            "rotate-keys -target=recovery -verify -nonce=v-1 aabb",
            vec![
                get(verify, VERIFYING),
                put(
                    "PUT /v1/sys/rotate/recovery/verify",
                    r#"{"key":"aabb","nonce":"v-1"}"#,
                    VERIFIED,
                ),
            ],
            "Success! The rotation is complete: the new shares are valid, and the old ones are invalid.\n",
        ),
        (
            "rekey -target=recovery -status",
            vec![get("GET /v1/sys/rekey-recovery-key/init", OLD)],
            "Key                      Value\n---                      -----\nNonce                    n-1\nStarted                  true\nProgress                 1/2\nNew Shares               3\nNew Threshold            2\nVerification Required    true\nVerification Nonce       v-1\nPGP Fingerprints         [aa bb]\nBackup                   true\n",
        ),
        (
            "rekey -cancel",
            vec![Exchange {
                request: "DELETE /v1/sys/rekey/init",
                body: "",
                status: 204,
                answer: "",
            }],
            "Success! Canceled rekeying (if it was started)\n",
        ),
        (
            "rekey -target=recovery -backup-delete",
            vec![Exchange {
                request: "DELETE /v1/sys/rekey/recovery-key-backup",
                body: "",
                status: 204,
                answer: "",
            }],
            "Success! Deleted backed up keys (if they existed)\n",
        ),
    ] {
        let outcome = against(&format!("operator {line}"), script);
        let got = (outcome.code, outcome.out.as_str());
        assert_eq!(got, (0, out), "{line}: {}", outcome.err);
    }
    let script = vec![
        get(init, BEGUN),
        put("PUT /v1/sys/rotate/recovery/update", share, UNVERIFIED),
    ];
    let new = against(
        "operator rotate-keys -target=recovery -nonce=n-1 aabb",
        script,
    );
    for text in [
        "Key 1 fingerprint: aa; value: AA==\n",
        "NOT valid yet",
        "rotate-keys -target=recovery -verify -nonce=v-1",
        "rotate-keys -target=recovery -backup-retrieve",
    ] {
        assert!(new.out.contains(text), "{}", new.out);
    }
    let none = against(
        "operator rekey aabb",
        vec![get("GET /v1/sys/rekey/init", NONE)],
    );
    assert_eq!(none.code, 1);
    assert!(
        none.err.starts_with("No rekey is in progress."),
        "{}",
        none.err
    );
    let name = execute("operator rotate-keys -init -pgp-keys=keybase:x", &[], "");
    assert!(
        name.code == 1 && name.err.contains("lookups are not supported"),
        "{}",
        name.err
    );
}

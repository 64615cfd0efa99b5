//! `operator init -self`.

use super::{against, get};

#[test]
fn it_prints_recovery_shares_and_no_root_token() {
    for (line, response, expected) in [
        (
            "operator init -self",
            r#"{"recovery_keys_base64":["a"],"root_token":""}"#,
            "Recovery Key 1: a",
        ),
        (
            "operator init -self -recovery-shares=0",
            r#"{"root_token":""}"#,
            "rotate-keys",
        ),
    ] {
        let script = vec![
            get("GET /v1/sys/seal-status", r#"{"recovery_seal":true}"#),
            get("PUT /v1/sys/init/self", response),
        ];
        let outcome = against(line, script);
        assert_eq!(outcome.code, 0, "{}", outcome.err);
        assert!(outcome.out.contains(expected), "{}", outcome.out);
        assert!(outcome.out.contains("has no root token"), "{}", outcome.out);
    }
}

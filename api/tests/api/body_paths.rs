//! A path in a request's body follows the rules for URLs.

use serde_json::json;

use crate::support::lab::Lab;

#[tokio::test]
async fn no_mount_or_quota_gets_a_path_that_requests_cannot_reach() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    for path in ["t/../y", "..", "t/..", "t/./y", ".", "a\nb", "a\u{200b}b"] {
        for (endpoint, body) in [
            ("sys/remount", json!({ "from": "kv", "to": path })),
            (
                "sys/remount",
                json!({ "from": "auth/approle", "to": format!("auth/{path}") }),
            ),
            (
                "sys/quotas/rate-limit/q",
                json!({ "path": format!("kv/{path}"), "rate": 1 }),
            ),
        ] {
            let refused = lab
                .call(0, &format!("POST {endpoint}"), &lab.root, body)
                .await;
            assert_eq!(refused.code(), 400, "{endpoint} {path:?}");
            assert!(refused.error().contains("must not contain"), "{refused:?}");
        }
    }
    lab.set("sys/remount", json!({ "from": "kv", "to": "a..b" }))
        .await;
    assert_eq!(lab.as_root(0, "GET a..b/a").await.code(), 200);
}

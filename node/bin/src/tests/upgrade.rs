//! `operator upgrade` on a cluster with DR replication.

use super::{Exchange, against, get};

const READ: &str = "GET /v1/sys/storage/raft/feature-level";
const WRITE: &str = "PUT /v1/sys/storage/raft/feature-level";
const DR_STATUS: &str = "GET /v1/sys/replication/dr/status";
const READY: &str = r#"{"data":{"active":4,"possible":5,"can_finalize":true}}"#;
const FINALIZED: &str = r#"{"data":{"active":5,"possible":5,"can_finalize":false}}"#;

#[test]
fn only_a_primary_with_a_secondary_warns_of_the_order() {
    for (status, answer, warns) in [
        (
            200,
            r#"{"data":{"mode":"primary","known_secondaries":["b"]}}"#,
            true,
        ),
        (
            200,
            r#"{"data":{"mode":"primary","known_secondaries":[]}}"#,
            false,
        ),
        (200, r#"{"data":{"mode":"secondary"}}"#, false),
        (404, r#"{"errors":["unsupported path"]}"#, false),
    ] {
        for (command, first) in [
            ("operator upgrade status", get(READ, READY)),
            ("operator upgrade finalize", get(WRITE, FINALIZED)),
        ] {
            let dr_status = Exchange {
                status,
                ..get(DR_STATUS, answer)
            };
            let outcome = against(command, vec![first, dr_status]);
            assert_eq!(outcome.code, 0, "{command}: {}", outcome.err);
            assert_eq!(outcome.err.contains("DR primary"), warns, "{answer}");
        }
    }
}

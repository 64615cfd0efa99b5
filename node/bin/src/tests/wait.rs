//! `-wait`.

use super::{Exchange, against, get};

const REWRAP: &str = "GET /v1/sys/sealwrap/rewrap";
const WRAPPED: &str = r#"{"data":{"fully_wrapped":true}}"#;

fn failure(request: &'static str, status: u16) -> Exchange {
    Exchange {
        status,
        ..get(request, r#"{"errors":["the cause"]}"#)
    }
}

#[test]
fn waiting_outlasts_an_election_and_keeps_progress_out_of_the_output() {
    let running = get(REWRAP, r#"{"data":{"entries":{"processed":7}}}"#);
    let script = vec![running, failure(REWRAP, 503), get(REWRAP, WRAPPED)];
    let outcome = against(
        "read -field=fully_wrapped -wait sys/sealwrap/rewrap",
        script,
    );
    assert_eq!((outcome.code, outcome.out.as_str()), (0, "true"));
    assert_eq!(
        outcome.err,
        "Waiting: 7 values checked, 0 rewrapped\nWaiting: the cause\n"
    );
}

#[test]
#[rustfmt::skip]
fn a_failed_or_overdue_job_exits_with_2() {
    const DR: &str = "GET /v1/sys/replication/dr/status";
    for (line, script, cause) in [
        ("read -wait sys/sealwrap/rewrap", vec![failure(REWRAP, 403)], "the cause"),
        ("read -wait sys/sealwrap/rewrap", vec![get(REWRAP, r#"{"data":{"entries":{"failed":2}}}"#)], "could not read 2"),
        ("read -wait=0 sys/sealwrap/rewrap", vec![get(REWRAP, r#"{"data":{"waits_for":"n3"}}"#)], "stopped waiting"),
        ("operator seal rotate -wait", vec![get(REWRAP, WRAPPED), get("PUT /v1/sys/rotate/seal", ""), get(REWRAP, WRAPPED)], "canceled"),
        ("operator rotate -wait", vec![failure(REWRAP, 403)], "nothing was started: -wait must read"),
        ("read -wait pki/tidy-status", vec![failure("GET /v1/pki/tidy-status", 404)], "no value found"),
        ("status -wait=0", vec![
            get("GET /v1/sys/health?standbyok=true&perfstandbyok=true&drsecondarycode=200", "{}"),
            Exchange { status: 472, ..get("GET /v1/sys/health?standbyok=true&perfstandbyok=true", "{}") },
            get("GET /v1/sys/seal-status", "{}"),
        ], "fenced"),
        // A second request would rotate again.
        ("operator rotate -wait", vec![get(REWRAP, WRAPPED), failure("PUT /v1/sys/rotate", 503)], "the cause"),
        ("read -wait pki/tidy-status", vec![get("GET /v1/pki/tidy-status", r#"{"data":{"state":"Cancelled"}}"#)], "Cancelled"),
        ("read -wait sys/storage/raft/backup/status", vec![get("GET /v1/sys/storage/raft/backup/status",
            r#"{"data":{"config_applied":true,"consecutive_errors":1,"last_error":"old"}}"#), get("GET /v1/sys/storage/raft/backup/status",
            r#"{"data":{"config_applied":true,"consecutive_errors":2,"last_error":"disk full"}}"#)], "disk full"),
        ("operator seal may-destroy -wait=0 old", vec![get("GET /v1/sys/sealwrap/keys",
            r#"{"data":{"keys":[{"label":"old","reasons":[{"message":"a backup"}]}]}}"#)], "must be kept"),
        ("operator raft autopilot state -wait=0 -voters=3", vec![get("GET /v1/sys/storage/raft/autopilot/state",
            r#"{"data":{"voters":["a"]}}"#)], "1 of 3 voters"),
        ("write -f -wait sys/replication/merkle-check", vec![
            get(DR, "{}"),
            get("PUT /v1/sys/replication/merkle-check", r#"{"data":{"result":"in-progress"}}"#),
            get(DR, r#"{"data":{"last_mismatch":"2026-01-01T00:00:00Z"}}"#),
        ], "differ"),
    ] {
        let outcome = against(line, script);
        assert!(outcome.code == 2 && outcome.err.contains(cause), "{line}: {}", outcome.err);
    }
}

#[test]
fn a_path_without_a_job_gets_no_request() {
    for line in ["read -wait database/creds/a", "write -wait kv/a b=c"] {
        let outcome = against(line, Vec::new());
        assert!(outcome.code == 1 && outcome.err.contains("nothing to wait for"));
    }
}

#[test]
fn a_request_that_needs_a_leader_is_sent_again() {
    for (line, request) in [
        (
            "lease revoke -wait -prefix a",
            "PUT /v1/sys/leases/revoke-prefix/a",
        ),
        ("secrets disable -wait a", "DELETE /v1/sys/mounts/a"),
        ("operator seal", "PUT /v1/sys/seal"),
    ] {
        let outcome = against(line, vec![failure(request, 503), get(request, "")]);
        assert!(outcome.out.starts_with("Success!"), "{}", outcome.err);
    }
}

#[test]
fn a_mounts_path_may_start_with_its_namespace() {
    let status = || get("GET /v1/ns/sys/mounts/a", "{}");
    let script = vec![status(), get("PUT /v1/ns/sys/mounts/a/tune", ""), status()];
    assert_eq!(
        against("write -f -wait ns/sys/mounts/a/tune", script).code,
        0
    );
    assert_eq!(
        against("read -wait ns/sys/mounts/a", vec![status()]).code,
        0
    );
}

//! The tables of our own endpoints.

use super::{against, get};

const NESTED: &str = r#"{"data":{"a":{"b":1},"list":[{"c":{"d":"\u001b"}}]}}"#;

/// The output, with single spaces between its words.
fn words(line: &str, request: &'static str, answer: &'static str) -> String {
    let out = against(line, vec![get(request, answer)]).out;
    out.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn only_the_tables_of_our_own_endpoints_differ_from_vaults() {
    assert_eq!(
        words("read sys/nodes", "GET /v1/sys/nodes", NESTED),
        r"Key Value --- ----- a.b 1 == list == c - d=\u{1b}"
    );
    assert_eq!(
        words("read -field=a sys/nodes", "GET /v1/sys/nodes", NESTED),
        "map[b:1]"
    );
    assert!(words("read sys/mounts", "GET /v1/sys/mounts", NESTED).contains("a map[b:1]"));
    let secret = r#"{"data":{"a":{"b":1}},"mount_type":"kv"}"#;
    assert!(words("read kv/sys/nodes", "GET /v1/kv/sys/nodes", secret).contains("a map[b:1]"));
}

#[test]
fn a_backup_has_gaps_only_within_a_timeline() {
    let status = r#"{"data":{"restorable_ranges":[
        {"timeline":"a","from_index":1,"until_index":5,"until_time":"T5"},
        {"timeline":"a","from_index":9,"until_index":12,"from_time":"T9"},
        {"timeline":"b","from_index":20,"until_index":30}]}}"#;
    let out = words(
        "read sys/storage/raft/backup/status",
        "GET /v1/sys/storage/raft/backup/status",
        status,
    );
    assert!(out.contains("T5 T9 6 8 GAP a"), "{out}");
    assert_eq!(out.matches("GAP").count(), 1);
}

#[test]
fn an_explanation_has_a_row_for_each_rule() {
    let explanation = r#"{"data":{"paths":{"kv/a":{"allowed":false,
        "decided_by":[{"path":"kv/*","policy":"shop","line":1,"capabilities":["read"]}],
        "passed_over":[{"path":"*","policy":"all","line":2,"capabilities":["update"]}]}}}}"#;
    let out = words(
        "write -f sys/capabilities/explain",
        "PUT /v1/sys/capabilities/explain",
        explanation,
    );
    assert!(out.contains("path kv/a allowed false"), "{out}");
    assert!(out.ends_with("kv/* shop 1 [read] decides * all 2 [update] less specific"));
}

#[test]
fn each_node_has_a_column() {
    let nodes = r#"{"data":{"nodes":{"a":{"hsm":{"call_ms":0.244}},"b":{"error":"down"}}}}"#;
    let out = words("read sys/nodes", "GET /v1/sys/nodes", nodes);
    assert_eq!(out, "Key a b --- - - error n/a down hsm.call_ms 0.24 n/a");
}

#[test]
fn the_replication_status_is_vaults_until_dr_is_enabled() {
    for (status, row) in [
        (
            r#"{"data":{"dr":{"mode":"disabled"}}}"#,
            "dr map[mode:disabled]",
        ),
        (r#"{"data":{"dr":{"mode":"primary"}}}"#, "dr.mode primary"),
    ] {
        let out = words(
            "read sys/replication/status",
            "GET /v1/sys/replication/status",
            status,
        );
        assert!(out.ends_with(row), "{out}");
    }
}

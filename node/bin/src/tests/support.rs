//! `monitor` and `debug`.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _};

use super::*;

const DENIED: &str = r#"{"errors":["permission denied"]}"#;

#[test]
fn monitor_reconnects_until_it_is_refused() {
    let request = "GET /v1/sys/monitor?log_level=debug&log_format=json";
    let script = vec![
        get(request, "one\n"),
        Exchange {
            status: 403,
            ..get(request, DENIED)
        },
    ];
    let outcome = against("monitor -log-level=DEBUG -log-format=json", script);
    assert_eq!((outcome.code, outcome.out.as_str()), (1, "one\n"));
    assert!(outcome.err.contains("permission denied"), "{}", outcome.err);
}

#[test]
fn a_bundle_has_no_tokens_and_survives_a_refused_target() {
    let dir = tempfile::tempdir().unwrap();
    let script = vec![
        get("GET /v1/sys/seal-status", UNSEALED),
        get(
            "GET /v1/sys/config/state/sanitized",
            r#"{"data":{"note":"hvs.CAESIAAoef8huikBL8sIuphlln8E"}}"#,
        ),
        Exchange {
            status: 403,
            ..get("GET /v1/sys/host-info", DENIED)
        },
        get(
            "GET /v1/sys/in-flight-req",
            r#"{"1":{"request_path":"/v1/kv/data/merger"}}"#,
        ),
        get(
            "GET /v1/sys/replication/status",
            r#"{"data":{"mode":"disabled"}}"#,
        ),
    ];
    let line = format!(
        "debug -duration=0 -target=config,host,requests -target=replication-status -header=k=hunter2 -output={}/b",
        dir.path().display()
    );
    let outcome = against(&line, script);
    assert!(
        outcome.code == 0 && outcome.err.contains("sys/host-info: 403"),
        "{}",
        outcome.err
    );

    let bundle = fs::File::open(dir.path().join("b.tar.gz")).unwrap();
    assert_eq!(
        bundle.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(bundle))
        .entries()
        .unwrap()
    {
        let entry = entry.unwrap();
        let name = entry.path().unwrap().display().to_string();
        let text = std::io::read_to_string(entry).unwrap();
        assert!(
            ["hvs.", "hunter2", "merger"]
                .iter()
                .all(|secret| !text.contains(secret)),
            "{text}"
        );
        files.insert(
            name,
            serde_json::from_str::<serde_json::Value>(&text).unwrap(),
        );
    }
    assert_eq!(files.len(), 4);
    assert_eq!(files["b/config.json"][0]["config"]["note"], "[redacted]");
    assert_eq!(
        files["b/requests.json"][0]["in_flight_requests"]["1"]["request_path"],
        "/v1/kv/[redacted]"
    );
    assert_eq!(files["b/replication_status.json"][0]["mode"], "disabled");
    assert_eq!(
        files["b/index.json"]["errors"]["sys/host-info"],
        "403 Forbidden: permission denied"
    );

    let again = against(&line, vec![get("GET /v1/sys/seal-status", UNSEALED)]);
    assert!(
        again.code == 1 && again.err.contains("exists"),
        "{}",
        again.err
    );
}

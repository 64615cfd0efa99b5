//! Each rule with statuses for which it fires, and with one for which it does not. The rules of
//! `access` are tested through the API.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{audit, backup, conditions, dr, members, nodes, seal};
use crate::{
    audit::AuditDeviceHealth,
    operations::check::rule::Findings,
    ports::HostFacts,
    state::{import_state::ImportState, mounts::Mount},
};

const DAY_MS: u64 = 86_400_000;

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn outline<T: ?Sized>(rule: fn(&T, &mut Findings), status: &T) -> String {
    let mut findings = Findings::default();
    rule(status, &mut findings);
    findings.outline()
}

fn on<T: DeserializeOwned>(rule: fn(&T, &mut Findings), status: Value) -> String {
    outline(rule, &parse(status))
}

#[test]
#[rustfmt::skip]
fn member_rules() {
    for (tolerance, expected) in [(Some(1), ""), (Some(0), "cluster"), (None, "?")] {
        assert_eq!(on(members::quorum_at_risk, json!({ "failure_tolerance": tolerance })), expected);
    }
    let servers = json!({ "a": { "node_status": "alive", "healthy": true }, "b": { "node_status": "alive" }, "c": { "node_status": "failed" }, "d": { "node_status": "left" } });
    assert_eq!(on(members::unhealthy, json!({ "servers": servers })), "b c");
    for (version, expected) in [("1", ""), ("2", "cluster")] {
        let nodes = ["1", version].map(|version| json!({ "reachable": true, "version": version }));
        assert_eq!(on(members::versions_differ, json!({ "members": nodes })), expected);
    }
    for (is_at_risk, expected) in [(false, ""), (true, "cluster")] {
        assert_eq!(on(members::not_finalized, json!({ "can_finalize": is_at_risk })), expected);
        let state = ImportState { paused_restore: is_at_risk.then(String::new), ..ImportState::default() };
        assert_eq!(outline(members::paused, &state), expected);
    }
}

#[test]
#[rustfmt::skip]
fn node_rules() {
    let facts = [
        json!({ "disk": { "size_bytes": 1 << 30, "free_bytes": 1 << 29 } }),
        json!({ "disk": { "size_bytes": 1 << 30, "free_bytes": 1 << 20 }, "storage_damage": "checksum" }),
        json!({}),
    ].map(parse);
    let reports = [("a", 0, 5000), ("b", 1, 5001), ("c", 2, 0)]
        .map(|(name, index, clock_skew_ms): (_, usize, _)| nodes::ReportingNode { name, facts: &facts[index], clock_skew_ms });
    assert_eq!(outline(nodes::clocks_differ, &reports[..]), "b");
    assert_eq!(outline(conditions::disk_full, &reports[..]), "b ?");
    assert_eq!(outline(conditions::storage_damaged, &reports[..]), "b");
}

#[test]
#[rustfmt::skip]
fn the_facts_of_the_previous_version_count_as_conditions() {
    let facts = parse(json!({ "host": { "warnings": ["w"], "has_static_seal": true } }));
    let reports = [nodes::ReportingNode { name: "a", facts: &facts, clock_skew_ms: 0 }];
    assert_eq!(outline(conditions::warnings, &reports[..]), "a");
    assert_eq!(outline(conditions::seal_without_hardware, &reports[..]), "cluster");
    assert_eq!(outline(conditions::backup_unwritable, &reports[..]), "?");
}

#[test]
#[rustfmt::skip]
fn host_rules() {
    type HostRule = fn(&[nodes::ReportingHost<'_>], &mut Findings);
    let sound: HostFacts = parse(json!({ "settings": { "ui": true }, "may_swap": false, "certificate_expiry_ms": { "f": 15 * DAY_MS } }));
    let cases: [(HostRule, _, _); 8] = [
        (nodes::settings_differ,   json!({ "settings": { "ui": false, "newer": 1 } }), "ui"),
        (nodes::memory_swappable,  json!({ "may_swap": true }), "b"),
        (nodes::memory_swappable,  json!({}), "?"),
        (nodes::tls_disabled,      json!({ "cleartext_listeners": ["0.0.0.0:8200"] }), "b"),
        (nodes::tls_expiring,      json!({ "certificate_expiry_ms": { "f": 15 * DAY_MS - 1 } }), "b"),
        (nodes::tls_expiring,      json!({ "certificate_expiry_ms": { "f": 1 } }), "b"),
        (nodes::tls_expiring,      json!({ "certificate_expiry_ms": { "f": null } }), "?"),
        (nodes::tls_files_invalid, json!({ "tls_errors": ["e"] }), "b"),
    ];
    for (rule, faulty, expected) in cases {
        let faulty: HostFacts = parse(faulty);
        for (second, expected) in [(&sound, ""), (&faulty, expected)] {
            let hosts = [("a", &sound), ("b", second)].map(|(name, facts)| nodes::ReportingHost { name, facts, now_ms: DAY_MS });
            assert_eq!(outline(rule, &hosts[..]), expected, "{second:?}");
        }
    }
}

#[test]
#[rustfmt::skip]
fn seal_rules() {
    let trials: Vec<_> = parse(json!([["a", { "obstacle": null }], ["b", { "obstacle": "PIN" }]]));
    assert_eq!(outline(seal::cannot_unseal, trials.as_slice()), "b");
    for (shares, threshold, expected) in [(5, 3, ["", ""]), (0, 0, ["cluster", ""]), (1, 1, ["", "cluster"])] {
        let status = json!({ "n": shares, "t": threshold });
        assert_eq!([on(seal::no_recovery_keys, status.clone()), on(seal::single_key_holder, status)], expected);
    }
    assert_eq!(on(seal::rewrap_incomplete, json!({ "fully_wrapped": true })), "");
    assert_eq!(on(seal::rewrap_incomplete, json!({ "fully_wrapped": false })), "cluster");
    assert_eq!(on(seal::rewrap_incomplete, json!({ "fully_wrapped": true, "waits_for": "b" })), "cluster");
    assert_eq!(outline(seal::break_glass_key, &seal::BreakGlassKey { exists: false }), "");
    assert_eq!(outline(seal::break_glass_key, &seal::BreakGlassKey { exists: true }), "cluster");

    let with_key = |key: Value| json!({ "nodes": [{ "node_id": "a", "seals": [{ "keys": [key] }] }] });
    for (page, expected) in [
        (with_key(json!({ "state": "active", "max_input_bytes": 2, "recorded_max_input_bytes": 2 })), ""),
        (with_key(json!({ "state": "active", "max_input_bytes": 1, "recorded_max_input_bytes": 2 })), "a"),
        (with_key(json!({ "state": "active", "error": "timeout" })), "?"),
        (json!({ "findings": [{ "subject": "kv/" }], "nodes": [{ "error": "down" }] }), "kv/ ?"),
    ] {
        assert_eq!(on(seal::report_page, page), expected);
    }
}

#[test]
#[rustfmt::skip]
fn audit_rules() {
    for (devices, expected) in [
        (json!([{}, {}]), ["", "", "", ""]),
        (json!([]), ["cluster", "", "", ""]),
        (json!([{ "filtered": true }, { "filtered": true }]), ["cluster", "", "", ""]),
        (json!([{ "filtered": true }, { "fallback": true }]), ["", "cluster", "", ""]),
        (json!([{}, { "fallback": true }]), ["", "cluster", "", ""]),
        (json!([{}, { "path": "d", "failing": true }]), ["", "", "d", ""]),
        (json!([{}, { "path": "d", "log_raw": true }]), ["", "", "", "d"]),
        (json!([{}, { "path": "d", "discards": true }]), ["", "cluster", "", "d"]),
    ] {
        let devices: Vec<AuditDeviceHealth> = parse(devices);
        let nodes = &[("a", devices.as_slice())][..];
        let found = [outline(audit::missing, nodes), outline(audit::single_device, nodes), outline(audit::failing, nodes), outline(audit::unsafe_options, nodes)];
        assert_eq!(found, expected);
    }
}

#[test]
#[rustfmt::skip]
fn backup_rules() {
    const CONTINUOUS: &str = "sys/storage/raft/backup/config";
    const SCHEDULE: &str = "sys/storage/raft/snapshot-auto/config/s";
    let chain = |age: u64, verified: u64| json!({ "config_applied": true, "age_seconds": age, "verified_index": verified });
    let saved_on = |day: u8| json!([["s", { "healthy": true, "last_snapshot_end": format!("1970-01-0{day}T00:00:00Z") }]]);
    for (continuous, schedules, expected) in [
        (Value::Null, json!([]), ["cluster", ""]),
        (chain(0, 9), json!([]), ["", ""]),
        (chain(0, 0), json!([]), ["?", "?"]),
        (chain(301, 9), json!([]), ["cluster", CONTINUOUS]),
        (json!({ "paused": true }), json!([]), ["cluster", CONTINUOUS]),
        (json!({ "failing": true }), saved_on(3), ["", CONTINUOUS]),
        (Value::Null, saved_on(2), ["cluster", ""]),
        (Value::Null, json!([["s", {}]]), ["?", "?"]),
        (Value::Null, json!([["s", { "consecutive_errors": 1 }]]), ["cluster", SCHEDULE]),
    ] {
        let backups = backup::BackupStatuses { continuous: parse(continuous), schedules: parse(schedules), now_ms: 3 * DAY_MS };
        assert_eq!([outline(backup::missing, &backups), outline(backup::failing, &backups)], expected);
    }
    assert!(backup::share_file_system("/", "/.").unwrap());
    assert!(!backup::share_file_system("/", "/dev").unwrap());
}

#[test]
#[rustfmt::skip]
fn dr_rules() {
    for (status, expected) in [
        (json!({ "mode": "disabled" }), ["cluster", "", ""]),
        (json!({ "mode": "primary", "problems": [], "known_secondaries": ["b"] }), ["", "", ""]),
        (json!({ "mode": "primary", "problems": ["lag"], "known_secondaries": ["b"] }), ["", "cluster", ""]),
        (json!({ "mode": "primary", "problems": [] }), ["", "cluster", ""]),
        (json!({ "mode": "primary" }), ["", "?", ""]),
        (json!({ "mode": "secondary", "problems": [] }), ["", "cluster", ""]),
        (json!({ "mode": "secondary", "problems": [], "promotable": true, "replaced_snapshots": 1 }), ["", "", "cluster"]),
    ] {
        assert_eq!([on(dr::disabled, status.clone()), on(dr::unhealthy, status.clone()), on(dr::replaced_data, status)], expected);
    }
    for (state, mounts, expected) in [("active", 1, ""), ("disabled", 0, ""), ("disabled", 1, "cluster"), ("blocked", 1, "cluster")] {
        assert_eq!(on(dr::synchronous_inactive, json!({ "state": state, "mounts": vec!["m/"; mounts] })), expected);
    }
    let mut mounts = [("a/", "transit"), ("b/", "transit"), ("c/", "kv"), ("d/", "kmip")].map(|(path, kind)| Mount::new(path, kind, ""));
    mounts[0].dr_synchronous = true;
    assert_eq!(outline(dr::asynchronous_keys, &mounts.each_ref()[..]), "b/ d/");
}

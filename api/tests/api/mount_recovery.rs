//! The recovery of whole mounts from a snapshot. `node/tests/blackbox` tests the search of backups.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use strongroom_api::ports::BarrierError;
use strongroom_kit::feature::MAX_LEVEL;

use crate::{
    restore_plan,
    support::{Fault, TestResponse, lab::Lab, request, snapshot_file},
};

const RECOVER: &str = "sys/storage/raft/snapshot-recover-mount";
const NONE: Value = Value::Null;

/// Two nodes. `kv/a` is `{"v":1}`.
async fn start() -> Lab {
    let lab = Lab::new(2).await;
    lab.raise_level(MAX_LEVEL);
    lab
}

async fn data(lab: &Lab, request_line: &str) -> Value {
    let response = lab.as_root(1, request_line).await;
    assert_eq!(response.code(), 200, "{request_line}: {response:?}");
    response.json()["data"].take()
}

/// Saves a snapshot, and then disables the mount.
async fn lose(lab: &Lab, mount: &str) -> String {
    let file = snapshot_file::save(&lab.cluster);
    let response = lab.as_root(0, &format!("DELETE sys/mounts/{mount}")).await;
    assert!(response.status.is_success(), "{response:?}");
    file
}

async fn begin(lab: &Lab, token: &str, file: &str, query: &str) -> TestResponse {
    let path = format!("{RECOVER}?upload=snapshot&{query}");
    lab.nodes[1].send(request("POST", &path, token, file)).await
}

async fn finish(lab: &Lab, started: &TestResponse, query: &str) -> TestResponse {
    let id = started.json()["data"]["recovery_id"].take();
    let request_line = format!("POST {RECOVER}?{query}&resume={}", id.as_str().unwrap());
    loop {
        let response = lab.as_root(1, &request_line).await;
        let status = response.json()["data"]["status"].take();
        if status != "searching" && status != "copying" {
            return response;
        }
    }
}

async fn try_recover(lab: &Lab, file: &str, query: &str) -> TestResponse {
    let started = begin(lab, &lab.root, file, query).await;
    if started.code() != 200 {
        return started;
    }
    finish(lab, &started, query).await
}

/// Returns the warnings.
async fn recover(lab: &Lab, file: &str, query: &str) -> String {
    let response = try_recover(lab, file, query).await;
    assert_eq!(
        response.json()["data"]["status"],
        "complete",
        "{response:?}"
    );
    response.json()["warnings"].to_string()
}

#[track_caller]
fn assert_refused(response: &TestResponse, text: &str) {
    assert_eq!(response.code(), 400, "{response:?}");
    assert!(response.error().contains(text), "{response:?}");
}

/// The stored paths of all mounts' entries and values.
fn mount_data(lab: &Lab) -> [Vec<String>; 2] {
    [lab.stored("core/mounts/"), lab.stored("logical/")]
}

#[tokio::test]
async fn a_mount_returns_with_its_settings_versions_and_seal_wrap() {
    for mode in ["envelope", "direct", "direct-uncached"] {
        let lab = start().await;
        let mount = json!({
            "type": "kv", "options": { "version": "2" }, "description": "payments",
            "seal_wrap": true, "seal_wrap_mode": mode, "config": { "max_lease_ttl": "1h" },
        });
        lab.set("sys/mounts/v2", mount).await;
        lab.set("v2/config", json!({ "max_versions": 7 })).await;
        for version in 1..=3 {
            let secret = json!({ "data": { "v": version } });
            lab.set("v2/data/dir/a", secret).await;
        }
        lab.set("v2/destroy/dir/a", json!({ "versions": [2] }))
            .await;
        let reads = ["config", "metadata/dir/a", "data/dir/a?version=1"];
        let read_all = async || {
            let mut mount = data(&lab, "GET sys/mounts/v2").await;
            let identifiers = [mount["uuid"].take(), mount["accessor"].take()];
            let mut values = vec![mount];
            for path in reads {
                values.push(data(&lab, &format!("GET v2/{path}")).await);
            }
            (values, identifiers)
        };
        let (before, old_identifiers) = read_all().await;

        let file = lose(&lab, "v2").await;
        let warnings = recover(&lab, &file, "path=v2").await;
        assert!(
            warnings.contains("deleted or destroyed later"),
            "{warnings}"
        );
        let (after, identifiers) = read_all().await;
        assert_eq!(after, before, "{mode}");
        assert!(identifiers.iter().all(|it| !old_identifiers.contains(it)));

        lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
        let without_hsm = lab.as_root(0, "GET v2/data/dir/a").await.code();
        assert_eq!(without_hsm == 503, mode == "direct-uncached", "{mode}");
    }
}

#[tokio::test]
async fn keys_return_and_one_time_passwords_do_not() {
    let lab = start().await;
    for kind in ["transit", "ssh", "totp", "kmip"] {
        let path = format!("sys/mounts/{kind}");
        lab.set(&path, json!({ "type": kind })).await;
    }
    lab.set("transit/keys/k", json!({})).await;
    let plaintext = json!({ "plaintext": "YQ==" });
    let encrypted = lab.set("transit/encrypt/k", plaintext).await["data"].take();
    lab.set("transit/keys/k/rotate", json!({})).await;
    lab.set("ssh/config/ca", json!({ "key_type": "ed25519" }))
        .await;
    let role = json!({ "key_type": "otp", "default_user": "u", "cidr_list": "10.0.0.0/8" });
    lab.set("ssh/roles/r", role).await;
    let otp = lab.set("ssh/creds/r", json!({ "ip": "10.0.0.1" })).await;
    let key = json!({ "generate": true, "issuer": "i", "account_name": "a" });
    lab.set("totp/keys/k", key).await;
    lab.set("kmip/config", json!({})).await;

    for path in ["transit/keys/k", "ssh/config/ca", "totp/code/k", "kmip/ca"] {
        let before = data(&lab, &format!("GET {path}")).await;
        let (mount, _) = path.split_once('/').unwrap();
        recover(&lab, &lose(&lab, mount).await, &format!("path={mount}")).await;
        assert_eq!(data(&lab, &format!("GET {path}")).await, before);
    }
    let ciphertext = json!({ "ciphertext": encrypted["ciphertext"] });
    let decrypted = lab.set("transit/decrypt/k", ciphertext).await;
    assert_eq!(decrypted["data"]["plaintext"], "YQ==");
    let otp = json!({ "otp": otp["data"]["key"] });
    assert_eq!(lab.call(0, "POST ssh/verify", "", otp).await.code(), 400);
}

#[tokio::test]
async fn nothing_that_exists_is_changed() {
    let lab = start().await;
    lab.set("sys/mounts/db", json!({ "type": "database" }))
        .await;
    lab.set("sys/auth/approle", json!({ "type": "approle" }))
        .await;
    let file = snapshot_file::save(&lab.cluster);
    lab.set("kv/a", json!({ "v": 2 })).await;
    let before = mount_data(&lab);
    for (query, reason) in [
        ("path=kv", "-to=NEW_PATH"),
        ("path=kv&to=kv/inside", "already in use by the mount kv/"),
        ("path=kv&to=sys/x", "reserved"),
        ("path=kv&to=a//b", "empty segment"),
        ("path=kv&to=", "must not be empty"),
        ("to=x", "`path` is required"),
        ("path=kv&to=x&until=1", "does not apply"),
        ("path=kv/a&to=x", "no mount at kv/a/"),
        ("path=db&to=x", "manages accounts in another system"),
        ("path=auth/approle&to=x", "would grant access"),
        ("path=identity&to=x", "would grant access"),
        ("path=cubbyhole&to=x", "would grant access"),
    ] {
        assert_refused(&try_recover(&lab, &file, query).await, reason);
        assert_eq!(mount_data(&lab), before, "{query}");
    }
    let request_line = format!("POST {RECOVER}?path=gone");
    let in_body = json!({ "to": "x" });
    let in_body = lab.call(1, &request_line, &lab.root, in_body).await;
    assert_refused(&in_body, "belong in the query");

    let warnings = recover(&lab, &file, "path=kv&to=old").await;
    for part in ["still enabled at kv/", "do not apply to old/", r#"\"kv\""#] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
    assert_eq!(data(&lab, "GET old/a").await["v"], 1);
    assert_eq!(data(&lab, "GET kv/a").await["v"], 2);
}

#[tokio::test]
async fn a_wildcard_grants_it_only_with_sudo_and_the_right_to_restore() {
    let lab = start().await;
    let file = lose(&lab, "kv").await;
    let rule = |path: &str, capabilities: &str| {
        format!("path \"{path}\" {{ capabilities = [{capabilities}] }}\n")
    };
    let all = r#""update", "sudo""#;
    let no_restore = rule("sys/storage/raft/snapshot", r#""read""#);
    for (number, (policy, code)) in [
        (rule(RECOVER, r#""update""#), 403),
        (rule("sys/storage/raft/snapshot-*", all), 403),
        (rule("*", all) + &no_restore, 403),
        (rule("sys/*", r#""update""#), 403),
        (rule("sys/*", all), 200),
        (rule(RECOVER, all), 200),
    ]
    .into_iter()
    .enumerate()
    {
        let token = lab.token_with("", &policy).await;
        let query = format!("path=kv&to=copy-{number}");
        let started = begin(&lab, &token, &file, &query).await;
        assert_eq!(started.code(), code, "{policy}");
    }

    lab.set("sys/namespaces/team", json!({})).await;
    let tenant = lab.token_with("team/", &rule("*", all)).await;
    assert_eq!(begin(&lab, &tenant, &file, "path=kv").await.code(), 403);
    let in_namespace = format!("POST team/{RECOVER}?path=kv");
    let refused = lab.call(0, &in_namespace, &tenant, NONE).await;
    assert!(refused.status.is_client_error(), "{refused:?}");
}

#[tokio::test]
async fn a_mount_never_changes_its_namespace_unasked() {
    let lab = start().await;
    let kv = || json!({ "type": "kv" });
    lab.set("sys/namespaces/team", json!({})).await;
    lab.set("team/sys/mounts/kv", kv()).await;
    lab.set("team/kv/a", json!({ "v": 3 })).await;
    lab.set("sys/mounts/later/kv", kv()).await;
    let file = lose(&lab, "later/kv").await;
    lab.set("sys/namespaces/later", json!({})).await;
    lab.as_root(0, "DELETE sys/namespaces/team").await;
    lab.sweep().await;

    for (query, reason) in [
        ("path=team/kv", "team/ no longer exists"),
        ("path=team/kv&to=team/other", "team/ no longer exists"),
        ("path=later/kv", "did not belong to"),
        ("path=team/kv&to=later/sys", "reserved"),
        ("path=team/kv&to=later", "is a namespace"),
    ] {
        assert_refused(&try_recover(&lab, &file, query).await, reason);
    }
    lab.set("sys/namespaces/team", json!({})).await;
    let warnings = recover(&lab, &file, "path=team/kv").await;
    assert!(warnings.contains("its new namespace"), "{warnings}");
    assert_eq!(data(&lab, "GET team/kv/a").await["v"], 3);
}

/// The commits of a small recovery are: stage the mount, copy its values, enable it.
#[tokio::test]
async fn after_any_interruption_the_copy_is_finished_or_gone() {
    use Fault::{AppliedButUnknown, Busy, LostAndUnknown, NoRoom, None, NotLeader, Panic};
    for (faults, status) in [
        (&[AppliedButUnknown][..], NONE),
        (&[None, NotLeader], json!("interrupted")),
        (&[None, Panic], json!("interrupted")),
        (&[None, NoRoom], NONE),
        (&[None, Busy, AppliedButUnknown], json!("complete")),
        (&[None, None, NotLeader], json!("interrupted")),
        (&[None, None, LostAndUnknown], NONE),
        (&[None, None, AppliedButUnknown], json!("complete")),
    ] {
        let lab = start().await;
        let file = lose(&lab, "kv").await;
        lab.sweep().await;
        let before = mount_data(&lab);
        lab.cluster.fail_next_commits(faults);
        let response = try_recover(&lab, &file, "path=kv").await;
        assert_eq!(response.json()["data"]["status"], status, "{response:?}");

        lab.cluster.set_leader(Some(1));
        lab.sweep().await;
        if status != "complete" {
            assert_eq!(mount_data(&lab), before, "{response:?}");
            recover(&lab, &file, "path=kv").await;
        }
        assert_eq!(data(&lab, "GET kv/a").await["v"], 1);
    }
}

#[tokio::test]
async fn a_late_command_neither_enables_the_mount_nor_leaves_values() {
    for commits_before in [1, 2] {
        let lab = start().await;
        let file = lose(&lab, "kv").await;
        let before = mount_data(&lab);
        let mut faults = vec![Fault::None; commits_before];
        faults.push(Fault::Held);
        lab.cluster.fail_next_commits(&faults);
        let started = begin(&lab, &lab.root, &file, "path=kv").await;
        lab.cluster.held.notified().await;
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [404, 404]);
        let listed = data(&lab, "GET sys/mounts").await.to_string();
        assert!(!listed.contains("kv"), "{listed}");

        lab.cluster.set_leader(Some(1));
        lab.sweep().await;
        let outcome = finish(&lab, &started, "path=kv").await;
        assert_eq!(outcome.json()["data"]["status"], "interrupted");
        lab.cluster.set_leader(Some(0));
        lab.cluster.resume_commit.notify_one();
        assert_eq!(finish(&lab, &started, "path=kv").await.code(), 400);
        assert_eq!(mount_data(&lab), before);
    }
}

#[tokio::test]
async fn a_restore_loses_a_partial_copy_and_never_revives_one() {
    let lab = start().await;
    let file = lose(&lab, "kv").await;
    let before = restore_plan::save(&lab);
    let faults = [Fault::None, Fault::None, Fault::Held];
    lab.cluster.fail_next_commits(&faults);
    let started = begin(&lab, &lab.root, &file, "path=kv").await;
    lab.cluster.held.notified().await;
    let impact = restore_plan::compare(&lab, &before).await;
    assert_eq!(impact["mounts_lost"][0], 1, "{impact}");
    assert_eq!(impact["secrets_lost"], NONE, "{impact}");

    let during = restore_plan::save(&lab);
    lab.cluster.resume_commit.notify_one();
    finish(&lab, &started, "path=kv").await;
    let lost = json!({ "mounts_lost": [1, ["kv/"]] });
    assert_eq!(restore_plan::compare(&lab, &during).await, lost);
    lose(&lab, "kv").await;
    assert_eq!(restore_plan::compare(&lab, &during).await, json!({}));
}

#[tokio::test]
async fn a_new_leader_knows_that_a_recovery_has_finished() {
    let lab = start().await;
    let started = begin(&lab, &lab.root, &lose(&lab, "kv").await, "path=kv").await;
    for leader in [0, 1] {
        lab.cluster.set_leader(Some(leader));
        let outcome = finish(&lab, &started, "path=kv").await.json();
        assert_eq!(outcome["data"]["status"], "complete");
        // The outcome is never reported, and so never audited, under other paths.
        let other = finish(&lab, &started, "path=other&to=kv").await.json();
        assert_ne!(other["data"]["status"], "complete");
    }
    let uuid = data(&lab, "GET sys/mounts/kv").await["uuid"].take();
    let by_uuid = format!("POST {RECOVER}?path=kv&resume={}", uuid.as_str().unwrap());
    assert_eq!(data(&lab, &by_uuid).await["status"], "interrupted");
}

#[tokio::test]
async fn a_mount_that_is_enabled_meanwhile_keeps_its_path() {
    let lab = start().await;
    let file = lose(&lab, "kv").await;
    lab.cluster.fail_next_commits(&[Fault::None, Fault::Held]);
    let started = begin(&lab, &lab.root, &file, "path=kv").await;
    lab.cluster.held.notified().await;
    assert_refused(&begin(&lab, &lab.root, &file, "path=kv").await, "running");
    lab.set("sys/mounts/kv", json!({ "type": "transit" })).await;
    lab.cluster.resume_commit.notify_one();
    assert_refused(&finish(&lab, &started, "path=kv").await, "already in use");
    assert_eq!(data(&lab, "GET sys/mounts/kv").await["type"], "transit");
}

#[tokio::test]
async fn a_damaged_value_is_named_and_creates_no_mount() {
    let lab = start().await;
    let mount = json!({ "type": "kv", "seal_wrap": true });
    lab.set("sys/mounts/w", mount).await;
    lab.set("w/bad", json!({ "v": 1 })).await;
    let file = lose(&lab, "w").await;
    *lab.cluster.failing_unwrap.lock().unwrap() = Some(("/bad", BarrierError::Damaged));
    let response = try_recover(&lab, &file, "path=w").await;
    assert_refused(&response, "\"bad\" of the mount is damaged");
    assert_eq!(lab.as_root(0, "GET sys/mounts/w").await.code(), 400);
}

/// Otherwise the last state that has the mount would lack a write that was acknowledged.
#[tokio::test]
async fn a_write_that_the_disabling_overtakes_is_not_acknowledged() {
    for (kind, write, body) in [
        ("kv", "POST m/a", json!({ "v": 1 })),
        ("transit", "POST m/keys/k", json!({})),
        ("pki", "POST m/roles/r", json!({})),
    ] {
        let lab = start().await;
        lab.set("sys/mounts/m", json!({ "type": kind })).await;
        // The write, the command that disables the mount, and the one that removes its entry.
        let faults = [Fault::Held, Fault::None, Fault::NoRoom];
        lab.cluster.fail_next_commits(&faults);
        let disable = async {
            lab.cluster.held.notified().await;
            lab.as_root(0, "DELETE sys/mounts/m").await;
            lab.cluster.resume_commit.notify_one();
        };
        let (written, ()) = tokio::join!(lab.call(0, write, &lab.root, body), disable);
        assert_eq!(written.code(), 404, "{kind}: {written:?}");
    }
}

#[tokio::test]
async fn audit_records_name_the_paths_and_the_outcome() {
    let lab = start().await;
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let device = json!({ "type": "file", "options": { "file_path": log } });
    lab.set("sys/audit/file", device).await;
    recover(&lab, &lose(&lab, "kv").await, "path=kv&to=old").await;

    let text = std::fs::read_to_string(&log).unwrap();
    let last: Value = text.lines().last().unwrap().parse().unwrap();
    let (request, response) = (&last["request"], &last["response"]["data"]);
    assert_eq!(request["path"], RECOVER);
    let fields = [&request["data"]["path"], &response["path"]];
    assert_eq!(fields, ["kv", "old/"]);
    assert_eq!(response["status"], "complete");
}

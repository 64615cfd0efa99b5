//! What a restore keeps of the current data. A snapshot is a copy of the store.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    restore::RestoreImpact,
    restore_plan::{PresentState, RenewalScan, SnapshotSource, SnapshotToRestore, StoredRow},
};

use crate::{
    leases::{add_engine, credentials_and_periodic_runs},
    restore_plan::{Rows, TIMEOUT, call, mount, save, stream_of},
    support::{
        TestBarrier, TestWrap,
        lab::{Lab, issued_token},
    },
};

/// Stages `saved` as a node does. `meanwhile` runs between the first copy and the last.
pub(crate) async fn stage(
    lab: &Lab,
    saved: &Rows,
    keep: &[&str],
    meanwhile: impl AsyncFnOnce(),
) -> Result<(Rows, RestoreImpact), String> {
    let core = lab.nodes[0].core().unwrap();
    let now_ms = lab.cluster.now_ms();
    let source = SnapshotSource {
        rows: &|prefixes| stream_of(saved, &prefixes),
        barrier: &TestBarrier(Arc::clone(&lab.cluster)),
        seal_wrap: &TestWrap(Arc::clone(&lab.cluster)),
        feature_level: core.storage().feature_level(),
    };
    let mut snapshot = SnapshotToRestore::open(source).await.unwrap();
    let keep: Vec<_> = keep.iter().map(|name| (*name).to_owned()).collect();
    let plan = snapshot
        .keep(&core, &keep)
        .await
        .map_err(|error| error.to_string())?;
    let before = save(lab);
    let current = stream_of(&before, &[Vec::new()]);
    let mut impact = snapshot
        .compare(&core, current, false, now_ms, TIMEOUT)
        .await;

    let mut staged = saved.clone();
    staged.retain(|key, _| !plan.replaces(source.barrier, key));
    let staged = Mutex::new(staged);
    let put = |rows: Vec<StoredRow>| {
        let rows = rows
            .into_iter()
            .map(|(key, value)| (key.to_vec(), (0, value)));
        staged.lock().unwrap().extend(rows);
    };
    let mut scan = RenewalScan::new(source, Some(&core), now_ms, &mut impact).keeping(&plan);
    while let Some(rows) = scan.next_rows().await {
        put(rows);
    }
    let present = PresentState {
        core: &core,
        source,
        plan: &plan,
        staged: &|key: Bytes| {
            let row = staged.lock().unwrap().get(&*key).cloned();
            std::future::ready(Ok(row.map(|(_, value)| value))).boxed()
        },
    };
    let copy = async |key: &[u8]| {
        let change = present.carry_over(key, now_ms).await.unwrap();
        put(change.rows);
        if let Some(key) = change.deleted {
            staged.lock().unwrap().remove(&*key);
        }
    };
    let mut kept_keys = present.kept_keys();
    while let Some(keys) = kept_keys.next_page().await.unwrap() {
        for key in keys {
            copy(&key).await;
        }
    }

    meanwhile().await;
    let after = save(lab);
    for key in before.keys().chain(after.keys()) {
        if before.get(key) != after.get(key) {
            copy(key).await;
        }
    }
    if !present.matches_plan().await.unwrap() {
        return Err("outdated plan".to_owned());
    }
    Ok((staged.into_inner().unwrap(), impact))
}

pub(crate) fn commit(lab: &Lab, mut staged: Rows) {
    let mut state = lab.cluster.state.lock().unwrap();
    state.index += 1;
    for (index, _) in staged.values_mut() {
        *index = state.index;
    }
    state.map = staged;
}

async fn remount(lab: &Lab, from: &str, to: &str) {
    lab.set("sys/remount", json!({ "from": from, "to": to }))
        .await;
}

async fn add_transit(lab: &Lab, namespace: &str, path: &str) {
    lab.set(
        &format!("{namespace}sys/mounts/{path}"),
        json!({ "type": "transit" }),
    )
    .await;
    lab.set(&format!("{namespace}{path}/keys/k"), json!({}))
        .await;
}

fn names_of(impact: &RestoreImpact, kind: &str) -> Value {
    let findings = json!(impact);
    let mut findings = findings.as_array().unwrap().iter();
    findings
        .find(|finding| finding["kind"] == kind)
        .map_or(Value::Null, |finding| finding["names"].clone())
}

#[tokio::test]
async fn undoing_a_restore_reports_a_reused_key_version() {
    let lab = Lab::new(1).await;
    add_transit(&lab, "", "transit").await;
    let old = save(&lab);
    call(&lab, "POST transit/keys/k/rotate").await;
    let before_the_restore = save(&lab);
    commit(&lab, old);
    call(&lab, "POST transit/keys/k/rotate").await;

    for (keep, kind) in [
        (&[][..], "keys_in_both_states"),
        (&["transit"], "keys_not_restored"),
    ] {
        let (_, impact) = stage(&lab, &before_the_restore, keep, async || {})
            .await
            .unwrap();
        assert_eq!(names_of(&impact, kind), json!(["transit/"]));
    }
}

#[tokio::test]
async fn a_mount_is_suggested_if_the_restore_lifts_its_revocations() {
    let lab = Lab::new(1).await;
    for path in ["leaf", "issuer", "issuing"] {
        lab.set(&format!("sys/mounts/{path}"), json!({ "type": "pki" }))
            .await;
        let root = json!({ "common_name": "ca", "key_type": "ec", "ttl": "24h" });
        lab.set(&format!("{path}/root/generate/internal"), root)
            .await;
        let role = json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" });
        lab.set(&format!("{path}/roles/r"), role).await;
    }
    let name = json!({ "common_name": "a" });
    let issued = lab.set("leaf/issue/r", name.clone()).await;
    let saved = save(&lab);
    let serial = json!({ "serial_number": issued["data"]["serial_number"] });
    lab.set("leaf/revoke", serial).await;
    lab.set("issuer/issuer/default/revoke", json!({})).await;
    lab.set("issuing/issue/r", name).await;

    let (_, impact) = stage(&lab, &saved, &[], async || {}).await.unwrap();
    assert_eq!(impact.suggestions(), ["issuer/", "leaf/"]);
    let keep = ["issuer/", "leaf/"];
    let (_, impact) = stage(&lab, &saved, &keep, async || {}).await.unwrap();
    assert_eq!(names_of(&impact, "revocations_lost"), Value::Null);
}

#[tokio::test]
async fn only_a_backup_that_the_cluster_has_is_suggested() {
    let lab = Lab::new(1).await;
    let without_schedule = save(&lab);
    let directory = tempfile::tempdir().unwrap();
    let schedule = json!({ "storage_type": "local", "interval": "24h", "path_prefix": directory.path(), "local_max_space": 1_000_000 });
    lab.set("sys/storage/raft/snapshot-auto/config/daily", schedule)
        .await;
    let with_schedule = save(&lab);

    let (staged, impact) = stage(&lab, &without_schedule, &[], async || {})
        .await
        .unwrap();
    assert_eq!(impact.suggestions(), ["backup"]);
    commit(&lab, staged);
    let (_, impact) = stage(&lab, &with_schedule, &[], async || {}).await.unwrap();
    assert_eq!(names_of(&impact, "schedules_changed"), json!(["daily"]));
    assert_eq!(impact.suggestions(), [""; 0]);
}

#[tokio::test]
async fn an_audit_device_that_returns_is_no_loss() {
    let lab = Lab::new(1).await;
    let without_device = save(&lab);
    let device = json!({ "type": "file", "options": { "file_path": "discard" } });
    lab.set("sys/audit/file", device).await;
    let with_device = save(&lab);

    let (staged, impact) = stage(&lab, &without_device, &[], async || {})
        .await
        .unwrap();
    assert_eq!(impact.suggestions(), ["audit"]);
    commit(&lab, staged);
    let (_, impact) = stage(&lab, &with_device, &[], async || {}).await.unwrap();
    assert_eq!(names_of(&impact, "audit_devices_revived"), json!(["file"]));
    assert_eq!(impact.suggestions(), [""; 0]);
}

#[tokio::test]
async fn the_suggested_mounts_keep_their_keys_wherever_they_were() {
    let lab = Lab::new(1).await;
    for path in ["rotated", "recreated", "swapped", "idle"] {
        add_transit(&lab, "", path).await;
    }
    lab.set("rotated/keys/deleted", json!({})).await;
    let saved = save(&lab);

    call(&lab, "POST rotated/keys/k/rotate").await;
    lab.set(
        "rotated/keys/deleted/config",
        json!({ "deletion_allowed": true }),
    )
    .await;
    call(&lab, "DELETE rotated/keys/deleted").await;
    call(&lab, "DELETE sys/mounts/recreated").await;
    remount(&lab, "swapped", "moved").await;
    call(&lab, "POST sys/namespaces/a").await;
    call(&lab, "POST a/sys/namespaces/b").await;
    for (namespace, path) in [("", "recreated"), ("", "swapped"), ("a/b/", "new")] {
        add_transit(&lab, namespace, path).await;
    }
    lab.set("kv/a", json!({ "v": 2 })).await;

    let keep = ["a/b/new/", "moved/", "recreated/", "rotated/", "swapped/"];
    let (_, impact) = stage(&lab, &saved, &[], async || {}).await.unwrap();
    assert_eq!(impact.suggestions(), keep);
    let with_deleted_keys = json!(["recreated/", "rotated/"]);
    assert_eq!(names_of(&impact, "keys_in_both_states"), with_deleted_keys);
    let mut ciphertexts = Vec::new();
    let rotate = async || {
        for path in keep {
            call(&lab, &format!("POST {path}keys/k/rotate")).await;
            let encrypted = lab
                .set(&format!("{path}encrypt/k"), json!({ "plaintext": "YQ==" }))
                .await;
            ciphertexts.push(json!({ "ciphertext": encrypted["data"]["ciphertext"] }));
        }
    };
    let (staged, impact) = stage(&lab, &saved, &[&keep.join(",")], rotate)
        .await
        .unwrap();
    assert!(impact.suggestions().is_empty(), "{impact:?}");
    assert_eq!(names_of(&impact, "keys_not_restored"), with_deleted_keys);
    let current = lab.stored("core/mounts/");
    commit(&lab, staged);

    assert_eq!(lab.stored("core/mounts/"), current);
    for (path, ciphertext) in keep.iter().zip(ciphertexts) {
        lab.set(&format!("{path}decrypt/k"), ciphertext).await;
    }
    assert_eq!(lab.as_root(0, "GET rotated/keys/deleted").await.code(), 404);
    assert_eq!(call(&lab, "GET kv/a").await["data"]["v"], 1);
}

#[tokio::test]
async fn what_cannot_be_kept_is_refused_with_its_cause() {
    let lab = Lab::new(1).await;
    add_transit(&lab, "", "nested/inner").await;
    call(&lab, "POST sys/namespaces/team").await;
    let saved = save(&lab);
    call(&lab, "DELETE sys/mounts/nested/inner").await;
    call(&lab, "DELETE sys/namespaces/team").await;
    lab.sweep().await;
    remount(&lab, "kv", "old").await;
    for path in ["nested", "kv", "backup", "team/transit"] {
        add_transit(&lab, "", path).await;
    }

    for (name, cause) in [
        ("typo", "expected audit, backup"),
        ("audit,", "cannot keep \"\""),
        ("kv/keys", "full path of a mount"),
        ("backup", "ambiguous"),
        ("sys/", "built-in"),
        ("auth/token", "built-in"),
        ("nested", "conflicts with nested/inner/"),
        ("team/transit", "conflicts with team/"),
        ("kv", "is now old/, so keep that too"),
    ] {
        let error = stage(&lab, &saved, &[name], async || {})
            .await
            .err()
            .unwrap();
        assert!(error.contains(cause), "{name}: {error}");
    }
    let keep = ["backup/", "sys/backup", "identity"];
    let (_, impact) = stage(&lab, &saved, &keep, async || {}).await.unwrap();
    assert_eq!(impact.suggestions(), ["kv/", "old/"]);
    assert!(impact.warnings().concat().contains("2 mount(s) lose keys"));
    let moved = stage(&lab, &saved, &keep, async || {
        remount(&lab, "backup", "other").await
    })
    .await;
    assert_eq!(moved.err().unwrap(), "outdated plan");
}

#[tokio::test]
async fn kept_mounts_have_their_current_leases_and_tokens() {
    add_engine();
    let lab = Lab::new(1).await;
    mount(&lab, "things").await;
    let mounts = call(&lab, "GET sys/mounts").await;
    let accessor = mounts["data"]["things/"]["accessor"].as_str().unwrap();
    lab.role(json!({ "token_policies": "kv", "token_ttl": 100 }))
        .await;
    let issue = async || {
        let lease = call(&lab, "GET things/thing").await["lease_id"].take();
        (lease, issued_token(&lab.log_in(0).await.json()))
    };
    let revoke = async |(lease, token): &(Value, String), sync: bool| {
        lab.set(
            "sys/leases/revoke",
            json!({ "lease_id": lease, "sync": sync }),
        )
        .await;
        lab.set("auth/token/revoke", json!({ "token": token }))
            .await;
    };
    let revoked = issue().await;
    let saved = save(&lab);
    revoke(&revoked, true).await;
    let (new, revoked_late) = (issue().await, issue().await);

    let keep = ["things", "auth/approle"];
    let staged = stage(&lab, &saved, &keep, async || {
        revoke(&revoked_late, false).await
    })
    .await;
    let (staged, impact) = staged.unwrap();
    assert!(!json!(impact).to_string().contains("_lost"), "{impact:?}");
    commit(&lab, staged);
    for ((lease, token), is_valid) in [(revoked, false), (revoked_late, false), (new, true)] {
        let lookup = json!({ "lease_id": lease });
        let lease = lab
            .call(0, "PUT sys/leases/lookup", &lab.root, lookup)
            .await;
        assert_eq!(lease.code() == 200, is_valid);
        assert_eq!(lab.codes("GET kv/a", &token).await == [200], is_valid);
    }
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor).0, 1);
    lab.cluster.advance_secs(200);
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor).0, 0);
    assert_eq!(lab.stored("sys/token/id/"), [""; 0]);
}

#[tokio::test]
async fn a_renewal_after_the_scan_is_carried_over() {
    add_engine();
    let lab = Lab::new(1).await;
    mount(&lab, "things").await;
    let token = lab.token(json!({ "policies": ["kv"], "ttl": 100 })).await;
    let lease = call(&lab, "GET things/thing").await["lease_id"].take();
    let renew = async || {
        lab.set(
            "auth/token/renew",
            json!({ "token": token, "increment": 500 }),
        )
        .await;
        lab.set(
            "sys/leases/renew",
            json!({ "lease_id": lease, "increment": 500 }),
        )
        .await;
    };
    let (staged, _) = stage(&lab, &save(&lab), &[], renew).await.unwrap();
    commit(&lab, staged);
    lab.cluster.advance_secs(200);
    assert_eq!(lab.codes("GET kv/a", &token).await, [200]);
    lab.set("sys/leases/lookup", json!({ "lease_id": lease }))
        .await;
}

//! Seal wrap modes: which form is written, what is cached, and how mounts follow a change.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_api::{
    ports::{BarrierError, LocalNode as _},
    seal_wrap::{SealWrapConverter, direct_wrap_blocker},
};
use tokio::sync::Notify;

use crate::support::lab::Lab;

async fn lab() -> Lab {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    lab
}

async fn mount(lab: &Lab, path: &str, mode: &str) {
    let body = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": mode });
    lab.set(&format!("sys/mounts/{path}"), body).await;
    lab.set(&format!("{path}/a"), json!({ "v": 1 })).await;
}

async fn get(lab: &Lab, path: &str) -> Value {
    let request = format!("GET {path}");
    lab.as_root(0, &request).await.json()["data"].take()
}

async fn convert(lab: &Lab, disabled: bool) {
    let (core, mut converter) = (lab.nodes[0].core().unwrap(), SealWrapConverter::default());
    let deadline = Instant::now() + Duration::from_secs(60);
    while converter.step(&core, disabled, deadline).await.unwrap() {}
}

/// Stored envelopes and direct values.
fn forms(lab: &Lab) -> [usize; 2] {
    let stored = lab.cluster.stored();
    b"WD".map(|form| stored.iter().filter(|(_, it)| it[0] == form).count())
}

async fn is_direct_in_use(lab: &Lab) -> bool {
    let core = lab.nodes[0].core().unwrap();
    direct_wrap_blocker(&core).await.unwrap().is_some()
}

#[tokio::test]
async fn only_an_uncached_mount_calls_the_hsm_for_every_read() {
    let lab = lab().await;
    mount(&lab, "d", "direct").await;
    for (mode, calls) in [("direct", 0), ("direct-uncached", 3), ("direct", 1)] {
        lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": mode }))
            .await;
        let before = lab.cluster.unwraps.load(Ordering::SeqCst);
        for _ in 0..3 {
            assert_eq!(get(&lab, "d/a").await["v"], 1);
        }
        // The root token is unwrapped again after the cache is emptied.
        let root_token = usize::from(mode == "direct-uncached");
        let created = lab.cluster.unwraps.load(Ordering::SeqCst) - before;
        assert!(
            (calls..=calls + root_token).contains(&created),
            "{mode}: {created}"
        );
        assert_eq!(
            get(&lab, "sys/mounts/d").await["seal_wrap_state"],
            Value::Null
        );
    }
}

#[tokio::test]
async fn mounts_without_a_mode_follow_the_default() {
    let lab = lab().await;
    mount(&lab, "follows", "default").await;
    mount(&lab, "own", "envelope").await;
    lab.set("identity/entity", json!({ "name": "a" })).await;
    assert_eq!(forms(&lab), [2, 0]);

    lab.set("sys/sealwrap/config", json!({ "default_mode": "direct" }))
        .await;
    mount(&lab, "new", "").await;
    convert(&lab, false).await;
    // The entity and the plain mount's value are no secrets of a seal-wrapped mount.
    assert_eq!(forms(&lab), [1, 2]);
    for (path, mode) in [
        ("follows", "direct"),
        ("own", "envelope"),
        ("new", "direct"),
    ] {
        let shown = get(&lab, &format!("sys/mounts/{path}")).await;
        assert_eq!(shown["seal_wrap_mode"], mode);
        assert_eq!(get(&lab, &format!("{path}/a")).await["v"], 1);
    }

    lab.set("sys/sealwrap/config", json!({ "default_mode": "envelope" }))
        .await;
    assert!(is_direct_in_use(&lab).await);
    convert(&lab, false).await;
    assert_eq!((forms(&lab), is_direct_in_use(&lab).await), ([3, 0], false));
}

#[tokio::test]
async fn direct_values_count_while_seal_wrap_is_suspended() {
    let lab = lab().await;
    mount(&lab, "d", "direct").await;
    convert(&lab, true).await;
    lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": "envelope" }))
        .await;
    convert(&lab, true).await;
    assert_eq!((forms(&lab), is_direct_in_use(&lab).await), ([0, 1], true));
    convert(&lab, false).await;
    assert_eq!((forms(&lab)[1], is_direct_in_use(&lab).await), (0, false));
}

#[tokio::test]
async fn a_write_in_flight_follows_a_change_of_the_mode() {
    let lab = lab().await;
    mount(&lab, "d", "direct").await;
    let resume = Arc::new(Notify::new());
    *lab.cluster.slow_unwrap.lock().unwrap() = Some(Arc::clone(&resume));
    let change = async {
        while lab.cluster.slow_unwrap.lock().unwrap().is_some() {
            tokio::task::yield_now().await;
        }
        lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": "envelope" }))
            .await;
        convert(&lab, false).await;
        resume.notify_one();
    };
    tokio::join!(lab.set("d/b", json!({ "v": 2 })), change);
    assert_eq!(forms(&lab), [2, 0]);
}

#[tokio::test]
async fn a_direct_mount_rejects_an_envelope() {
    let lab = lab().await;
    mount(&lab, "d", "direct-uncached").await;
    for (_, value) in lab.cluster.state.lock().unwrap().map.values_mut() {
        if value[0] == b'D' {
            *value = [b"W", &value[1..]].concat().into();
        }
    }
    let read = lab.as_root(0, "GET d/a").await;
    assert_eq!(read.code(), 500, "{read:?}");
}

#[tokio::test]
async fn a_change_of_the_mode_does_not_admit_values_without_seal_wrap() {
    let lab = lab().await;
    mount(&lab, "d", "envelope").await;
    let mode = json!({ "seal_wrap_mode": "direct-uncached" });
    lab.set("sys/mounts/d/tune", mode).await;
    assert_eq!(get(&lab, "d/a").await["v"], 1, "not converted yet");
    convert(&lab, false).await;
    for (_, value) in lab.cluster.state.lock().unwrap().map.values_mut() {
        if value[0] == b'D' {
            *value = value.slice(9..);
        }
    }
    let read = lab.as_root(0, "GET d/a").await;
    assert_eq!(read.code(), 500, "{read:?}");
}

#[tokio::test]
async fn a_mode_that_cannot_apply_is_refused() {
    let lab = Lab::new(1).await;
    let refused = async |path: &str, token: &str, body: Value, why: &str| {
        let response = lab.call(0, &format!("POST {path}"), token, body).await;
        assert!(response.error().contains(why), "{path}: {response:?}");
    };
    let mode = |mode: &str| json!({ "type": "transit", "seal_wrap_mode": mode });
    let default = json!({ "default_mode": "direct" });
    let root = lab.root.as_str();
    refused("sys/mounts/t", root, mode("direct"), "feature level 2").await;
    refused(
        "sys/sealwrap/config",
        root,
        default.clone(),
        "feature level 2",
    )
    .await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    refused("sys/mounts/t", root, mode("hsm"), "must be").await;
    refused("sys/mounts/kv/tune", root, mode("direct"), "seal_wrap=true").await;
    refused("sys/mounts/cubbyhole/tune", root, mode("direct"), "cannot").await;

    lab.set("sys/sealwrap/config", default).await;
    lab.set("sys/mounts/t", mode("direct-uncached")).await;
    let policy = json!({ "policy": r#"path "sys/mounts/*" { capabilities = ["update"] }"# });
    lab.set("sys/policies/acl/tunes", policy).await;
    let params = json!({ "policies": ["tunes"] });
    let created = lab.call(0, "POST auth/token/create", root, params).await;
    let created = created.json();
    let token = created["auth"]["client_token"].as_str().unwrap();
    refused("sys/mounts/t/tune", token, mode("default"), "sudo").await;
    refused("sys/mounts/other", token, mode("envelope"), "sudo").await;
}

#[tokio::test]
async fn a_step_that_runs_out_of_time_commits_what_it_has_read() {
    let lab = lab().await;
    mount(&lab, "d", "direct-uncached").await;
    lab.set("d/b", json!({ "v": 2 })).await;
    lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": "envelope" }))
        .await;
    let (core, mut converter) = (lab.nodes[0].core().unwrap(), SealWrapConverter::default());
    // The test store commits after the deadline too.
    for expected in [[1, 1], [2, 0]] {
        assert!(converter.step(&core, false, Instant::now()).await.unwrap());
        assert_eq!(forms(&lab), expected);
    }
}

#[tokio::test]
async fn a_conversion_that_skips_a_value_is_not_finished() {
    let refused = BarrierError::HsmUnavailable("the input is too long".to_owned());
    for (error, is_deleted) in [(BarrierError::Damaged, true), (refused, false)] {
        let lab = lab().await;
        let core = lab.nodes[0].core().unwrap();
        core.storage().raise_feature_level(3);
        for path in ["d", "e"] {
            mount(&lab, path, "direct-uncached").await;
        }
        lab.set("d/bad", json!({ "v": 2 })).await;
        lab.set("d/z", json!({ "v": 3 })).await;
        *lab.cluster.failing_unwrap.lock().unwrap() = Some(("/bad", error));
        for path in ["sys/mounts/d/tune", "sys/mounts/e/tune"] {
            lab.set(path, json!({ "seal_wrap_mode": "envelope" })).await;
        }

        // Neither the other values nor the other mount wait for it.
        convert(&lab, false).await;
        assert_eq!(forms(&lab), [3, 1]);
        assert!(get(&lab, "sys/mounts/e").await["seal_wrap_state"].is_null());
        let shown = get(&lab, "sys/mounts/d").await;
        assert_eq!(shown["seal_wrap_state"], "converting");
        assert_eq!(shown["seal_wrap_skipped"], 1);
        let blocker = direct_wrap_blocker(&core).await.unwrap().unwrap();
        assert!(blocker.contains("Overwrite or delete"), "{blocker}");
        let findings = get(&lab, "sys/sealwrap/report").await["findings"].to_string();
        assert!(findings.contains("has skipped 1 "), "{findings}");

        if is_deleted {
            assert_eq!(lab.as_root(0, "DELETE d/bad").await.code(), 204);
        } else {
            *lab.cluster.failing_unwrap.lock().unwrap() = None;
        }
        convert(&lab, false).await;
        let shown = get(&lab, "sys/mounts/d").await;
        assert!(shown["seal_wrap_state"].is_null() && shown["seal_wrap_skipped"].is_null());
        assert!(forms(&lab)[1] == 0 && !is_direct_in_use(&lab).await);
    }
}

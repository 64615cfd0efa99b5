//! A rewrap re-encrypts all values under old keys, and loses no concurrent write.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_api::{
    ports::{BarrierError, LocalNode as _, StoreError},
    rewrap,
    seal_wrap::SealWrapConverter,
    storage::StorageError,
};

use crate::support::{Fault, NOW_MS, lab::Lab};

const VALUES: usize = 150;

/// A lab whose mounts `kv` and `wrapped` hold [`VALUES`] each.
async fn filled(nodes: usize) -> Lab {
    let lab = Lab::new(nodes).await;
    lab.set(
        "sys/mounts/wrapped",
        json!({ "type": "kv", "seal_wrap": true }),
    )
    .await;
    for at in 0..VALUES {
        for mount in ["kv", "wrapped"] {
            lab.set(&format!("{mount}/{at}"), json!({ "v": at })).await;
        }
    }
    lab
}

async fn step(lab: &Lab, node: usize) -> Result<bool, StorageError> {
    let core = lab.nodes[node].core().unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    rewrap::step(core.storage(), NOW_MS, deadline).await
}

async fn read(lab: &Lab, path: &str) -> Value {
    let response = lab.as_root(0, &format!("GET {path}")).await;
    response.json()["data"]["v"].clone()
}

async fn status(lab: &Lab) -> Value {
    let response = lab.as_root(0, "GET sys/sealwrap/rewrap").await;
    response.json()["data"].clone()
}

/// Terms and versions that stored values name.
fn named(lab: &Lab) -> (Vec<u8>, Vec<u8>) {
    let (mut terms, mut versions) = (Vec::new(), Vec::new());
    for (_, value) in lab.cluster.stored() {
        match &value[..] {
            [b'B', term, ..] => terms.push(*term),
            [b'W' | b'H', version, rest @ ..] => {
                versions.push(*version - b'0');
                terms.push(rest[8]);
            }
            other => panic!("{other:?}"),
        }
    }
    for list in [&mut terms, &mut versions] {
        list.sort_unstable();
        list.dedup();
    }
    (terms, versions)
}

#[tokio::test]
async fn everything_is_reencrypted_in_the_same_layers() {
    let lab = filled(1).await;
    assert_eq!(step(&lab, 0).await, Ok(false), "there is one key only");
    assert_eq!(status(&lab).await["fully_wrapped"], true);

    lab.cluster.new_keys(2, 1);
    assert_eq!(status(&lab).await["fully_wrapped"], false);
    lab.set("kv/0", json!({ "v": "new" })).await;
    assert_eq!(named(&lab), (vec![1, 2], vec![1]));
    let mut steps = 0;
    while step(&lab, 0).await.unwrap() {
        steps += 1;
    }
    assert!(steps > 3, "in bounded steps, not {steps}");
    assert_eq!(named(&lab), (vec![2], vec![1]));

    lab.cluster.new_keys(3, 2);
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(named(&lab), (vec![3], vec![2]));
    let renewed = &status(&lab).await["entries"]["succeeded"];
    assert!(
        renewed.as_u64() > Some(2 * VALUES as u64),
        "in one walk, not {renewed}"
    );
    lab.cluster.retired.lock().unwrap().extend([1, 2]);
    for at in 1..VALUES {
        for mount in ["kv", "wrapped"] {
            assert_eq!(read(&lab, &format!("{mount}/{at}")).await, json!(at));
        }
    }
    assert_eq!(read(&lab, "kv/0").await, "new");
    let shown = status(&lab).await;
    assert_eq!(shown["fully_wrapped"], true);
    assert_eq!(shown["is_running"], false);
    assert_eq!(shown["entries"]["failed"], 0);
    // The root token, too, is wrapped.
    assert_eq!(shown["seal_keys"][0]["values"], 0);
    assert_eq!(shown["seal_keys"][1]["values"], VALUES + 1);
    assert_eq!(shown["barrier_keys"][2]["active"], true);

    // An operator requests another rewrap.
    let begin = async || lab.as_root(0, "POST sys/sealwrap/rewrap").await.code();
    assert_eq!((begin().await, begin().await), (204, 200));
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(status(&lab).await["entries"]["succeeded"], 0);
}

/// Found under faults: such values looked young enough to the next walk, and were lost when their
/// key was retired.
#[tokio::test]
async fn a_step_that_a_rotation_overtakes_writes_nothing_under_the_key_before() {
    let lab = Lab::new(1).await;
    lab.cluster.new_keys(2, 1);
    let hsm = std::sync::Arc::new(tokio::sync::Notify::new());
    *lab.cluster.slow_unwrap.lock().unwrap() = Some(hsm.clone());
    let rotation = async {
        while lab.cluster.slow_unwrap.lock().unwrap().is_some() {
            tokio::task::yield_now().await;
        }
        lab.cluster.new_keys(3, 1);
        hsm.notify_one();
    };
    assert_eq!(tokio::join!(step(&lab, 0), rotation).0, Ok(true));
    assert!(!named(&lab).0.contains(&2));
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(named(&lab), (vec![3], vec![1]));
}

#[tokio::test]
async fn nothing_new_is_stored_under_an_older_seal_key() {
    let lab = filled(1).await;
    lab.cluster.new_keys(2, 2);
    // As while a restore checks an old snapshot.
    lab.cluster.seal_key.store(1, Ordering::SeqCst);
    let response = lab
        .call(0, "PUT wrapped/0", &lab.root, json!({ "v": "new" }))
        .await;
    assert_eq!(response.code(), 503);
    while step(&lab, 0).await == Ok(true) {}
    assert_eq!(status(&lab).await["fully_wrapped"], false);
}

#[tokio::test]
async fn another_leader_continues_where_the_last_one_was() {
    let lab = filled(2).await;
    lab.cluster.new_keys(2, 2);
    assert_eq!(step(&lab, 0).await, Ok(true));
    let before = status(&lab).await["entries"]["succeeded"].as_u64().unwrap();
    assert!(before > 0);
    // The outcome of a step is lost, done or not.
    for (fault, error) in [
        (Fault::AppliedButUnknown, StoreError::Unknown),
        (Fault::LostAndUnknown, StoreError::Unknown),
        (Fault::NotLeader, StoreError::NotLeader),
    ] {
        lab.cluster.fail_next_commits(&[fault]);
        assert_eq!(step(&lab, 0).await, Err(error.into()));
    }
    lab.cluster.set_leader(Some(1));
    assert_eq!(step(&lab, 0).await, Err(StoreError::NotLeader.into()));
    while step(&lab, 1).await.unwrap() {}
    assert_eq!(named(&lab), (vec![2], vec![2]));
    let shown = status(&lab).await;
    assert_eq!(shown["fully_wrapped"], true);
    let values = lab.cluster.stored().len() as u64;
    let looked_at = shown["entries"]["processed"].as_u64().unwrap();
    assert!(
        (values - 5..=values).contains(&looked_at),
        "each value once: {looked_at} of {values}"
    );
}

#[tokio::test]
async fn nobodys_write_is_lost() {
    let lab = filled(1).await;
    for round in 2..6 {
        lab.cluster.new_keys(round, round);
        // While a command is on its way, each value that it may hold is written.
        lab.cluster.fail_next_commits(&[Fault::Held]);
        let write = async {
            lab.cluster.held.notified().await;
            for at in 0..VALUES {
                lab.set(&format!("kv/{at}"), json!({ "v": format!("{round}") }))
                    .await;
            }
            lab.cluster.resume_commit.notify_one();
        };
        let (stepped, ()) = tokio::join!(step(&lab, 0), write);
        stepped.unwrap();
        for at in 0..VALUES {
            assert_eq!(read(&lab, &format!("kv/{at}")).await, format!("{round}"));
        }
    }
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(named(&lab), (vec![5], vec![5]));
}

#[tokio::test]
async fn what_cannot_be_read_is_reported_and_stays() {
    let lab = filled(1).await;
    let damaged = b"a/damaged/entry".to_vec();
    let value = bytes::Bytes::from_static(b"B\x01 no ciphertext");
    let put = || {
        lab.cluster
            .state
            .lock()
            .unwrap()
            .map
            .insert(damaged.clone(), (1, value.clone()))
    };
    put();
    lab.cluster.new_keys(2, 2);
    // Without the HSM it waits, and nothing is taken for damaged.
    lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    let mut outcome = step(&lab, 0).await;
    while outcome == Ok(true) {
        outcome = step(&lab, 0).await;
    }
    assert!(
        matches!(outcome, Err(StorageError::Barrier(_))),
        "{outcome:?}"
    );
    lab.cluster.hsm_unavailable.store(false, Ordering::SeqCst);
    while step(&lab, 0).await.unwrap() {}
    let shown = status(&lab).await;
    assert_eq!(shown["entries"]["failed"], 1);
    assert_eq!(
        (&shown["is_running"], &shown["fully_wrapped"]),
        (&json!(false), &json!(false))
    );
    assert!(lab.cluster.stored().contains(&(damaged, value)));
}

#[tokio::test]
async fn a_value_that_the_seal_refuses_blocks_no_other_and_is_retried() {
    let lab = filled(1).await;
    lab.set("wrapped/0-bad", json!({ "v": "bad" })).await;
    let refused = BarrierError::HsmUnavailable("the input is too long".to_owned());
    *lab.cluster.failing_unwrap.lock().unwrap() = Some(("/0-bad", refused));
    lab.cluster.new_keys(2, 2);
    while step(&lab, 0).await.unwrap() {}
    let shown = status(&lab).await;
    assert_eq!(shown["entries"]["failed"], 1);
    assert_eq!(shown["fully_wrapped"], false);
    let stored = lab.cluster.stored();
    assert_eq!(
        stored
            .iter()
            .filter(|(_, value)| value.starts_with(b"W1"))
            .count(),
        1
    );

    // It may be intact.
    let id = json!({ "id": shown["unreadable"][0]["id"] });
    let discarded = lab.call(0, "PUT sys/sealwrap/discard", &lab.root, id).await;
    assert!(
        discarded.error().contains("no unreadable value"),
        "{discarded:?}"
    );

    let core = lab.nodes[0].core().unwrap();
    let (mut retries, now) = (rewrap::RewrapRetries::default(), Instant::now());
    let deadline = now + Duration::from_secs(60);
    assert_eq!(
        retries.step(core.storage(), now, NOW_MS, deadline).await,
        Ok(false)
    );
    *lab.cluster.failing_unwrap.lock().unwrap() = None;
    for (at, is_due) in [(now, false), (deadline, true)] {
        assert_eq!(
            retries.step(core.storage(), at, NOW_MS, deadline).await,
            Ok(is_due)
        );
    }
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(status(&lab).await["fully_wrapped"], true);
    assert_eq!(named(&lab), (vec![2], vec![2]));
}

#[tokio::test]
async fn a_failing_seal_does_not_confirm_that_a_value_can_be_discarded() {
    let lab = filled(1).await;
    lab.set("wrapped/0-bad", json!({ "v": "bad" })).await;
    *lab.cluster.failing_unwrap.lock().unwrap() = Some(("/0-bad", BarrierError::Damaged));
    lab.cluster.new_keys(2, 2);
    while step(&lab, 0).await.unwrap() {}
    let shown = status(&lab).await;

    // Only damage reaches the next check, which is to ask the other nodes.
    let outage = BarrierError::HsmUnavailable("the device is unplugged".to_owned());
    for (error, code) in [(outage, 503), (BarrierError::Damaged, 400)] {
        *lab.cluster.failing_unwrap.lock().unwrap() = Some(("/0-bad", error));
        let id = json!({ "id": shown["unreadable"][0]["id"] });
        let response = lab.call(0, "PUT sys/sealwrap/discard", &lab.root, id).await;
        assert_eq!(response.code(), code, "{response:?}");
        assert_eq!(response.error().contains("other nodes"), code == 400);
    }
}

#[tokio::test]
async fn stored_values_follow_the_seal_wrap_of_their_mount() {
    let lab = filled(1).await;
    // With the one that every lab has.
    let in_kv = VALUES + 1;
    let core = lab.nodes[0].core().unwrap();
    let wrapped = || {
        lab.cluster
            .stored()
            .into_iter()
            .filter(|(_, value)| value[0] == b'W')
            .count()
    };
    // Each time as a new leader would.
    let convert = async |disabled, steps| {
        let mut converter = SealWrapConverter::default();
        for _ in 0..steps {
            let deadline = Instant::now() + Duration::from_secs(30);
            converter.step(&core, disabled, deadline).await.unwrap();
        }
        for (mount, at) in (0..VALUES).flat_map(|at| [("kv", at), ("wrapped", at)]) {
            assert_eq!(read(&lab, &format!("{mount}/{at}")).await, at);
        }
        let shown = lab.as_root(0, "GET sys/mounts/kv").await;
        (wrapped(), shown.json()["data"]["seal_wrap_state"].take())
    };
    lab.set("sys/mounts/kv/tune", json!({ "seal_wrap": true }))
        .await;
    assert_eq!(convert(false, 1).await, (VALUES + 64, json!("converting")));
    assert_eq!(convert(false, 20).await, (VALUES + in_kv, Value::Null));

    let (tune, off) = ("sys/mounts/wrapped/tune", json!({ "seal_wrap": false }));
    let policy = json!({ "policy": r#"path "sys/mounts/*" { capabilities = ["update"] }"# });
    lab.set("sys/policies/acl/tunes", policy).await;
    let created = lab
        .call(
            0,
            "POST auth/token/create",
            &lab.root,
            json!({ "policies": ["tunes"] }),
        )
        .await
        .json();
    let token = created["auth"]["client_token"].as_str().unwrap();
    let refused = lab
        .call(0, &format!("POST {tune}"), token, off.clone())
        .await;
    assert!(refused.error().contains("sudo"), "{refused:?}");
    lab.set(tune, off).await;
    assert_eq!(convert(false, 20).await, (in_kv, Value::Null));

    assert_eq!(convert(true, 20).await, (in_kv, json!("disabled")));
    lab.set("kv/0", json!({ "v": 0 })).await;
    assert_eq!(wrapped(), in_kv - 1);
    assert_eq!(convert(false, 20).await, (in_kv, Value::Null));
}

#[tokio::test]
async fn a_cached_batch_token_stops_working_when_its_key_is_retired() {
    let lab = Lab::new(1).await;
    let parameters = json!({ "type": "batch", "policies": "default" });
    let token = lab.token(parameters).await;
    let lookup_status = async || {
        let response = lab.call(0, "GET auth/token/lookup-self", &token, Value::Null);
        response.await.code()
    };

    lab.cluster.new_keys(2, 1);
    while step(&lab, 0).await.unwrap() {}
    assert_eq!(lookup_status().await, 200);

    // Retiring a key writes the keyring again.
    lab.cluster.retired.lock().unwrap().push(1);
    lab.cluster.new_keys(2, 1);
    assert_eq!(lookup_status().await, 403);
}

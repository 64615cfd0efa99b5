//! Which layers a reader accepts, and what an attacker with the barrier keys, a data key and write
//! access to a disk cannot make of that.
#![expect(clippy::disallowed_methods, reason = "forges stored values")]

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde_json::{Value, json};
use strongroom_api::{
    ports::{Barrier as _, BarrierError, LocalNode as _, StoredBatch},
    request_id::RequestId,
    storage::{Batch, Layer},
};
use strongroom_core::layers::{LayerRule, add_layer, open_layer};

use crate::{
    restore_keep::stage,
    restore_plan::save,
    support::{
        TestBarrier, TestWrap,
        lab::{Lab, issued_token},
    },
};

const LAYERS: [Layer; 4] = [
    Layer::Barrier,
    Layer::SealWrapped,
    Layer::HsmSealed,
    Layer::Direct { cached: true },
];

#[tokio::test]
async fn only_a_reader_without_a_required_layer_follows_the_header() {
    let lab = Lab::new(1).await;
    let seal_wrap = TestWrap(Arc::clone(&lab.cluster));
    let ciphertext = Bytes::from_static(b"ciphertext");
    for layer in LAYERS {
        let stored = Bytes::from(
            add_layer(&seal_wrap, "p", &ciphertext, layer)
                .await
                .unwrap(),
        );
        let open = |rule| open_layer(&seal_wrap, "p", stored.clone(), rule);
        let opened = Ok((layer, ciphertext.clone()));

        assert_eq!(open(LayerRule::Any).await, opened);
        let of_mounts = match layer {
            Layer::HsmSealed => Err(BarrierError::Damaged),
            Layer::Barrier | Layer::SealWrapped | Layer::Direct { .. } => opened.clone(),
        };
        assert_eq!(open(LayerRule::AnyOfMounts).await, of_mounts);
        for required in LAYERS {
            let expected = if required == layer {
                opened.clone()
            } else if required == Layer::Barrier {
                // Nothing is removed, so the barrier rejects it.
                Ok((Layer::Barrier, stored.clone()))
            } else {
                Err(BarrierError::Damaged)
            };
            let result = open(LayerRule::Required(required)).await;
            assert_eq!(result, expected, "{layer:?} as {required:?}");
        }
    }
}

#[tokio::test]
async fn a_cached_value_does_not_satisfy_a_reader_that_requires_another_layer() {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    let storage = core.storage();
    for layer in LAYERS {
        let mut batch = Batch::default();
        batch.put("test/value", b"value".to_vec(), layer);
        let deadline = Instant::now() + Duration::from_secs(60);
        let id = RequestId::random();
        storage.commit(batch, &id, deadline).await.unwrap();

        // The write, and then the first read, leave the value in the cache.
        for required in [layer].into_iter().chain(LAYERS) {
            let expected = (required != layer).then(|| BarrierError::Damaged.into());
            let read = storage.get("test/value", required).await;
            assert_eq!(read.err(), expected, "{layer:?} as {required:?}");
        }
    }
}

/// Logs in. Returns the token, its stored key, and its stored entry with the `root` policy.
async fn forge_root_entry(lab: &Lab) -> (String, Vec<u8>, Bytes) {
    lab.role(json!({ "token_policies": "kv", "token_ttl": 100 }))
        .await;
    let token = issued_token(&lab.log_in(0).await.json());
    let mut stored = lab.cluster.stored().into_iter();
    let is_token = |(key, _): &(Vec<u8>, Bytes)| key.starts_with(b"sys/token/id/");
    let (key, value) = stored.find(is_token).unwrap();

    let barrier = TestBarrier(Arc::clone(&lab.cluster));
    let path = String::from_utf8(key.clone()).unwrap();
    let json = barrier.decrypt(&path, &value).unwrap();
    let mut entry: Value = serde_json::from_slice(&json).unwrap();
    entry["policies"] = json!(["root"]);
    let forged = barrier.encrypt(&path, entry.to_string().as_bytes());
    (token, key, forged.unwrap().into())
}

#[tokio::test]
async fn a_root_policy_in_an_ordinary_token_is_not_accepted() {
    let lab = Lab::new(1).await;
    let (token, key, forged) = forge_root_entry(&lab).await;
    assert_eq!(lab.codes("GET kv/a", &token).await, [200]);
    let tampering = StoredBatch {
        request_id: uuid::Uuid::new_v4().into_bytes(),
        puts: vec![(key, forged)],
        ..StoredBatch::default()
    };
    lab.cluster.apply(tampering).unwrap();
    assert_eq!(lab.codes("GET sys/mounts", &token).await, [500]);
}

#[tokio::test]
async fn a_restore_does_not_have_the_hsm_encrypt_a_forged_root_token() {
    let lab = Lab::new(1).await;
    let (token, key, forged) = forge_root_entry(&lab).await;
    let mut saved = save(&lab);
    saved.get_mut(&key).unwrap().1 = forged;
    // The restore keeps this revocation, for which it writes the snapshot's entry again.
    lab.set("auth/token/revoke", json!({ "token": token }))
        .await;

    let staged = stage(&lab, &saved, &["auth/approle"], async || {}).await;
    let (staged, impact) = staged.unwrap();
    let is_root_token = |key: &&Vec<u8>| key.starts_with(b"sys/token/root/");
    let root_tokens = staged.keys().filter(is_root_token);
    assert!(root_tokens.eq(saved.keys().filter(is_root_token)));
    let impact = json!(impact).to_string();
    assert!(impact.contains("renewals_unknown"), "{impact}");
}

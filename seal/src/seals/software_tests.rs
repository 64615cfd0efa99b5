//! Tests of the `Hsm` handle with static and Shamir seals, which use no HSM.

use std::sync::Arc;

use zeroize::Zeroizing;

use super::{Hsm, Seal, shared_key};
use crate::{
    config::{SealConfig, SealKey, ShareConfig},
    error::{HsmError, SealHealth},
    software::protector::StaticKey,
    wrap::SealWrapper,
};

fn key(id: &str, byte: u8) -> Arc<StaticKey> {
    Arc::new(StaticKey::new(id.to_owned(), Zeroizing::new([byte; 32])))
}

/// Initializes a seal key under the first of `keys`. Returns the handle and the seal configuration.
async fn initialized(keys: Vec<Arc<StaticKey>>) -> (Hsm, SealConfig) {
    let hsm = Hsm::with_static_keys(keys);
    let intent = hsm.plan_key().await.unwrap();
    let config = config(hsm.establish_key(&intent).await.unwrap());
    hsm.open(&config).await.unwrap();
    (hsm, config)
}

/// Returns a seal configuration with the key `active`, after a round trip through its stored form.
fn config(active: SealKey) -> SealConfig {
    let recovery = ShareConfig {
        shares: 1,
        threshold: 1,
    };
    let config = SealConfig::new(recovery, vec![active]);
    SealConfig::from_json(&config.to_json().unwrap()).unwrap()
}

#[tokio::test]
async fn a_static_seal_unwraps_only_unmodified_values_at_their_own_path() {
    let (hsm, config) = initialized(vec![key("a", 1)]).await;
    hsm.connected().await;
    let wrapper = SealWrapper::new(hsm.clone());
    let long = vec![7; 20_000];
    for value in [&b"value"[..], b"", &long] {
        let mut blob = hsm.wrap_core("core/x", value).await.unwrap();
        assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), value);
        let moved = hsm.unwrap_core("core/y", &blob).await;
        assert_eq!(moved.unwrap_err(), HsmError::Rejected);
        *blob.last_mut().unwrap() ^= 1;
        let damaged = hsm.unwrap_core("core/x", &blob).await;
        assert_eq!(damaged.unwrap_err(), HsmError::Rejected);
        let wrapped = wrapper.wrap("p", value).await.unwrap();
        // A new wrapper, so that the data key does not come from the cache.
        let again = SealWrapper::new(hsm.clone());
        assert_eq!(again.unwrap("p", &wrapped).await.unwrap(), value);
    }
    // Another node, or this one after a restart, that has `b` as its current static key and `a` as
    // its previous one.
    let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
    let other = Hsm::with_static_keys(vec![key("b", 2), key("a", 1)]);
    let early = other.unwrap_core("core/x", &blob).await;
    assert_eq!(early.unwrap_err(), HsmError::KeyUnknown { version: 1 });
    other.open(&config).await.unwrap();
    let opened = other.unwrap_core("core/x", &blob).await.unwrap();
    assert_eq!(&*opened, b"value");
    hsm.shutdown().await;
    let closed = hsm.wrap_core("core/x", b"value").await;
    assert_eq!(closed, Err(HsmError::KeyUnknown { version: 1 }));
}

#[tokio::test]
async fn a_static_key_must_have_the_recorded_name_and_decrypt_the_canary() {
    let (_, config) = initialized(vec![key("a", 1)]).await;
    for (keys, why) in [
        (vec![key("a", 2)], "is not the cluster's key of that name"),
        (vec![key("b", 1)], "has no key of that name"),
        (Vec::new(), "has no key of that name"),
    ] {
        let shown = format!("{keys:?}");
        let hsm = Hsm::with_static_keys(keys);
        let refused = hsm.open(&config).await.unwrap_err().to_string();
        assert!(refused.contains(why), "{shown}: {refused}");
    }
    let none = Hsm::with_static_keys(Vec::new()).plan_key().await;
    assert!(
        matches!(none, Err(HsmError::Misconfigured { .. })),
        "{none:?}"
    );
    assert_eq!(format!("{:?}", key("a", 1)), "StaticKey { id: \"a\", .. }");
}

fn shamir() -> Hsm {
    Hsm::with_seals(vec![Seal::Shares.into()], false).unwrap()
}

#[tokio::test]
async fn a_shamir_seal_opens_only_with_the_unseal_key_and_locks_again() {
    let hsm = shamir();
    assert_eq!(hsm.health(), SealHealth::Locked);
    let intent = hsm.plan_key().await.unwrap();
    let early = hsm.establish_key(&intent).await.unwrap_err();
    assert_eq!(early, HsmError::Locked);
    hsm.set_unseal_key(b"the key");
    let config = config(hsm.establish_key(&intent).await.unwrap());
    hsm.open(&config).await.unwrap();
    let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
    assert!(hsm.lock(&config));
    let locked = hsm.unwrap_core("core/x", &blob).await;
    assert_eq!(locked.unwrap_err(), HsmError::KeyUnknown { version: 1 });

    // Another node, or the same one again.
    for hsm in [hsm, shamir()] {
        assert_eq!(hsm.health_for(Some(&config)), SealHealth::Locked);
        assert_eq!(hsm.open(&config).await, Err(HsmError::Locked));
        for wrong in [&b"another key"[..], b"", b"the key "] {
            assert_eq!(hsm.unlock(&config, wrong), Err(HsmError::Rejected));
        }
        assert_eq!(hsm.health_for(Some(&config)), SealHealth::Locked);
        let waits = hsm.clone();
        let wanted = config.clone();
        let ready = tokio::spawn(async move { waits.wait_until_openable(&wanted).await });
        hsm.unlock(&config, b"the key").unwrap();
        ready.await.unwrap();
        hsm.open(&config).await.unwrap();
        let opened = hsm.unwrap_core("core/x", &blob).await.unwrap();
        assert_eq!(&*opened, b"value");
    }
    let other = Hsm::with_static_keys(vec![key("a", 1)]);
    assert_eq!(other.open(&config).await, Err(HsmError::Locked));
    assert!(!other.lock(&initialized(vec![key("a", 1)]).await.1));
}

/// A joining node has received the old unseal key, and then the cluster is rekeyed.
#[tokio::test]
async fn a_node_with_a_replaced_unseal_key_needs_the_new_one() {
    let (leader, joiner) = (shamir(), shamir());
    leader.set_unseal_key(b"old");
    let intent = leader.plan_key().await.unwrap();
    let before = config(leader.establish_key(&intent).await.unwrap());
    leader.open(&before).await.unwrap();
    joiner.unlock(&before, b"old").unwrap();
    let after = leader.with_unseal_key(&before, b"new").unwrap();
    assert_eq!(joiner.open(&after).await, Err(HsmError::Locked));
    assert_eq!(joiner.health_for(Some(&after)), SealHealth::Locked);
    joiner.unlock(&after, b"new").unwrap();
    joiner.open(&after).await.unwrap();
}

#[tokio::test]
async fn neither_the_old_unseal_key_nor_the_stored_digest_passes_as_the_new_key() {
    let (hsm, new) = (shamir(), [1; 32]);
    hsm.set_unseal_key(b"old");
    let config = config(
        hsm.establish_key(&hsm.plan_key().await.unwrap())
            .await
            .unwrap(),
    );
    let record = shared_key::record(&config, &new);
    assert!(shared_key::matches(&record, &new) && shared_key::matches(&new, &new));
    for stolen in [&record[..], &record[1..], b"old"] {
        hsm.set_unseal_key(stolen);
        assert!(!shared_key::matches(&record, stolen) && !hsm.restore_unseal_key(&record));
    }
    hsm.set_unseal_key(&new);
    assert!(hsm.restore_unseal_key(&record));
}

/// A node that has the seal key in memory works without the new static key, but could not restart.
/// Any other node decrypts the seal key with the new static key.
#[tokio::test]
async fn a_seal_key_rewrapped_by_another_static_key_decrypts_old_values() {
    let (old, config_before) = initialized(vec![key("a", 1)]).await;
    let blob = old.wrap_core("core/x", b"value").await.unwrap();
    let changing = Hsm::with_static_keys(vec![key("b", 2), key("a", 1)]);
    changing.open(&config_before).await.unwrap();
    let after = changing
        .rewrap_active_key(&config_before)
        .await
        .unwrap()
        .unwrap();
    assert!(changing.rewrap_active_key(&after).await.unwrap().is_none());
    for (hsm, could_restart) in [
        (old, false),
        (Hsm::with_static_keys(vec![key("b", 2)]), true),
    ] {
        hsm.open(&after).await.unwrap();
        assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), b"value");
        assert_eq!(hsm.prove_any_seal(&after).await.is_ok(), could_restart);
    }
}

#[tokio::test]
async fn each_software_key_has_its_own_count_of_encryptions() {
    let count = |config: &SealConfig| {
        let name = crate::usage::counter_name(config.active().unwrap()).unwrap();
        crate::usage::process_counts()[&name]
    };
    let (hsm, used) = initialized(vec![key("a", 1)]).await;
    let (_, unused) = initialized(vec![key("a", 1)]).await;
    hsm.wrap_core("core/x", b"value").await.unwrap();
    SealWrapper::new(hsm).wrap("p", b"value").await.unwrap();
    // Both have encrypted their canary.
    assert_eq!((count(&used), count(&unused)), (3, 1));
}

#[test]
fn a_protector_is_the_same_only_across_the_versions_of_one_key() {
    use crate::{
        config::{KeyProtectorKind as Kind, ProtectedSealKey},
        software::protector::is_same_protector,
    };
    let record = |by, id: &str| ProtectedSealKey {
        by,
        id: id.to_owned(),
        configured_as: "the same name".to_owned(),
        blob: String::new(),
    };
    for (by, own, other, expected) in [
        (Kind::Remote, "a", "a", true),
        (Kind::Remote, "kmip:1", "kmip:1", true),
        (Kind::Remote, "kmip:1", "kmip:2", false),
        (Kind::Remote, "a", "kmip:1", false),
        (Kind::Static, "current", "previous", true),
        (Kind::AwsKms, "arn:key/a", "arn:key/a", true),
        (Kind::AwsKms, "arn:key/a", "arn:key/b", false),
        (Kind::GcpCkms, "a/versions/2", "a/versions/1", true),
        (Kind::GcpCkms, "a/versions/1", "b/versions/1", false),
        (Kind::AzureKeyVault, "v/keys/a/2", "v/keys/a/1", true),
        (Kind::AzureKeyVault, "v/keys/a/1", "w/keys/a/1", false),
        (Kind::Shares, "", "", false),
    ] {
        let actual = is_same_protector(&record(by, own), &record(by, other));
        assert_eq!(actual, expected, "{own} and {other}");
    }
}

#[tokio::test]
async fn a_data_key_is_retained_only_on_request_and_until_it_is_released() {
    let (hsm, _) = initialized(vec![key("a", 1)]).await;
    for is_enabled in [false, true] {
        let before = std::time::Instant::now();
        let wrapper = SealWrapper::new(hsm.clone());
        wrapper.retain_write_keys(is_enabled);
        let wrapped = wrapper.wrap("p", b"value").await.unwrap();
        wrapper.release_write_keys(before);
        let value = wrapper.unwrap_retained("p", &wrapped);
        assert_eq!(value.is_some_and(|value| value == "value"), is_enabled);
        assert_eq!(wrapper.unwrap_retained("other", &wrapped), None);
        wrapper.clear().await;
        assert_eq!(wrapper.unwrap_retained("p", &wrapped), None);
    }
}

#[tokio::test]
async fn a_data_key_encrypts_at_most_1024_values() {
    let (hsm, _) = initialized(vec![key("a", 1)]).await;
    let wrapper = SealWrapper::new(hsm).with_spare_key();
    let mut uses = std::collections::HashMap::<_, u32>::new();
    for _ in 0..2049 {
        // Lets the task wrap the spare.
        tokio::task::yield_now().await;
        let wrapped = wrapper.wrap("p", b"value").await.unwrap();
        let Some(crate::envelope::SealBlob::Enveloped(envelope)) = crate::envelope::parse(&wrapped)
        else {
            panic!("not an envelope");
        };
        *uses.entry(envelope.body.prefix.to_vec()).or_default() += 1;
    }
    assert!(uses.values().all(|count| *count <= 1024));
}

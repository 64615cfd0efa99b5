//! A forced restore opens another cluster's key under the same version number while calls are in
//! flight.

use std::{pin::pin, time::Duration};

use crate::common::{Token, block_on, eventually, isolated, seal_config};
use futures_util::FutureExt as _;
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmConfig, HsmError},
    wrap::SealWrapper,
};

/// A handle that has opened its own key, that key's configuration, and another cluster's.
async fn two_clusters(token: &Token) -> (Hsm, SealConfig, SealConfig) {
    let start = |label: &str| {
        let config = HsmConfig {
            key_label: label.to_owned(),
            max_parallel: 1,
            call_deadline: Duration::from_secs(30),
            ..token.chaos_config()
        };
        Hsm::start(config).unwrap()
    };
    let other = start("foreign");
    other.connected().await;
    let intent = other.plan_key().await.unwrap();
    let foreign = seal_config(other.establish_key(&intent).await.unwrap());
    other.shutdown().await;
    let hsm = start("own");
    let own = crate::common::establish(&hsm).await.unwrap();
    (hsm, own, foreign)
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_queued_call_never_uses_the_foreign_key() {
    isolated("a_queued_call_never_uses_the_foreign_key", |token| {
        block_on(async {
            let (hsm, own, foreign) = two_clusters(&token).await;
            let stored = hsm.wrap_core("p", b"value").await.unwrap();
            let before = token.calls("C_EncryptInit");
            token.order("hang C_EncryptInit");
            let mut running = pin!(hsm.wrap_core("p", b"value"));
            assert!(running.as_mut().now_or_never().is_none());
            eventually(async || {
                let has_begun = token.calls("C_EncryptInit") > before;
                has_begun.then_some(()).ok_or("the worker is idle")
            })
            .await;
            let mut write = pin!(hsm.wrap_core("p", b"value"));
            let mut read = pin!(hsm.unwrap_core("p", &stored));
            assert!(write.as_mut().now_or_never().is_none());
            assert!(read.as_mut().now_or_never().is_none());

            hsm.open_restored(&foreign).await.unwrap();
            token.order("");
            let (written, read) = ([running.await, write.await], read.await);
            hsm.open(&own).await.unwrap();
            for blob in written.into_iter().flatten() {
                assert_eq!(&*hsm.unwrap_core("p", &blob).await.unwrap(), b"value");
            }
            assert_ne!(read.err(), Some(HsmError::Rejected), "it is not damaged");
        });
    });
}

/// In both directions: the old data's wrapper after the restore, and the restored data's if the old
/// keys are opened again.
#[test]
#[ignore = "needs SoftHSM"]
fn a_wrapper_never_uses_the_foreign_key() {
    isolated("a_wrapper_never_uses_the_foreign_key", |token| {
        block_on(async {
            let (hsm, own, foreign) = two_clusters(&token).await;
            for (first, second) in [(&own, &foreign), (&foreign, &own)] {
                hsm.open(first).await.unwrap();
                let wrapper = SealWrapper::new(hsm.bound_to(first));
                let stored = wrapper.hsm_seal("p", b"value").await.unwrap();
                hsm.open_restored(second).await.unwrap();
                assert!(wrapper.wrap("p", b"value").await.is_err());
                assert!(wrapper.hsm_seal("p", b"value").await.is_err());
                let read = wrapper.hsm_open("p", &stored).await;
                assert_ne!(read.unwrap_err(), HsmError::Rejected);

                hsm.open(first).await.unwrap();
                assert_eq!(wrapper.hsm_open("p", &stored).await.unwrap(), &b"value"[..]);
            }
        });
    });
}

//! The key behind a handle changes, or the module stops decrypting, while the connection stays up.

use crate::common::{Token, block_on, establish, eventually, isolated, until};
use crate::health::both_hosts;
use futures_util::future::join_all;
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmConfig, HsmError, Mechanism, SealHealth},
    wrap::SealWrapper,
};

const MECHANISMS: [Mechanism; 3] = [
    Mechanism::AesGcm,
    Mechanism::AesCbcPadHmac,
    Mechanism::RsaOaep,
];

/// An open HSM with the key `label`, whose method of encryption is known. Also a value under `p`.
async fn opened(token: &Token, label: &str, mechanism: Mechanism) -> (Hsm, SealConfig, Vec<u8>) {
    let hsm = Hsm::start(HsmConfig {
        key_label: label.to_owned(),
        mechanism: Some(mechanism),
        rsa_encrypt_local: Some(false),
        call_deadline: std::time::Duration::from_secs(30),
        ..token.chaos_config()
    })
    .unwrap();
    let config = establish(&hsm).await.unwrap();
    let stored = hsm.wrap_core("p", b"value").await.unwrap();
    (hsm, config, stored)
}

/// As [`opened`], with the key `own-MECHANISM` beside the key `spare-MECHANISM`; also the order
/// that swaps them.
async fn beside_a_spare(token: &Token, mechanism: Mechanism) -> (Hsm, Vec<u8>, String) {
    let [own, spare] = ["own", "spare"].map(|name| format!("{name}-{mechanism:?}"));
    opened(token, &spare, mechanism).await.0.shutdown().await;
    let (hsm, _, stored) = opened(token, &own, mechanism).await;
    (hsm, stored, format!("swap {own} {spare}"))
}

/// Ends the fault, and waits until `stored` decrypts.
async fn recovers(token: &Token, hsm: &Hsm, stored: &[u8]) {
    token.order("");
    let value = eventually(async || hsm.unwrap_core("p", stored).await).await;
    assert_eq!(&*value, b"value");
}

#[test]
#[ignore = "needs SoftHSM"]
fn nothing_is_wrapped_by_another_key() {
    isolated("nothing_is_wrapped_by_another_key", |token| {
        block_on(async {
            for mechanism in MECHANISMS {
                let (hsm, stored, swap) = beside_a_spare(&token, mechanism).await;
                for form in ["core", "data key", "root token", "direct"] {
                    let wrapper = SealWrapper::new(hsm.clone());
                    if form == "direct" && mechanism == Mechanism::RsaOaep {
                        continue;
                    }
                    // Every session has just been proved, so only the proof after the write can
                    // tell.
                    for _ in 0..4 {
                        drop(wrapper.wrap_direct("p", b"value").await);
                    }
                    token.order(&swap);
                    let wrapped = match form {
                        "core" => hsm.wrap_core("p", b"value").await,
                        "data key" => wrapper.wrap("p", b"value").await,
                        "root token" => wrapper.hsm_seal("p", b"value").await,
                        _ => wrapper.wrap_direct("p", &[0; 20_000]).await,
                    };
                    assert!(wrapped.is_err(), "{form} with {mechanism:?}");
                    assert_ne!(hsm.health(), SealHealth::Ok, "{form} with {mechanism:?}");
                    recovers(&token, &hsm, &stored).await;
                }
                hsm.shutdown().await;
            }
        });
    });
}

/// Uses up the current data key, and returns the outcome of the first write under the next one.
async fn write_under_next_key(wrapper: &SealWrapper, first: &[u8]) -> Result<Vec<u8>, HsmError> {
    // The header and the data key's ID.
    let key_of = |envelope: &[u8]| envelope[..32].to_vec();
    loop {
        let wrapped = wrapper.wrap("p", b"value").await?;
        if key_of(&wrapped) != key_of(first) {
            return Ok(wrapped);
        }
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_spare_data_key_needs_no_encryption_but_a_new_proof() {
    isolated(
        "a_spare_data_key_needs_no_encryption_but_a_new_proof",
        |token| {
            block_on(async {
                for mechanism in MECHANISMS {
                    let (hsm, stored, swap) = beside_a_spare(&token, mechanism).await;
                    // Returns a value under the first data key of a new wrapper, which likely has a spare
                    // by then.
                    let with_spare = async || {
                        let wrapper = SealWrapper::new(hsm.clone()).with_spare_key();
                        let first = eventually(async || wrapper.wrap("p", b"value").await).await;
                        for _ in 0..8 {
                            hsm.wrap_core("p", b"value").await.unwrap();
                        }
                        (wrapper, first)
                    };

                    let next = eventually(async || {
                        let (wrapper, first) = with_spare().await;
                        token.order("hang C_Encrypt");
                        let writing = write_under_next_key(&wrapper, &first);
                        let next =
                            tokio::time::timeout(std::time::Duration::from_secs(5), writing).await;
                        token.order("");
                        next
                    });
                    let next = next.await.unwrap();
                    let reader = SealWrapper::new(hsm.clone());
                    assert_eq!(reader.unwrap("p", &next).await.unwrap(), "value");

                    let (wrapper, first) = with_spare().await;
                    token.order(&swap);
                    let next = write_under_next_key(&wrapper, &first).await;
                    assert!(next.is_err(), "{mechanism:?}");
                    recovers(&token, &hsm, &stored).await;
                    hsm.shutdown().await;
                }
            });
        },
    );
}

/// The canary decrypts, as with the wrong public half of an RSA key, or after a change back.
#[test]
#[ignore = "needs SoftHSM"]
fn a_ciphertext_must_decrypt_before_it_is_used() {
    isolated("a_ciphertext_must_decrypt_before_it_is_used", |token| {
        block_on(async {
            for mechanism in MECHANISMS {
                let (hsm, stored, swap) = beside_a_spare(&token, mechanism).await;
                let wrapper = SealWrapper::new(hsm.clone());
                token.order(&format!("{swap} C_EncryptInit"));
                assert!(wrapper.wrap("p", b"value").await.is_err(), "{mechanism:?}");
                assert!(wrapper.wrap_direct("p", b"value").await.is_err());
                recovers(&token, &hsm, &stored).await;
                eventually(async || wrapper.wrap("p", b"value").await).await;
                hsm.shutdown().await;
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn one_session_with_another_key_loses_no_direct_value() {
    isolated(
        "one_session_with_another_key_loses_no_direct_value",
        |token| {
            block_on(async {
                let (hsm, stored, swap) = beside_a_spare(&token, Mechanism::AesGcm).await;
                let wrapper = SealWrapper::new(hsm.clone());
                token.order(&format!("{swap} hsm-worker-1"));
                let mut written = Vec::new();
                for _ in 0..20 {
                    until(&hsm, "a connection", |health| *health == SealHealth::Ok).await;
                    written.extend(wrapper.wrap_direct("p", b"value").await);
                }
                recovers(&token, &hsm, &stored).await;
                for direct in written {
                    assert_eq!(wrapper.unwrap_direct("p", &direct).await.unwrap(), "value");
                }
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_busy_hsm_is_proved_on_a_clock() {
    isolated("a_busy_hsm_is_proved_on_a_clock", |token| {
        block_on(async {
            let (spare, _, foreign) = opened(&token, "spare", Mechanism::AesGcm).await;
            spare.shutdown().await;
            let (hsm, _, stored) = opened(&token, "own", Mechanism::AesGcm).await;
            token.order("swap own spare");
            // These calls succeed, so none asks for the canary.
            eventually(async || {
                join_all((0..16).map(|_| hsm.unwrap_core("p", &foreign))).await;
                hsm.health().call_error().ok_or("the HSM counts as healthy")
            })
            .await;
            recovers(&token, &hsm, &stored).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_intact_value_is_never_called_damaged() {
    isolated("an_intact_value_is_never_called_damaged", |token| {
        block_on(async {
            for mechanism in MECHANISMS {
                let (hsm, stored, swap) = beside_a_spare(&token, mechanism).await;
                for order in ["rv 0x40 C_Decrypt", "rv 0x42 C_Decrypt", &swap] {
                    token.order(order);
                    let error = hsm.unwrap_core("p", &stored).await.unwrap_err();
                    assert_ne!(error, HsmError::Rejected, "{order}");
                    assert_ne!(hsm.health(), SealHealth::Ok, "{order}");
                    recovers(&token, &hsm, &stored).await;
                }
                token.order("rv 0x40 C_Decrypt 1");
                assert_eq!(&*hsm.unwrap_core("p", &stored).await.unwrap(), b"value");
                token.order("");
                hsm.shutdown().await;
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_module_that_rejects_everything_is_reinitialized() {
    isolated(
        "a_module_that_rejects_everything_is_reinitialized",
        |token| {
            block_on(async {
                let (hsm, _, stored) = opened(&token, "own", Mechanism::AesGcm).await;
                token.order("stale 0x40");
                eventually(async || hsm.unwrap_core("p", &stored).await).await;
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_damaged_value_costs_a_few_calls_and_no_connection() {
    isolated(
        "a_damaged_value_costs_a_few_calls_and_no_connection",
        |token| {
            block_on(async {
                const READS: usize = 50;
                let (hsm, _, stored) = opened(&token, "own", Mechanism::AesGcm).await;
                let health = hsm.subscribe().unwrap();
                // Two attempts, each with its canary. SoftHSM's own code and 0x40 are ambiguous, so
                // both are repeated.
                for (order, calls) in [("", 24), ("tag 0x40", 24), ("tag 0x42", 4)] {
                    token.order(order);
                    let before = token.calls("C_DecryptInit");
                    let reads = (0..READS).map(|_| hsm.unwrap_core("moved", &stored));
                    for read in join_all(reads).await {
                        assert_eq!(read.unwrap_err(), HsmError::Rejected, "{order}");
                    }
                    // The rest is room for probes.
                    assert!(token.calls("C_DecryptInit") - before < (calls + 1) * READS);
                }
                assert!(!health.has_changed().unwrap());
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_old_key_is_proved_by_its_own_canary() {
    isolated("an_old_key_is_proved_by_its_own_canary", |token| {
        token.make_aes("spare", "0f");
        block_on(async {
            let (hsm, first, stored) = opened(&token, "own", Mechanism::AesGcm).await;
            let intent = hsm.plan_next(&first, true).await.unwrap().unwrap();
            let next = hsm.establish_key(&intent).await.unwrap();
            let second = first
                .with_prepared_key(next)
                .with_prepared_key_activated()
                .unwrap();
            hsm.open(&second).await.unwrap();

            token.order("swap own spare");
            let error = hsm.unwrap_core("p", &stored).await.unwrap_err();
            assert_ne!(error, HsmError::Rejected);
            // The active key keeps working, whatever is read.
            eventually(async || hsm.wrap_core("p", b"value").await).await;
            let error = hsm.unwrap_core("p", &stored).await.unwrap_err();
            assert_eq!(error, HsmError::KeyUnknown { version: 1 });
            assert_eq!(hsm.health(), SealHealth::Ok);
            recovers(&token, &hsm, &stored).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_outage_ends_a_failed_proof() {
    isolated("an_outage_ends_a_failed_proof", |token| {
        block_on(async {
            for config in both_hosts(&token) {
                let hsm = Hsm::start(config).unwrap();
                let keys = establish(&hsm).await.unwrap();
                let stored = hsm.wrap_core("p", b"value").await.unwrap();
                for outage in ["cut", "rv 0x30 C_Decrypt"] {
                    token.order("rv 0x40 C_Decrypt");
                    hsm.unwrap_core("p", &stored).await.unwrap_err();
                    until(&hsm, "a failed proof", |_| {
                        hsm.failed_proof(&keys).is_some()
                    })
                    .await;
                    token.order(outage);
                    until(&hsm, outage, |_| hsm.failed_proof(&keys).is_none()).await;
                }
                recovers(&token, &hsm, &stored).await;
                hsm.shutdown().await;
            }
        });
    });
}

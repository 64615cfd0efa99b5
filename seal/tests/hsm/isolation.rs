//! A module in a helper process: it crashes, hangs and leaks, and this process goes on.

use std::{fs, time::Duration};

use crate::common::{Token, block_on, establish, isolated, until};
use strongroom_seal::entropy;
use strongroom_seal::hsm::{
    Hsm, HsmConfig, HsmError, Mechanism, SealHealth,
    helper::{self, HsmHelperConfig},
};

/// Among the arguments of this program when it is the helper; no test has this name.
const AS_HELPER: &str = "as-helper";

/// The helper of the other tests; does nothing by itself.
#[test]
fn helper_process() {
    if std::env::args().any(|argument| argument == AS_HELPER) {
        helper::serve().unwrap();
    }
}

pub(crate) fn helper_config() -> HsmHelperConfig {
    HsmHelperConfig {
        program: std::env::current_exe().unwrap(),
        arguments: ["--exact", "isolation::helper_process", AS_HELPER]
            .map(String::from)
            .into(),
        max_memory: 128 << 20,
    }
}

pub(crate) fn config(token: &Token) -> HsmConfig {
    HsmConfig {
        helper: Some(helper_config()),
        call_deadline: Duration::from_secs(2),
        ..token.chaos_config()
    }
}

async fn opened(config: HsmConfig) -> (Hsm, Vec<u8>) {
    let hsm = Hsm::start(config).unwrap();
    establish(&hsm).await.unwrap();
    let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
    (hsm, blob)
}

async fn until_said(hsm: &Hsm, text: &str) {
    until(hsm, text, |health| health.to_string().contains(text)).await;
}

#[test]
fn every_mechanism_works_and_the_module_stays_outside() {
    isolated(
        "every_mechanism_works_and_the_module_stays_outside",
        |token| {
            block_on(async {
                for mechanism in [
                    Mechanism::AesGcm,
                    Mechanism::AesCbcPadHmac,
                    Mechanism::RsaOaep,
                ] {
                    let (hsm, blob) = opened(HsmConfig {
                        mechanism: Some(mechanism),
                        key_label: format!("{mechanism:?}"),
                        call_deadline: Duration::from_secs(20),
                        ..config(&token)
                    })
                    .await;
                    assert_eq!(
                        hsm.unwrap_core("core/y", &blob).await.unwrap_err(),
                        HsmError::Rejected
                    );
                    let mut calls = tokio::task::JoinSet::new();
                    for byte in 0..32 {
                        let (hsm, value) = (hsm.clone(), vec![byte; 1 + 400 * usize::from(byte)]);
                        calls.spawn(async move {
                            let blob = hsm.wrap_core("core/x", &value).await.unwrap();
                            assert_eq!(*hsm.unwrap_core("core/x", &blob).await.unwrap(), *value);
                        });
                    }
                    calls.join_all().await;
                    assert!(hsm.has_key(1));
                    hsm.shutdown().await;
                    until(&hsm, "an orderly end", |_| {
                        token.calls("C_Initialize") == token.calls("C_Finalize")
                    })
                    .await;
                }
                assert!(
                    !fs::read_to_string("/proc/self/maps")
                        .unwrap()
                        .contains("softhsm")
                );
            });
        },
    );
}

#[test]
fn a_helper_that_crashes_hangs_freezes_or_leaks_is_replaced() {
    isolated(
        "a_helper_that_crashes_hangs_freezes_or_leaks_is_replaced",
        |token| {
            block_on(async {
                let (hsm, blob) = opened(config(&token)).await;
                // The order stays in force: the canary of the next helper does not encrypt.
                for fault in ["signal 6", "hang", "signal 19", "leak 160"] {
                    let before = token.calls("C_Initialize");
                    token.order(&format!("{fault} C_EncryptInit"));
                    let wrapped = hsm.wrap_core("core/x", b"v").await;
                    assert!(wrapped.is_err() || fault.starts_with("leak"), "{fault}");
                    until(&hsm, fault, |_| token.calls("C_Initialize") > before).await;
                    until(&hsm, fault, |health| *health == SealHealth::Ok).await;
                    assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), b"value");
                }
                hsm.shutdown().await;
            });
        },
    );
}

#[test]
fn a_new_helper_serves_nobody_before_the_canary_opens() {
    isolated(
        "a_new_helper_serves_nobody_before_the_canary_opens",
        |token| {
            block_on(async {
                let (hsm, _) = opened(config(&token)).await;
                token.order("signal 6 C_DecryptInit");
                token.tool(&["--delete-object", "--type", "secrkey", "--label", "seal"]);
                token.make_aes("seal", "01");
                hsm.wrap_core("core/x", b"v").await.unwrap_err();
                until_said(&hsm, "exited").await;
                token.order("");
                until_said(&hsm, "not this cluster's").await;
                hsm.wrap_core("core/x", b"v").await.unwrap_err();
                hsm.shutdown().await;
            });
        },
    );
}

#[test]
fn restarts_do_not_get_round_the_pin_guard() {
    isolated("restarts_do_not_get_round_the_pin_guard", |token| {
        block_on(async {
            token.order("signal 6 C_Login");
            let hsm = Hsm::start(config(&token)).unwrap();
            until_said(&hsm, "seal-reset-pin-guard").await;
            assert_eq!(token.calls("C_Login"), 2);
            hsm.shutdown().await;
        });
    });
}

#[test]
fn a_login_that_hangs_is_waited_for() {
    isolated("a_login_that_hangs_is_waited_for", |token| {
        block_on(async {
            token.order("hang C_Login");
            let hsm = Hsm::start(config(&token)).unwrap();
            until(&hsm, "the hang", |health| {
                *health == SealHealth::Stuck && token.calls("C_Login") == 1
            })
            .await;
            token.order("");
            until(&hsm, "the login", |health| *health == SealHealth::Ok).await;
            // A helper that wants to be replaced says so when it reports the hang, which is before
            // it answers this call.
            hsm.plan_key().await.unwrap();
            assert_eq!(token.calls("C_Login"), 1);
            hsm.shutdown().await;
        });
    });
}

#[test]
fn entropy_comes_before_the_first_call_and_again() {
    isolated("entropy_comes_before_the_first_call_and_again", |token| {
        block_on(async {
            // Says yes and does nothing.
            token.order("rv 0 C_GenerateRandom");
            let hsm = Hsm::start(HsmConfig {
                client_pin: None,
                gives_entropy: true,
                ..config(&token)
            })
            .unwrap();
            until_said(&hsm, "no random numbers").await;
            assert!(!entropy::mix(&mut []));
            token.order("");
            hsm.connected().await;
            assert!(entropy::mix(&mut []));
            let before = token.calls("C_GenerateRandom");
            until(&hsm, "another seed", |_| {
                token.calls("C_GenerateRandom") > before
            })
            .await;
            hsm.shutdown().await;
        });
    });
}

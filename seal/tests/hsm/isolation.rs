//! A module in a helper process: it crashes, hangs and leaks, and this process goes on.

use std::{fs, time::Duration};

use crate::common::{Token, block_on, establish, eventually, isolated, until};
use strongroom_seal::hsm::{
    Hsm, HsmConfig, HsmError, Mechanism, SealHealth,
    helper::{self, HsmHelperConfig},
};
use strongroom_seal::{entropy, usage, wrap::SealWrapper};

/// Among the arguments of this program when it is the helper; no test has this name.
const AS_HELPER: &str = "as-helper";

/// The helper of the other tests; does nothing by itself.
#[test]
#[ignore = "the process that the others start"]
fn helper_process() {
    if std::env::args().any(|argument| argument == AS_HELPER) {
        helper::serve().unwrap();
    }
}

pub(crate) fn helper_config() -> HsmHelperConfig {
    HsmHelperConfig {
        program: std::env::current_exe().unwrap(),
        arguments: [
            "--exact",
            "--ignored",
            "isolation::helper_process",
            AS_HELPER,
        ]
        .map(String::from)
        .into(),
        max_memory: 128 << 20,
    }
}

/// A helper that sees only `token`, so that it shares no file with another seal's SoftHSM.
pub(crate) fn helper_for(token: &Token) -> HsmHelperConfig {
    let mut helper = helper_config();
    let program = std::mem::replace(&mut helper.program, "/bin/sh".into());
    let wrapper = vec![
        "-c".to_owned(),
        r#"export SOFTHSM2_CONF="$0"; exec "$@""#.to_owned(),
        token.conf().display().to_string(),
        program.display().to_string(),
    ];
    helper.arguments = [wrapper, helper.arguments].concat();
    helper
}

pub(crate) fn config(token: &Token) -> HsmConfig {
    HsmConfig {
        helper: Some(helper_config()),
        ..token.chaos_config()
    }
}

/// For the tests that wait until a hang is noticed.
fn impatient(token: &Token) -> HsmConfig {
    HsmConfig {
        call_deadline: Duration::from_secs(2),
        ..config(token)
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
#[ignore = "needs SoftHSM"]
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
#[ignore = "needs SoftHSM"]
fn a_helper_that_crashes_hangs_freezes_or_leaks_is_replaced() {
    isolated(
        "a_helper_that_crashes_hangs_freezes_or_leaks_is_replaced",
        |token| {
            block_on(async {
                let (hsm, blob) = opened(impatient(&token)).await;
                for fault in ["signal 6", "hang", "signal 19", "leak 160"] {
                    let before = token.calls("C_Initialize");
                    token.order(&format!("{fault} C_EncryptInit"));
                    let wrapped = hsm.wrap_core("core/x", b"v").await;
                    assert!(wrapped.is_err() || fault.starts_with("leak"), "{fault}");
                    until(&hsm, fault, |_| token.calls("C_Initialize") > before).await;
                    // The next helper's probe would meet the fault too.
                    token.order("");
                    until(&hsm, fault, |health| *health == SealHealth::Ok).await;
                    assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), b"value");
                }
                hsm.shutdown().await;
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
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
#[ignore = "needs SoftHSM"]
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
#[ignore = "needs SoftHSM"]
fn a_login_that_hangs_is_waited_for() {
    isolated("a_login_that_hangs_is_waited_for", |token| {
        block_on(async {
            token.order("hang C_Login");
            let hsm = Hsm::start(impatient(&token)).unwrap();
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
#[ignore = "needs SoftHSM"]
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

#[test]
#[ignore = "needs SoftHSM"]
fn every_gcm_encryption_is_counted_under_its_physical_key() {
    isolated(
        "every_gcm_encryption_is_counted_under_its_physical_key",
        |token| {
            block_on(async {
                let counted = || usage::process_counts().into_values().sum::<u64>();
                let attempted = || token.calls("C_EncryptInit") as u64;
                // The second round adopts the key that the first one has generated.
                for config in [config(&token), token.chaos_config()] {
                    let before = attempted();
                    let (hsm, _) = opened(config).await;
                    let wrapper = SealWrapper::new(hsm.clone());
                    wrapper.wrap("p", b"value").await.unwrap();
                    wrapper.wrap_direct("p", &[7; 20_000]).await.unwrap();
                    assert!(attempted() > before + 5);
                    // A probe may be in flight.
                    eventually(async || match (counted(), attempted()) {
                        (counted, attempted) if counted == attempted => Ok(()),
                        (counted, attempted) => {
                            Err(format!("{counted} of {attempted} are counted"))
                        }
                    })
                    .await;
                    hsm.shutdown().await;
                }
                assert_eq!(usage::process_counts().len(), 1);
            });
        },
    );
}
